//! Runs commands that are killed, with all their descendants, when the agent exits. A fence agent
//! that outlived Baton could power off a machine that has started serving in the meantime.
//!
//! ```text
//! Baton ──input over a pipe that stays open──► `baton supervise` ──► command ──► its children
//! ```
//!
//! PR_SET_PDEATHSIG would reach only the command, and most fence agents do their work in a child.
//! The pipe is closed however Baton terminates, including by `execve`.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read as _, Seek as _, stdin},
    os::fd::AsFd as _,
    process::Command,
    sync::OnceLock,
};

use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, set_child_subreaper, waitid},
};

use super::{ExitReason, Process, launch::register_child, wait};

/// The subcommand of the current executable that calls [`supervise`].
static COMMAND: OnceLock<&'static str> = OnceLock::new();

/// Enables supervision for [`super::run_with_input`]. Without it, as in library tests, commands are
/// killed only on timeout or cancellation.
pub fn set_supervisor_command(command: &'static str) {
    // Every call passes the same value.
    COMMAND.set(command).ok();
}

/// Returns the executable and subcommand of the supervisor. The executable is the running one, even
/// if its file has been replaced.
pub(super) fn supervisor() -> Option<(&'static str, &'static str)> {
    COMMAND.get().map(|command| ("/proc/self/exe", *command))
}

/// Runs a command with the first `length` bytes of standard input. The command is killed if
/// standard input is closed before it exits. In either case, all of its descendants are killed.
///
/// # Errors
/// Returns `Interrupted` if standard input was closed first.
pub fn supervise(length: u64, program: &OsString, arguments: &[OsString]) -> io::Result<ExitReason> {
    let mut input = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    let parent_pipe = stdin();
    // Nothing follows the command's input except the end of file.
    let mut payload = File::from(parent_pipe.as_fd().try_clone_to_owned()?).take(length);
    if io::copy(&mut payload, &mut input)? < length {
        return Err(io::ErrorKind::Interrupted.into());
    }
    input.rewind()?;
    // Orphaned descendants are reparented to this process, even if they are in another session.
    set_child_subreaper(Some(getpid()))?;
    let child = register_child(Command::new(program).args(arguments).stdin(input).spawn()?.id())?;
    let mut pipe_closed = false;
    while !child.has_exited() && !pipe_closed {
        pipe_closed = wait(&[child.as_fd(), parent_pipe.as_fd()], None)?[1];
    }
    let status = child.exit_status();
    kill_descendants()?;
    status.ok_or_else(|| io::ErrorKind::Interrupted.into())
}

/// Kills and reaps all descendants of this process.
fn kill_descendants() -> io::Result<()> {
    let me = Process::open(std::process::id())?;
    loop {
        for child in me.children()?.into_iter().filter_map(|child| Pid::from_raw(i32::try_from(child).ok()?)) {
            // The child may have just exited, but its PID stays valid until it is reaped below.
            kill_process(child, Signal::KILL).unwrap_or_default();
        }
        match waitid(WaitId::All, WaitIdOptions::EXITED) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(rustix::io::Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}
