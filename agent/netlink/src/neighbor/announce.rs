//! Sends gratuitous ARP and unsolicited NA. Frames and sockets are prepared in advance, sent in
//! batches, and repeated on a schedule.

use std::{collections::BTreeSet, net::IpAddr, ops::Range};

use rustix::io::Errno;

use crate::{
    budgets::Port,
    error::NetlinkError,
    frame::Frame,
    link::{Link, Mac},
    packet::PacketSocket,
    sysctl,
};
use baton_types::{
    arp_budget::Purpose,
    ids::{MILLISECOND, Nanos},
};

/// The times of the announcements after a takeover, relative to the first one. The repeats cover a
/// lost frame, a full receive queue, and a switch port that was still learning.
pub const DELAYS: [Nanos; 5] = [0, 50 * MILLISECOND, 200 * MILLISECOND, 1_000 * MILLISECOND, 5_000 * MILLISECOND];

/// The times at which announcements are due. The caller provides the clock and the timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    start: Nanos,
    next: usize,
}

impl Schedule {
    pub const fn starting_at(start: Nanos) -> Self {
        Self { start, next: 0 }
    }

    /// Returns when the next announcement is due, or `None` after the last one.
    pub fn due(&self) -> Option<Nanos> {
        DELAYS.get(self.next).map(|delay| self.start.saturating_add(*delay))
    }

    pub const fn has_begun(&self) -> bool {
        self.next > 0
    }

    /// Returns whether an announcement is due at `now`. If so, it and all missed ones are marked as
    /// sent.
    pub fn take_due(&mut self, now: Nanos) -> bool {
        let before = self.next;
        while self.due().is_some_and(|due| due <= now) {
            self.next += 1;
        }
        self.next > before
    }
}

impl Iterator for Schedule {
    type Item = Nanos;

    fn next(&mut self) -> Option<Nanos> {
        let due = self.due()?;
        self.next += 1;
        Some(due)
    }
}

/// A period in the cycle of periodic announcements. Each address has its own time in the cycle, because a
/// switch with ARP inspection disables a port that announces many at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub from: Nanos,
    pub to: Nanos,
    /// The length of the cycle, which must not be 0.
    pub interval: Nanos,
}

impl Turn {
    pub fn includes(self, address: IpAddr) -> bool {
        let low_bits = match address {
            IpAddr::V4(ip) => ip.to_bits(),
            IpAddr::V6(ip) => ip.to_bits() as u32,
        };
        // Multiplying by the golden ratio spreads consecutive addresses evenly.
        let offset = ((u128::from(low_bits.wrapping_mul(0x9e37_79b9)) * u128::from(self.interval)) >> 32) as Nanos;
        (self.from + offset) / self.interval != (self.to + offset) / self.interval
    }
}

/// The result of sending announcements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendReport {
    /// The number of frames that the interface accepted.
    pub sent: usize,
    /// The number of frames that were not sent. The next repeat sends all frames again.
    pub unsent: usize,
    /// The errors, at most one per interface.
    pub failures: Vec<NetlinkError>,
}

impl SendReport {
    pub fn merge(&mut self, other: Self) {
        self.sent += other.sent;
        self.unsent += other.unsent;
        self.failures.extend(other.failures);
    }
}

/// An open packet socket on one interface, with one prepared frame per address.
#[derive(Debug)]
pub struct FrameSender {
    interface: String,
    mac: Mac,
    socket: PacketSocket,
    addresses: Vec<IpAddr>,
    frames: Vec<Frame>,
    port: Port,
    /// The positions of the repetitions that wait for the ARP budget, and the one that was sent last.
    overdue: BTreeSet<usize>,
    last_repeated: usize,
}

impl FrameSender {
    /// Prepares the announcements of `addresses` on an interface.
    ///
    /// # Errors
    /// Returns [`NetlinkError::NoEthernet`] if the interface has no MAC address.
    pub fn new(link: &Link, addresses: &[IpAddr]) -> Result<Self, NetlinkError> {
        let Some(mac) = link.mac else {
            let why = "the interface has no MAC address; use an Ethernet, VLAN, bond or bridge interface for VIPs";
            return Err(NetlinkError::NoEthernet { device: link.name.clone(), why });
        };
        let router = sysctl::is_ipv6_router(&link.name);
        Ok(Self {
            interface: link.name.clone(),
            mac,
            socket: PacketSocket::open(link.index)?,
            addresses: addresses.to_vec(),
            frames: addresses.iter().map(|ip| Frame::announcement(*ip, mac, router)).collect(),
            port: Port::of(link),
            overdue: BTreeSet::new(),
            last_repeated: usize::MAX,
        })
    }

    /// Returns the MAC address that is announced.
    pub fn mac(&self) -> Mac {
        self.mac
    }

    /// Changes the MAC address for future announcements, because a bond may change its address.
    /// Sends nothing.
    pub fn set_mac(&mut self, mac: Mac) {
        let router = sysctl::is_ipv6_router(&self.interface);
        self.mac = mac;
        for (frame, ip) in self.frames.iter_mut().zip(&self.addresses) {
            *frame = Frame::announcement(*ip, mac, router);
        }
    }

    /// Makes the first announcement of all addresses.
    pub fn send(&self) -> SendReport {
        self.send_range(0..self.frames.len())
    }

    /// Makes the first announcement of a range of the addresses, so that adding and announcing can be interleaved.
    pub fn send_range(&self, range: Range<usize>) -> SendReport {
        let range = range.start..range.end.min(self.frames.len());
        let report = self.send_frames(self.frames.get(range.clone()).unwrap_or(&[]));
        let by_arp = self.addresses.get(range).unwrap_or(&[]).iter().filter(|ip| ip.is_ipv4());
        self.port.with_budget(|now, budget| by_arp.for_each(|_| _ = budget.spend(now, Purpose::FirstAnnouncement)));
        report
    }

    /// Repeats the announcements that are due or overdue, as far as the ARP budget allows.
    pub fn repeat(&mut self, is_due: &dyn Fn(IpAddr) -> bool) -> SendReport {
        let mut frames = Vec::new();
        for (position, ip) in self.addresses.iter().enumerate().filter(|(_, ip)| is_due(**ip)) {
            if ip.is_ipv4() {
                self.overdue.insert(position);
            } else {
                frames.push(self.frames[position]);
            }
        }
        // The addresses take turns.
        while let Some(&next) = self.overdue.range(self.last_repeated.wrapping_add(1)..).next().or(self.overdue.first())
            && self.port.with_budget(|now, budget| budget.spend(now, Purpose::Optional)).is_ok()
        {
            self.overdue.remove(&next);
            self.last_repeated = next;
            frames.push(self.frames[next]);
        }
        self.send_frames(&frames)
    }

    fn send_frames(&self, frames: &[Frame]) -> SendReport {
        let (sent, errno) = self.socket.send(frames);
        let failures = errno.map(|errno| self.failure(errno, frames.len() - sent)).into_iter().collect();
        SendReport { sent, unsent: frames.len() - sent, failures }
    }

    fn failure(&self, errno: Errno, unsent: usize) -> NetlinkError {
        NetlinkError::Refused {
            action: "announce",
            object: format!("{unsent} addresses on {}", self.interface),
            errno,
            detail: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_announcements_cover_each_address_once_and_come_without_bursts() {
        let second = 1_000 * MILLISECOND;
        let addresses: Vec<IpAddr> = (100..164).map(|host| [192, 0, 2, host].into()).collect();
        let mut announced = Vec::new();
        for at in 7..37 {
            let turn = Turn { from: at * second, to: (at + 1) * second, interval: 30 * second };
            let due: Vec<IpAddr> = addresses.iter().copied().filter(|address| turn.includes(*address)).collect();
            assert!(due.len() <= 4, "{due:?}");
            announced.extend(due);
        }
        announced.sort();
        assert_eq!(announced, addresses);
    }

    #[test]
    fn the_schedule_repeats_and_ends() {
        let ms: Vec<_> = Schedule::starting_at(7 * MILLISECOND).map(|t| t / MILLISECOND).collect();
        assert_eq!(ms, [7, 57, 207, 1_007, 5_007]);
    }

    #[test]
    fn missed_announcements_are_coalesced() {
        let mut schedule = Schedule::starting_at(0);
        assert!(schedule.take_due(0));
        assert!(!schedule.take_due(49 * MILLISECOND));
        assert!(schedule.take_due(300 * MILLISECOND));
        assert_eq!(schedule.due(), Some(1_000 * MILLISECOND));
        assert!(schedule.take_due(60_000 * MILLISECOND));
        assert_eq!(schedule.due(), None);
        assert!(!schedule.take_due(Nanos::MAX));
    }
}
