//! The pause of a whole machine, as during a hypervisor's snapshot.

use std::os::fd::OwnedFd;

use anyhow::{Context as _, Result};
use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

use crate::topology::{Lab, Machine};

/// A machine whose processes are stopped and whose kernel answers nothing. Its links stay up, and
/// its clock keeps running.
#[derive(Debug)]
pub struct PausedMachine {
    /// A fence may kill the processes during the pause, after which their PIDs can be reused.
    processes: Vec<OwnedFd>,
}

impl PausedMachine {
    /// Pauses a machine until [`Self::resume`].
    pub fn new(lab: &Lab, machine: &Machine) -> Result<Self> {
        let mut processes = Vec::new();
        for pid in machine.ns.processes()?.into_iter().filter(|pid| *pid != std::process::id()) {
            let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid PID")?;
            match pidfd_open(pid, PidfdFlags::empty()) {
                Ok(process) => processes.push(process),
                Err(Errno::SRCH) => {}
                Err(error) => return Err(error).context("cannot open a process of the machine"),
            }
        }
        let paused = Self { processes };
        // The network goes first. In the other order, the kernel would acknowledge heartbeats for as
        // long as it takes to start `nft`.
        lab.network_faults().cut_off(&machine.name, &lab.networks())?;
        paused.signal(Signal::STOP)?;
        Ok(paused)
    }

    /// Resumes the machine. This also ends all other network faults.
    pub fn resume(self, lab: &Lab) -> Result<()> {
        lab.network_faults().heal()?;
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        self.processes.iter().try_for_each(|process| match pidfd_send_signal(process, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error).context("cannot signal a process of the machine"),
        })
    }
}
