//! Waits for file descriptors, and enlarges a process's table of them in advance.
//!
//! The kernel doubles the table whenever it is full, starting at 64 entries. In a process with
//! several threads, each doubling waits for an RCU grace period, which takes tens of milliseconds.
//! A server that has been idle therefore stalls several times when its clients arrive. A table never
//! shrinks, and a child's table is as large as the highest descriptor that it inherits requires.

use std::{
    fs::File,
    io,
    os::fd::{BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd},
    process::{Resource, getrlimit},
};
use tokio::io::{Interest, unix::AsyncFd};

/// Registers a file descriptor with Tokio for read readiness.
pub fn readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the AsyncFd owns the OwnedFd, which keeps the same descriptor open until it is
    // dropped.
    let watched = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) };
    Ok(watched?)
}

/// Blocks until one of the descriptors is readable or the timeout has passed. It may also return earlier.
pub fn wait_until_readable<'a>(descriptors: impl Iterator<Item = BorrowedFd<'a>>, timeout: Option<Duration>) {
    let mut polled: Vec<_> = descriptors.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
    let sleep = |limit: Option<Duration>| poll(&mut polled, limit.and_then(|it| Timespec::try_from(it).ok()).as_ref());
    if crate::workers::wait(timeout, sleep).is_err() {
        // A lasting error must not make the caller spin.
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Enlarges this process's table to `count` entries, or to its limit on open files if that is lower.
pub fn reserve(count: u16) -> io::Result<()> {
    open_highest(count).map(drop)
}

/// Like [`reserve`], but also for the processes that are started until the result is dropped, and for
/// their children. They inherit one descriptor for `/dev/null`.
pub fn reserve_for_children(count: u16) -> io::Result<OwnedFd> {
    let descriptor = open_highest(count)?;
    fcntl_setfd(&descriptor, FdFlags::empty())?;
    Ok(descriptor)
}

fn open_highest(count: u16) -> io::Result<OwnedFd> {
    /// Concurrent callers each need a free descriptor at the end of the table.
    const SPARE: u16 = 16;
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| u16::try_from(limit).ok());
    let lowest = limit.map_or(count, |limit| limit.min(count)).saturating_sub(SPARE);
    Ok(fcntl_dupfd_cloexec(File::open("/dev/null")?, lowest.into())?)
}
