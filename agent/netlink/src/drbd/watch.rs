//! Watching DRBD: that something changed, and which handler the kernel calls. What it is now is
//! asked for afterwards.

use std::collections::VecDeque;

use netlink_sys::protocols::NETLINK_GENERIC;
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use tokio::io::unix::AsyncFd;

use super::{Drbd, DrbdError, message::Notification};
use crate::{
    NetlinkError,
    socket::errno_of,
    watch::{Watched, subscribe},
    wire,
};

/// The family's only multicast group.
const GROUP: &str = "events";
/// More than a notification holds.
const BUFFER_BYTES: usize = 16 << 10;

/// Something happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The state of a resource is not what it was.
    Changed(String),
    /// The same, of its disk here.
    Disk(String),
    /// The kernel calls one of a resource's handlers, such as `split-brain`.
    Handler {
        /// The resource.
        resource: String,
        /// The handler's name.
        handler: String,
    },
    /// More happened than the queue holds: everything may have changed.
    Overrun,
}

/// The watch over all resources.
#[derive(Debug)]
pub struct Watch {
    socket: AsyncFd<Watched>,
    family: u16,
    queue: VecDeque<Event>,
    buffer: Vec<u8>,
}

impl Watch {
    /// Begins to watch. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`DrbdError::Missing`] when no such module is loaded.
    pub fn open() -> Result<Self, DrbdError> {
        let family = Drbd::open()?.family;
        let group = family.group(GROUP).ok_or(DrbdError::Missing)?;
        let socket = subscribe(NETLINK_GENERIC, &[group])?;
        Ok(Self { socket, family: family.id, queue: VecDeque::new(), buffer: vec![0; BUFFER_BYTES] })
    }

    /// The next event. Cancel-safe.
    ///
    /// # Errors
    /// A transport error; the caller opens a new watch.
    pub async fn next(&mut self) -> Result<Event, NetlinkError> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Ok(event);
            }
            let ready = self.socket.readable().await;
            let mut guard = ready.map_err(|e| NetlinkError::Transport { action: "wait", errno: errno_of(&e) })?;
            match recv(&guard.get_inner().0, &mut self.buffer[..], RecvFlags::empty()) {
                Ok((length, _)) => {
                    let messages = wire::messages(self.buffer.get(..length).unwrap_or_default());
                    let notification =
                        messages.filter(|m| m.kind == self.family).filter_map(|m| Notification::read(m.payload));
                    self.queue.extend(notification.filter_map(|notification| notification.event()));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => guard.clear_ready(),
                Err(Errno::NOBUFS) => return Ok(Event::Overrun),
                Err(errno) => return Err(NetlinkError::Transport { action: "receive", errno }),
            }
        }
    }
}
