//! Asynchronous reads from a netlink socket that has joined multicast groups.

use std::os::fd::{AsFd, OwnedFd};

use netlink_sys::Socket;
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::{
    BUFFER_BYTES, set_receive_queue,
    wire::{self, Message},
};
use crate::error::{NetlinkError, errno_of, setup_error};

/// Enough for adding and deleting thousands of addresses while the reader is stalled. The kernel
/// accounts about 1 KiB per notification.
const RECEIVE_QUEUE_BYTES: usize = 8 << 20;
/// Bounds one call, so that a storm of changes does not starve the thread's other tasks.
const READS_PER_CALL: usize = 64;
/// More datagrams than the queue can hold.
const DISCARD_MAX: usize = 1 << 16;

/// Whether all notifications so far have been delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Complete,
    Lost,
}

#[derive(Debug)]
pub(crate) struct Subscription {
    fd: AsyncFd<OwnedFd>,
    buffer: Vec<u8>,
}

impl Subscription {
    /// Reads from a duplicate of the socket's descriptor. Requires a tokio runtime.
    pub(crate) fn new(socket: &Socket) -> Result<Self, NetlinkError> {
        set_receive_queue(socket, RECEIVE_QUEUE_BYTES)?;
        let fd = socket.as_fd().try_clone_to_owned().map_err(setup_error("the netlink monitor socket"))?;
        // SAFETY: The `AsyncFd` owns the `OwnedFd`, which keeps the same descriptor open until it is
        // dropped.
        let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }
            .map_err(setup_error("polling of the netlink monitor socket"))?;
        Ok(Self { fd, buffer: vec![0; BUFFER_BYTES] })
    }

    /// Waits for notifications and calls `visit` for each one. This method is cancel-safe.
    pub(crate) async fn receive(&mut self, mut visit: impl FnMut(&Message<'_>)) -> Result<Delivery, NetlinkError> {
        let ready = self.fd.readable().await;
        let mut guard = ready.map_err(|error| NetlinkError::Transport { action: "wait", errno: errno_of(&error) })?;
        for _ in 0..READS_PER_CALL {
            match recv(guard.get_inner(), &mut self.buffer[..], RecvFlags::DONTWAIT) {
                Ok((length, _)) => wire::messages(&self.buffer[..length]).for_each(|message| visit(&message)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    guard.clear_ready();
                    break;
                }
                Err(Errno::NOBUFS) => return Ok(Delivery::Lost),
                Err(errno) => return Err(NetlinkError::Transport { action: "receive", errno }),
            }
        }
        Ok(Delivery::Complete)
    }

    /// Discards all queued notifications.
    pub(crate) fn discard(&mut self) -> Result<(), NetlinkError> {
        for _ in 0..DISCARD_MAX {
            match recv(self.fd.get_ref(), &mut self.buffer[..], RecvFlags::DONTWAIT) {
                Ok(_) | Err(Errno::INTR | Errno::NOBUFS) => {}
                Err(Errno::AGAIN) => break,
                Err(errno) => return Err(NetlinkError::Transport { action: "receive", errno }),
            }
        }
        Ok(())
    }
}
