//! Faults of one machine: crashes, pauses and a disk that hangs.

use super::FaultEnd;
use crate::world::{Event, World};

impl World {
    pub(crate) fn stall(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! machine stalls".to_owned());
        if let Some(machine) = self.machines.get_mut(at).filter(|machine| machine.powered) {
            machine.stalled = true;
        }
        self.schedule_end(duration, FaultEnd::Stall(at));
    }

    pub(crate) fn hang(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! core thread hangs".to_owned());
        if let Some(machine) = self.machines.get_mut(at) {
            machine.hung = true;
        }
        self.schedule_end(duration, FaultEnd::Hang(at));
    }

    pub(crate) fn crash_and_restart_agent(&mut self, at: usize, downtime: u64) {
        self.trace_line(Some(at), || "! agent crashes".to_owned());
        self.crash_agent(at);
        self.queue.push(self.now + downtime, Event::Start(at));
    }

    pub(crate) fn crash_and_reboot(&mut self, at: usize, downtime: u64) {
        self.trace_line(Some(at), || "! machine crashes".to_owned());
        self.crash_machine(at);
        self.queue.push(self.now + downtime, Event::Boot(at));
    }

    pub(crate) fn pause(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! user space is paused".to_owned());
        if let Some(machine) = self.machines.get_mut(at) {
            machine.paused = true;
        }
        self.schedule_end(duration, FaultEnd::Pause(at));
    }

    pub(crate) fn hang_disk(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! disk hangs".to_owned());
        let until = self.now + duration;
        if let Some(machine) = self.machines.get_mut(at) {
            machine.disk.hangs_until = until;
        }
    }
}
