//! Limits the ARP packets that the agent sends through one port, and the neighbor solicitations of its probes.
//!
//! Switches with ARP inspection disable a port that sends more than 15 ARP packets in a second. Only the first
//! announcement of each VIP may exceed the budget.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

use crate::time::Instant;

/// The most requests for each address. A single one may be lost.
pub const ROUNDS: u32 = 3;
/// A second, with a margin for packets that the network delays.
const PERIOD: Duration = Duration::from_millis(1_050);
/// A request is sent only if the last period had fewer than this many of its address family. The lowest
/// limit leaves room for the machine's replies, and for the tests that follow a fault.
const ROUTINE_LIMIT: usize = 6;
const OPTIONAL_LIMIT: usize = 8;
const MIDDLE_LIMIT: usize = 9;
const URGENT_LIMIT: usize = 12;
pub const LIMIT: usize = 14;
/// The pauses between the requests for a target that has stayed silent. The last one is repeated.
const TARGET_PAUSES: [Duration; 3] = [Duration::from_millis(30), Duration::from_millis(60), Duration::from_millis(250)];
const NEIGHBOR_PAUSE: Duration = Duration::from_millis(900);
/// An address that was not asked for this long gets a full series of requests again.
const SILENCE_LIFETIME: Duration = Duration::from_secs(2);
/// After a beacon, the port belongs to a pair for this long. Everything that can wait then has the optional limit,
/// so that the node can always object to a takeover.
const RESERVATION: Duration = Duration::from_secs(30);
/// With more records than this, all but the current ones are discarded.
const RECORDS_MAX: usize = 8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A machine that stands for the clients' side of the network, such as a gateway.
    Target,
    /// Any other machine, including a member.
    Neighbor,
    Vip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub address: IpAddr,
    pub subject: Subject,
    /// Whether the address has just ignored a request from this machine's own address, and has never
    /// answered one.
    pub may_ignore_own_address: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Nothing is known to be wrong.
    Routine,
    /// A fault is suspected. Clients may be waiting, so repetitions are left out if the budget is short.
    Urgent,
    /// A pair's lease or takeover depends on the result.
    Decisive,
    /// A request beyond the first few of a decision. It is left out if the budget is short.
    Supplementary,
}

/// An ARP packet that is not a probe's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    FirstAnnouncement,
    Beacon,
    /// A repeated announcement, or a measurement for an operator.
    Optional,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Send(Request),
    /// The address counts as silent without another request.
    Skip,
    WaitUntil(Instant),
}

/// The times of the latest packets.
#[derive(Clone, Debug, Default)]
pub struct RateWindow(VecDeque<Instant>);

impl RateWindow {
    /// Returns when the last period will have fewer than `limit` packets.
    pub fn free_at(&self, limit: usize) -> Instant {
        self.0.get(limit - 1).map_or(Instant::BOOT, |sent| *sent + PERIOD)
    }

    pub fn record(&mut self, now: Instant) {
        self.0.push_front(now);
        self.0.truncate(LIMIT);
    }
}

/// What the requests for one address on one interface have shown.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    asked_at: Instant,
    /// The number of requests since the last answer.
    unanswered: u32,
    /// Whether it has ever answered a request from this machine's own address.
    answers_own_address: bool,
}

/// The state that all senders on one port share.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    arp: RateWindow,
    solicitations: RateWindow,
    reserved_until: Instant,
    /// By interface index, because the VLANs of a port are different networks.
    records: BTreeMap<(u32, IpAddr), Record>,
}

impl Budget {
    pub fn admit(
        &mut self,
        now: Instant,
        interface: u32,
        address: IpAddr,
        subject: Subject,
        priority: Priority,
    ) -> Admission {
        if self.records.len() > RECORDS_MAX {
            self.records.retain(|_, record| now < record.asked_at + SILENCE_LIFETIME);
        }
        let window = if address.is_ipv4() { &mut self.arp } else { &mut self.solicitations };
        let record = self.records.entry((interface, address)).or_default();
        if now >= record.asked_at + SILENCE_LIFETIME {
            record.unanswered = 0;
        }
        let is_reserved = address.is_ipv4() && now < self.reserved_until;
        let is_limited = is_reserved && matches!(priority, Priority::Routine | Priority::Urgent);
        let free_at = |limit: usize| window.free_at(if is_limited { limit.min(OPTIONAL_LIMIT) } else { limit });
        // The silence of a VIP allows a takeover, so it is never taken from an earlier probe.
        if subject != Subject::Vip && record.unanswered >= ROUNDS {
            let due = if subject == Subject::Target {
                let retries = (record.unanswered - ROUNDS) as usize;
                let limit = if is_reserved { URGENT_LIMIT } else { LIMIT };
                free_at(limit).max(record.asked_at + TARGET_PAUSES[retries.min(TARGET_PAUSES.len() - 1)])
            } else {
                free_at(URGENT_LIMIT).max(record.asked_at + NEIGHBOR_PAUSE)
            };
            if now < due {
                return Admission::Skip;
            }
        } else {
            let is_repetition = priority == Priority::Urgent && record.unanswered > 0;
            let due = free_at(match subject {
                // A stream of probes for VIPs must not hold up the test of the interface.
                Subject::Target if priority == Priority::Routine => MIDDLE_LIMIT,
                _ if priority == Priority::Routine => ROUTINE_LIMIT,
                _ if priority == Priority::Decisive => LIMIT,
                Subject::Target => LIMIT,
                Subject::Neighbor if is_repetition => MIDDLE_LIMIT,
                Subject::Neighbor | Subject::Vip => URGENT_LIMIT,
            });
            if now < due {
                return if priority == Priority::Supplementary || (is_repetition && subject != Subject::Vip) {
                    Admission::Skip
                } else {
                    Admission::WaitUntil(due)
                };
            }
        }
        let begins_series = record.unanswered.is_multiple_of(ROUNDS);
        window.record(now);
        record.asked_at = now;
        record.unanswered = record.unanswered.wrapping_add(1);
        Admission::Send(Request {
            address,
            subject,
            may_ignore_own_address: !begins_series && !record.answers_own_address,
        })
    }

    /// Counts a packet that may be sent now. Otherwise, returns when to try again.
    pub fn spend(&mut self, now: Instant, purpose: Purpose) -> Result<(), Instant> {
        let due = self.arp.free_at(match purpose {
            // Those beyond this limit are not counted, because they must not silence the beacons.
            Purpose::FirstAnnouncement => URGENT_LIMIT,
            Purpose::Beacon => LIMIT,
            Purpose::Optional => OPTIONAL_LIMIT,
        });
        if purpose == Purpose::Beacon {
            self.reserved_until = now + RESERVATION;
        }
        if now >= due {
            self.arp.record(now);
        } else if purpose != Purpose::FirstAnnouncement {
            return Err(due);
        }
        Ok(())
    }

    pub fn on_answer(&mut self, interface: u32, address: IpAddr) {
        if let Some(record) = self.records.get_mut(&(interface, address)) {
            record.answers_own_address |= record.unanswered % ROUNDS == 1;
            record.unanswered = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::BOOT + Duration::from_millis(10_000 + ms)
    }

    fn asks(budget: &mut Budget, now: Instant, host: u8, subject: Subject, priority: Priority) -> bool {
        matches!(budget.admit(now, 2, [192, 0, 2, host].into(), subject, priority), Admission::Send(_))
    }

    #[test]
    fn no_mixture_of_packets_exceeds_the_limit() {
        let (mut budget, mut sent) = (Budget::default(), Vec::new());
        let priorities = [Priority::Routine, Priority::Urgent, Priority::Decisive, Priority::Supplementary];
        for step in 0..2_000 {
            let (now, host) = (at(step * 7), (step % 200) as u8);
            let is_sent = match step % 5 {
                0 => budget.spend(now, Purpose::Beacon).is_ok(),
                1 => budget.spend(now, Purpose::Optional).is_ok(),
                2 => asks(&mut budget, now, 254, Subject::Target, priorities[step as usize % 4]),
                _ => asks(&mut budget, now, host, Subject::Vip, priorities[step as usize % 4]),
            };
            sent.extend(is_sent.then_some(now));
        }
        assert!(sent.len() > 10 * LIMIT, "{}", sent.len());
        assert!(sent.windows(LIMIT + 1).all(|it| it[LIMIT].since(it[0]) >= PERIOD));
    }

    #[test]
    fn a_pair_keeps_room_for_its_beacons() {
        let mut budget = Budget::default();
        budget.spend(at(0), Purpose::Beacon).unwrap();
        let probes = (0..50).filter(|host| asks(&mut budget, at(2_000), *host, Subject::Target, Priority::Urgent));
        assert_eq!(probes.count(), OPTIONAL_LIMIT);
        assert_eq!(budget.spend(at(2_000), Purpose::Optional), Err(at(2_000) + PERIOD));
        assert!((0..100).all(|_| budget.spend(at(2_001), Purpose::FirstAnnouncement).is_ok()));
        assert_eq!((0..9).filter(|_| budget.spend(at(2_002), Purpose::Beacon).is_ok()).count(), 2);
    }
}
