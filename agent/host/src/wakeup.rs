//! An eventfd that ends the wait of a thread.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::event::{EventfdFlags, eventfd};

use crate::{process::wait, workers};

#[derive(Debug)]
pub struct Wakeup(OwnedFd);

impl Wakeup {
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    pub fn send(&self) {
        // The write can fail only if 2^64 wakeups are pending.
        rustix::io::write(&self.0, &1_u64.to_ne_bytes()).ok();
    }

    /// Consumes the pending wakeups, and returns whether there were any.
    pub fn take(&self) -> bool {
        rustix::io::read(&self.0, &mut [0; 8]).is_ok()
    }

    /// Sleeps for `limit`, or until a wakeup arrives. Returns whether one has.
    pub fn pause(&self, limit: Duration) -> bool {
        if workers::wait(Some(limit), |limit| wait(&[self.as_fd()], limit)).is_err() {
            std::thread::sleep(limit);
        }
        self.take()
    }
}

impl AsFd for Wakeup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
