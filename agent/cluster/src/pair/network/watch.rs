//! Decides when the partner's lease has certainly ended.
//!
//! A wait begins with a target's answer. From then on, this node would hear of any extension that the
//! partner gets, so it only has to outlast the one that the partner may already have:
//!
//! | The partner | The wait covers |
//! | --- | --- |
//! | Had no extension a moment ago | Its allowance, from its last heartbeat |
//! | Cannot have completed a probation | A short extension |
//! | Any other | A long extension |

use std::time::Duration;

use super::{
    ANSWER_GAP_MAX, BootRecord, NetworkCommand, PROBATION, Partner, Records, Responder, Situation, Stance, Terms,
    declaration::{OLD_PROBE_TIME, extension, with_margin},
};
use crate::{ids::Nanos, reachability::prober::ROUNDS, time::Instant};

/// The time between requests for the VIPs while this node waits.
const VIP_INTERVAL: Duration = Duration::from_secs(1);
/// The least time for the answers of one round, if nothing else would reveal a serving partner.
const VIP_ROUND_MIN: Duration = Duration::from_millis(15);
/// An answer for a VIP gives the partner this much more time for a beacon.
const DOUBT: Duration = Duration::from_millis(400);

#[derive(Clone, Debug, Default)]
pub(super) struct PartnerWatch {
    /// The earliest time at which the partner can have got a long extension.
    partner_established_at: Instant,
    loss: Option<Loss>,
    wait: Option<Wait>,
    vips_asked_at: Instant,
    vip_answer: Option<(Responder, Instant)>,
}

/// The loss of the partner.
#[derive(Clone, Copy, Debug)]
struct Loss {
    last_seen: Nanos,
    /// The same on the hardware clock. The partner has got no later acknowledgment.
    at: Instant,
    allowance: Duration,
    may_have_extended: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    end: Instant,
    last_answer: Instant,
    /// The requests for the VIPs with which the wait ends.
    rounds_left: u32,
    round_length: Duration,
    every_group: bool,
    was_prolonged: bool,
}

impl Wait {
    fn next_round(&self) -> Option<Instant> {
        (self.rounds_left > 0).then(|| self.end.saturating_sub(self.rounds_left * self.round_length))
    }
}

impl PartnerWatch {
    pub fn restore(record: &BootRecord) -> Self {
        Self { partner_established_at: Instant::from_nanos(record.partner_established_at), ..Self::default() }
    }

    pub fn observe(&mut self, at: &Situation) {
        self.wait.take_if(|wait| at.now > wait.last_answer + ANSWER_GAP_MAX);
        let Partner::Gone { is_silent, assurance } = at.partner else {
            if at.partner.is_present() {
                self.partner_established_at = Instant::BOOT;
            }
            self.loss = None;
            self.wait = None;
            return;
        };
        if let Some(loss) = self.loss {
            if !is_silent || loss.last_seen == at.last_seen {
                return;
            }
            // The partner has come and gone between two steps.
            self.partner_established_at = Instant::BOOT;
        }
        let lost_at = at.instant_of(at.last_seen) + at.clock_gain;
        let mut loss =
            Loss { last_seen: at.last_seen, at: lost_at, allowance: Duration::ZERO, may_have_extended: true };
        if let Some(assurance) = assurance {
            loss.allowance = assurance.allowance;
            loss.may_have_extended = false;
            self.partner_established_at = at.instant_of(at.last_seen) + assurance.probation;
        }
        self.loss = Some(loss);
        self.wait = None;
    }

    /// Whether an answer would still show that this node has heard of any extension of its partner.
    pub fn awaits_prompt_answer(&self, at: &Situation) -> bool {
        let Some(loss) = self.loss.filter(|loss| !loss.may_have_extended) else { return false };
        self.wait.is_none() && at.now <= loss.at + loss.allowance.max(at.hold() + OLD_PROBE_TIME)
    }

    /// Begins or continues the wait. A node that has just served knows that its partner is on probation.
    pub fn on_answer(&mut self, at: &Situation, records: &Records, has_just_served: bool) {
        let Some(loss) = self.loss else { return };
        if let Some(wait) = &mut self.wait {
            wait.last_answer = at.now;
            return;
        }
        let mut end = loss.at + with_margin(loss.allowance);
        if !self.awaits_prompt_answer(at) {
            let is_on_probation = at.now < self.partner_established_at || (has_just_served && at.is_alone);
            let is_short = records.boot.is_partner_off || (is_on_probation && !records.partner.is_old);
            let overrun = if records.partner.is_old { at.longest_lease } else { Duration::ZERO };
            end = end.max(at.now + with_margin(extension(!is_short, at.longest_lease) + overrun));
        }
        let round_length = loss.allowance.max(Terms::default().allowance(at.lease)) / 4;
        let every_group = !records.partner.beacons_arrive;
        let (rounds_left, round_length) =
            if every_group { (ROUNDS, VIP_ROUND_MIN.max(round_length / 2)) } else { (1, round_length) };
        // Under its allowance, a partner whose agent is dead still answers for its VIPs.
        let quiet_from = at.now.max(loss.at + loss.allowance);
        let end = end.max(quiet_from + rounds_left * round_length);
        self.wait =
            Some(Wait { end, last_answer: at.now, rounds_left, round_length, every_group, was_prolonged: false });
    }

    /// Records that the partner is running, and has precedence.
    pub fn on_opposition(&mut self, stance: Option<Stance>) {
        self.wait = None;
        if let Some(loss) = &mut self.loss {
            loss.may_have_extended = true;
        }
        if stance == Some(Stance::Alone) {
            self.partner_established_at = Instant::BOOT;
        }
    }

    /// Returns whether the partner must now be asked for a beacon.
    pub fn on_vip_answer(&mut self, now: Instant, responder: Responder, may_be_partner: bool) -> bool {
        if now > self.vips_asked_at + VIP_INTERVAL {
            return false;
        }
        self.vip_answer = Some((responder, now));
        if may_be_partner {
            self.on_opposition(Some(Stance::Alone));
        }
        let Some(wait) = self.wait.as_mut().filter(|wait| !wait.was_prolonged) else { return false };
        wait.end = wait.end.max(now + DOUBT);
        wait.was_prolonged = true;
        true
    }

    /// The partner cannot begin its probation before this node's extension has ended.
    pub fn on_exclusive_lease(&mut self, until: Instant) {
        self.partner_established_at = until + PROBATION;
    }

    /// A partner that has withdrawn has no extension, so a long wait can be replaced with a short one.
    pub fn on_withdrawal(&mut self, now: Instant) {
        if now >= self.partner_established_at {
            self.wait.take_if(|wait| wait.end > now + ANSWER_GAP_MAX);
        }
        self.partner_established_at = now + PROBATION;
    }

    pub fn restart_wait(&mut self) {
        self.wait = None;
    }

    pub fn ask_vips(&mut self, at: &Situation) -> Option<NetworkCommand> {
        let loss = self.loss?;
        let mut every_group = false;
        if let Some(wait) = &mut self.wait
            && wait.next_round().is_some_and(|due| at.now >= due)
        {
            wait.end = at.now + wait.rounds_left * wait.round_length;
            wait.rounds_left -= 1;
            every_group = wait.every_group;
        } else if at.now < self.vips_asked_at + VIP_INTERVAL || at.now < loss.at + with_margin(loss.allowance) {
            return None;
        }
        self.vips_asked_at = at.now;
        Some(NetworkCommand::AskVips { every_group })
    }

    pub fn has_waited(&self, now: Instant) -> bool {
        self.wait.is_some_and(|wait| wait.rounds_left == 0 && now >= wait.end)
    }

    pub fn due(&self) -> Option<Instant> {
        self.wait.map(|wait| wait.next_round().unwrap_or(wait.end))
    }

    pub const fn partner_established_at(&self) -> Instant {
        self.partner_established_at
    }

    pub fn recent_vip_answer(&self, now: Instant) -> Option<Responder> {
        let (responder, heard) = self.vip_answer?;
        (self.loss.is_some() && now < heard + 3 * VIP_INTERVAL).then_some(responder)
    }
}
