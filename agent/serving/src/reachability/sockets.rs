//! Keeps the packet sockets of a probe for the next one, because closing each blocks for tens of milliseconds.

use std::{collections::VecDeque, sync::Mutex};

use baton_host::{lock, tasks::spawn_blocking};
use baton_netlink::{
    NetlinkError,
    listener::{Family, Listener},
    packet::PacketSocket,
};

/// The sockets that were used least recently are closed beyond this number.
const IDLE_MAX: usize = 4;
/// More than a socket's queue holds by default.
const OLD_FRAMES_MAX: usize = 1_024;

static IDLE: Mutex<VecDeque<Sockets>> = Mutex::new(VecDeque::new());

pub struct Sockets {
    interface: u32,
    with_ipv6: bool,
    pub sender: PacketSocket,
    pub listeners: Vec<Listener>,
}

impl Sockets {
    /// Returns sockets that have received nothing yet. A listener for IPv6 adds to the cost of every IPv6 packet.
    pub fn take(interface: u32, with_ipv6: bool) -> Result<Self, NetlinkError> {
        let kept = {
            let mut idle = lock(&IDLE);
            let position = idle.iter().position(|it| it.interface == interface && it.with_ipv6 == with_ipv6);
            position.and_then(|position| idle.remove(position))
        };
        match kept {
            Some(sockets) if sockets.listeners.iter().all(|it| it.is_bound() && !it.receive(OLD_FRAMES_MAX, drop)) => {
                return Ok(sockets);
            }
            Some(unusable) => unusable.close(),
            None => {}
        }
        let mut listeners = vec![Listener::open(interface, Family::Arp)?];
        if with_ipv6 {
            listeners.push(Listener::open(interface, Family::Advertisements)?);
        }
        Ok(Self { interface, with_ipv6, sender: PacketSocket::open(interface)?, listeners })
    }

    pub fn put_back(self) {
        let mut idle = lock(&IDLE);
        idle.push_front(self);
        if idle.len() > IDLE_MAX {
            idle.pop_back().into_iter().for_each(Self::close);
        }
    }

    fn close(self) {
        spawn_blocking(move || drop(self));
    }
}
