//! DRBD notifications. An event only names what changed, and the receiver queries the new state.

use std::collections::VecDeque;

use libc::NETLINK_GENERIC;
use netlink_sys::Socket;

use super::{Drbd, DrbdError, message::Notification};
use crate::{
    error::{NetlinkError, setup_error},
    transport::subscription::{Delivery, Subscription},
};

/// The family's only multicast group.
const GROUP: &str = "events";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The state of this resource changed.
    Changed(String),
    /// The state of this resource's local disk changed.
    Disk(String),
    /// The kernel is calling one of a resource's handlers, such as `split-brain`.
    Handler { resource: String, handler: String },
    /// Notifications were lost, so anything may have changed.
    Overrun,
}

/// A subscription to the events of all resources.
#[derive(Debug)]
pub struct Watch {
    subscription: Subscription,
    family: u16,
    queue: VecDeque<Event>,
}

impl Watch {
    /// Subscribes to DRBD's events. Requires a tokio runtime.
    ///
    /// # Errors
    /// Returns [`DrbdError::Missing`] if the module is not loaded.
    pub fn open() -> Result<Self, DrbdError> {
        let family = Drbd::open()?.family;
        let group = family.group(GROUP).ok_or(DrbdError::Missing)?;
        let socket = Socket::new(NETLINK_GENERIC).map_err(setup_error("the netlink monitor socket"))?;
        let subscription = Subscription::new(&socket)?;
        socket
            .bind_auto()
            .and_then(|_| socket.add_membership(group))
            .map_err(setup_error("the netlink subscription"))?;
        Ok(Self { subscription, family: family.id, queue: VecDeque::new() })
    }

    /// Waits for the next event. This method is cancel-safe. After an error, open a new watch.
    pub async fn next(&mut self) -> Result<Event, NetlinkError> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Ok(event);
            }
            let received = self.subscription.receive(|message| {
                if message.message_type() == self.family
                    && let Some(notification) = Notification::read(message.payload())
                {
                    self.queue.extend(notification.event());
                }
            });
            if received.await? == Delivery::Lost {
                self.queue.push_back(Event::Overrun);
            }
        }
    }
}
