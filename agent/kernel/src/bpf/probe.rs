//! Kernel probes for `baton doctor`. They need no agent and leave nothing behind.

use std::{error::Error, io, path::Path};

use aya::{
    programs::ProgramType,
    sys::{BpfHelper, is_helper_supported, is_program_supported},
};

use super::{bpffs, object};
use crate::{KernelError, host, interfaces};

/// A simple reason why Baton's programs cannot be loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BpfProblem {
    /// The kernel was built without BPF networking support.
    Unsupported,
    /// This process is not permitted to load programs.
    PermissionDenied,
    /// BPF programs cannot read the boot clock (Linux 5.8), on which leases are based.
    NoBootClock,
}

/// Checks for obvious problems. If this returns `None`, loading the programs may still fail.
pub fn bpf_problem() -> Option<BpfProblem> {
    match is_program_supported(ProgramType::SchedClassifier) {
        Ok(true) => {}
        Ok(false) => return Some(BpfProblem::Unsupported),
        Err(error) => return classify_error(&error),
    }
    let check_clock = is_helper_supported(ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_ktime_get_boot_ns);
    check_clock.is_ok_and(|known| !known).then_some(BpfProblem::NoBootClock)
}

/// Classifies the error from loading a trivial program.
fn classify_error(error: &(dyn Error + 'static)) -> Option<BpfProblem> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error) {
        Some(libc::EPERM) => Some(BpfProblem::PermissionDenied),
        Some(libc::ENOSYS) => Some(BpfProblem::Unsupported),
        _ => classify_error(error.source()?),
    }
}

/// Loads all programs, so that the verifier checks them, and unloads them again.
pub fn load_programs() -> Result<(), KernelError> {
    object::load(None, true).map(drop)
}

/// Checks that this process reads the same boot clock as the programs.
pub fn check_clock() -> Result<(), KernelError> {
    host::refuse_time_namespace()
}

pub fn is_bpffs(path: &Path) -> io::Result<bool> {
    bpffs::is_bpffs(path)
}

/// Returns the ID of the XDP program on an interface, in any mode.
pub fn xdp_program(ifindex: u32) -> io::Result<Option<u32>> {
    interfaces::xdp_program(ifindex)
}
