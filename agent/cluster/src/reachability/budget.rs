//! Limits the ARP requests and neighbor solicitations that the probes send through one port.
//!
//! Switches with ARP inspection disable a port that sends more than 15 ARP packets in a second.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

use super::prober::{ROUNDS, Request, Subject};
use crate::time::Instant;

/// A second, with a margin for packets that the network delays.
const PERIOD: Duration = Duration::from_millis(1_050);
/// A request is sent only if the last period had fewer than this many of its address family. The lowest
/// limit leaves room for the machine's replies, and for the tests that follow a fault.
const ROUTINE_LIMIT: usize = 6;
const MIDDLE_LIMIT: usize = 9;
const URGENT_LIMIT: usize = 12;
pub const LIMIT: usize = 14;
/// The pauses between the requests for a target that has stayed silent. The last one is repeated.
const TARGET_PAUSES: [Duration; 3] = [Duration::from_millis(30), Duration::from_millis(60), Duration::from_millis(250)];
const NEIGHBOR_PAUSE: Duration = Duration::from_millis(900);
/// An address that was not asked for this long gets a full series of requests again.
const SILENCE_LIFETIME: Duration = Duration::from_secs(2);
/// With more records than this, all but the current ones are discarded.
const RECORDS_MAX: usize = 8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Nothing is known to be wrong.
    Routine,
    /// A fault is suspected. Clients may be waiting, so repetitions are left out if the budget is short.
    Urgent,
    /// A pair's lease or takeover depends on the result. The requests count, but never wait.
    Decisive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Send(Request),
    /// The address has just been found silent, and that result stands.
    Skip,
    WaitUntil(Instant),
}

/// The times of the latest packets.
#[derive(Clone, Debug, Default)]
pub(super) struct RateWindow(VecDeque<Instant>);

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

/// The state that all probes through one port share.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    arp: RateWindow,
    solicitations: RateWindow,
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
        let free_at = |limit| if priority == Priority::Decisive { now } else { window.free_at(limit) };
        // The silence of a VIP allows a takeover, so it is never taken from an earlier probe.
        if subject != Subject::Vip && record.unanswered >= ROUNDS {
            let due = if subject == Subject::Target {
                let retries = (record.unanswered - ROUNDS) as usize;
                free_at(LIMIT).max(record.asked_at + TARGET_PAUSES[retries.min(TARGET_PAUSES.len() - 1)])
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
                Subject::Target => LIMIT,
                Subject::Neighbor if is_repetition => MIDDLE_LIMIT,
                Subject::Neighbor | Subject::Vip => URGENT_LIMIT,
            });
            if now < due {
                return if is_repetition && subject != Subject::Vip {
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

    /// Counts an ARP packet that is not a probe.
    pub fn on_other_arp(&mut self, now: Instant) {
        self.arp.record(now);
    }

    pub fn on_answer(&mut self, interface: u32, address: IpAddr) {
        if let Some(record) = self.records.get_mut(&(interface, address)) {
            record.answers_own_address |= record.unanswered % ROUNDS == 1;
            record.unanswered = 0;
        }
    }
}
