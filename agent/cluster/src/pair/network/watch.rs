//! Decides when this node may take over.
//!
//! A wait begins with a target's answer. From then on, this node hears its partner unless that is cut off:
//!
//! | The partner | The wait covers |
//! | --- | --- |
//! | Had no extension a moment ago | Its allowance, from its last heartbeat |
//! | Any other | Its time to object |

use std::time::Duration;

use super::{
    ANSWER_GAP_MAX, Assurance, EXTENSION, NetworkCommand, OBJECTION_TIME, OLD_PROBE_TIME, Partner, Records, Responder,
    Situation, Terms, notice, objection_time, with_margin,
};
use crate::{
    ids::Nanos,
    reachability::prober::ROUNDS,
    time::{HardwareInstant, nanos},
};

/// The time between requests for the VIPs while this node waits.
const VIP_INTERVAL: Duration = Duration::from_secs(1);
/// The least time for the answers of one round, if nothing else would reveal a serving partner.
const VIP_ROUND_MIN: Duration = Duration::from_millis(15);
/// The time after which a round is repeated that the driver could not send.
const VIP_RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default)]
pub(super) struct PartnerWatch {
    loss: Option<Loss>,
    wait: Option<Wait>,
    /// No wait ends before this instant, because this node may just have missed an objection.
    listens_until: HardwareInstant,
    observed_at: HardwareInstant,
    /// When a beacon last said that the partner is alone. Its heartbeats may be older, until it acknowledges again.
    alone_heard_at: Option<Nanos>,
    vips_asked_at: HardwareInstant,
    vip_answer: Option<(Responder, HardwareInstant)>,
}

/// The loss of the partner.
#[derive(Clone, Copy, Debug)]
struct Loss {
    last_seen: Nanos,
    /// The same on the hardware clock. The partner has got no later acknowledgment.
    at: HardwareInstant,
    assurance: Assurance,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    end: HardwareInstant,
    last_answer: HardwareInstant,
    /// The requests for the VIPs with which the wait ends.
    rounds: u32,
    rounds_left: u32,
    round_length: Duration,
    /// When the round was requested that the driver has not confirmed.
    requested_at: Option<HardwareInstant>,
    was_prolonged: bool,
}

impl Wait {
    fn next_round(&self) -> Option<HardwareInstant> {
        let due = self.end.saturating_sub(self.rounds_left * self.round_length);
        (self.rounds_left > 0).then(|| self.requested_at.map_or(due, |requested| requested + VIP_RETRY))
    }
}

impl PartnerWatch {
    pub fn observe(&mut self, at: &Situation) {
        self.wait.take_if(|wait| at.now > wait.last_answer + ANSWER_GAP_MAX);
        let pause = at.now.since(std::mem::replace(&mut self.observed_at, at.now));
        if self.wait.is_some() && pause >= objection_time(at.lease) {
            // This node could not object, so the partner may have taken over.
            self.on_opposition();
        }
        let Partner::Gone { is_silent, assurance } = at.partner else {
            self.loss = None;
            self.vip_answer = None;
            self.wait = None;
            return;
        };
        // The partner may have come and gone between two steps.
        if self.loss.is_none_or(|loss| is_silent && loss.last_seen != at.last_seen) {
            let may_extend = assurance.may_extend || self.alone_heard_at.is_some_and(|heard| at.acknowledged <= heard);
            let assurance = Assurance { may_extend, ..assurance };
            self.loss =
                Some(Loss { last_seen: at.last_seen, at: at.instant_of(at.last_seen) + at.clock_gain, assurance });
            self.wait = None;
        }
    }

    pub const fn awaits_answer(&self) -> bool {
        self.loss.is_some() && self.wait.is_none() && self.vip_answer.is_none()
    }

    /// Whether an answer would still show that this node has heard of any extension of its partner.
    pub fn awaits_prompt_answer(&self, at: &Situation) -> bool {
        let Some(loss) = self.loss.filter(|loss| !loss.assurance.may_extend) else { return false };
        self.wait.is_none() && at.now <= loss.at + loss.assurance.allowance.max(at.hold() + OLD_PROBE_TIME)
    }

    /// Begins or continues the wait, unless the request has preceded the loss. This node may have been cut off since.
    pub fn on_answer(&mut self, at: &Situation, sent: HardwareInstant, records: &Records) {
        let Some(Loss { at: lost_at, assurance: Assurance { allowance, .. }, .. }) = self.loss else { return };
        if sent < lost_at + notice(at.lease) {
            return;
        }
        if let Some(wait) = &mut self.wait {
            wait.last_answer = at.now;
            return;
        }
        let mut end = self.listens_until.max(lost_at + with_margin(allowance));
        if !self.awaits_prompt_answer(at) {
            let is_bound_to_object = records.boot.is_partner_off || !records.partner.is_earlier_version;
            let remainder =
                if is_bound_to_object { objection_time(at.longest_lease) } else { EXTENSION + at.longest_lease };
            end = end.max(at.now + with_margin(remainder));
        }
        let round_length = allowance.max(Terms::default().allowance(at.lease)) / 8;
        let (rounds, round_length) =
            if records.partner.beacons_arrive { (1, round_length) } else { (ROUNDS, VIP_ROUND_MIN.max(round_length)) };
        // Under its allowance, a partner whose agent is dead still answers for its VIPs.
        let quiet_from = at.now.max(lost_at + allowance);
        self.wait = Some(Wait {
            end: end.max(quiet_from + rounds * round_length),
            last_answer: at.now,
            rounds,
            rounds_left: rounds,
            round_length,
            requested_at: None,
            was_prolonged: false,
        });
    }

    /// Records that a target answers again. What this node has sent in the meantime may have been lost.
    pub fn on_reconnection(&mut self, at: &Situation) {
        self.listens_until = at.now + notice(at.lease);
        if let Some(wait) = &mut self.wait {
            wait.end = wait.end.max(self.listens_until);
            wait.rounds_left = wait.rounds;
        }
    }

    /// Records that the partner has precedence, or may be serving.
    pub fn on_opposition(&mut self) {
        self.wait = None;
        if let Some(loss) = &mut self.loss {
            loss.assurance.may_extend = true;
        }
    }

    pub fn on_partner_alone(&mut self, at: &Situation) {
        self.alone_heard_at = Some(at.boot_time);
    }

    /// An older beacon may follow that of a partner that is alone, which repeats its claim within this time.
    pub fn has_just_heard_rival(&self, boot_time: Nanos) -> bool {
        self.alone_heard_at.is_some_and(|heard| boot_time < heard + nanos(OBJECTION_TIME / 3))
    }

    /// Returns whether the partner must now be asked for a beacon.
    pub fn on_vip_answer(&mut self, at: &Situation, responder: Responder, may_be_partner: bool) -> bool {
        if at.now > self.vips_asked_at + VIP_INTERVAL {
            return false;
        }
        self.vip_answer = Some((responder, at.now));
        if may_be_partner {
            self.on_opposition();
        }
        let Some(wait) = self.wait.as_mut().filter(|wait| !wait.was_prolonged) else { return false };
        wait.end = wait.end.max(at.now + with_margin(objection_time(at.longest_lease)));
        // An answer to an earlier request leaves the last round its own prolongation.
        wait.was_prolonged = wait.rounds_left == 0;
        true
    }

    pub fn restart_wait(&mut self) {
        self.wait = None;
    }

    pub fn ask_vips(&mut self, at: &Situation) -> Option<NetworkCommand> {
        let loss = self.loss?;
        let every_group = match &mut self.wait {
            Some(wait) if wait.next_round().is_some_and(|due| at.now >= due) => {
                wait.requested_at = Some(at.now);
                wait.rounds > 1
            }
            _ if at.now < self.vips_asked_at + VIP_INTERVAL => return None,
            Some(wait) if wait.end < at.now + VIP_INTERVAL => return None,
            _ if at.now < loss.at + with_margin(loss.assurance.allowance) => return None,
            _ => false,
        };
        self.vips_asked_at = at.now;
        Some(NetworkCommand::AskVips { every_group })
    }

    pub fn on_vips_asked(&mut self, now: HardwareInstant) {
        if let Some(wait) = &mut self.wait
            && wait.requested_at.take().is_some()
        {
            wait.end = wait.end.max(now + wait.rounds_left * wait.round_length);
            wait.rounds_left -= 1;
        }
    }

    pub fn has_waited(&self, now: HardwareInstant) -> bool {
        self.wait.is_some_and(|wait| wait.rounds_left == 0 && now >= wait.end)
    }

    /// Returns when the wait needs a step, also to tell that this node has not paused.
    pub fn due(&self, at: &Situation) -> Option<HardwareInstant> {
        let next = self.wait.map(|wait| wait.next_round().unwrap_or(wait.end))?;
        let latest = at.now + objection_time(at.lease) / 3;
        Some(if next > at.now { next.min(latest) } else { latest })
    }

    pub fn recent_vip_answer(&self, now: HardwareInstant) -> Option<Responder> {
        let (responder, heard) = self.vip_answer?;
        (self.loss.is_some() && now < heard + 3 * VIP_INTERVAL).then_some(responder)
    }
}
