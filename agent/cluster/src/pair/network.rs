//! The network as the tie-breaker of a pair (docs/internals/safety.md, rule 15).
//!
//! A node renews its lease only while its partner or a probe target answers. Waiting for that to end
//! takes the place of the fence in rule 12.
//!
//! | Module | Question |
//! | --- | --- |
//! | [`baton_protocol::pair`] | What do a node's heartbeats promise? |
//! | [`lease`] | Until when may this node renew its lease? |
//! | [`precedence`] | If the two nodes cannot share a log, which one serves? |
//! | [`watch`] | Has the partner's lease certainly ended? |
//! | [`targets`], [`beacons`] | What does this node send on the client networks, and when? |
//!
//! These modules use the hardware clock, which NTP does not adjust.

use std::time::Duration;

pub(super) use self::situation::{LogAccess, Partner, Situation};
use self::{beacons::Beacons, lease::OwnLease, precedence::Precedence, targets::Targets, watch::PartnerWatch};
pub use self::{
    caretaker::Caretaker,
    messages::{Beacon, BootRecord, NetworkCommand, NetworkEvent, PartnerRecord, Records, Responder},
};
use crate::{ids::Nanos, time::HardwareInstant};
pub(super) use baton_protocol::pair::{Assurance, Terms};
pub use baton_protocol::pair::{
    Declaration, LeaseLimit, Merit, Stance, acknowledgment_due, takeover_ns, takeover_time,
};
use baton_protocol::pair::{OBJECTION_TIME, OLD_PROBE_TIME, hold, notice, objection_time, with_margin};

mod beacons;
mod caretaker;
mod lease;
mod messages;
#[cfg(test)]
mod model;
mod precedence;
mod situation;
mod targets;
#[cfg(test)]
mod tests;
mod watch;

/// For how long a target's answer extends the lease.
const EXTENSION: Duration = Duration::from_secs(3);
/// A target that answers this often counts as continuously reachable. Gateways limit their replies.
const ANSWER_GAP_MAX: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub commands: Vec<NetworkCommand>,
    pub limit: LeaseLimit,
    pub may_take_over: bool,
    /// Whether both nodes were serving, and the partner has just stopped.
    pub has_outlasted_rival: bool,
    /// Whether this node serves, and has just met a partner that has also run alone.
    pub has_met_rival: bool,
    pub wake_at: Option<HardwareInstant>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NetworkTieBreaker {
    lease: OwnLease,
    precedence: Precedence,
    watch: PartnerWatch,
    targets: Targets,
    beacons: Beacons,
    /// What has arrived since the last step.
    events: Vec<NetworkEvent>,
    records: Records,
    /// The records that were last passed to the driver.
    stored: Records,
    is_waiver_on_disk: bool,
}

impl NetworkTieBreaker {
    pub fn restore(records: Records) -> Self {
        Self { records, stored: records, is_waiver_on_disk: records.partner.has_waived, ..Self::default() }
    }

    pub fn on_event(&mut self, event: NetworkEvent) {
        self.events.push(event);
    }

    /// Accepts an operator's word that the partner is off, in place of a target's answers.
    pub fn confirm(&mut self) {
        self.records.boot.is_partner_off = true;
        self.watch.restart_wait();
    }

    pub fn step(&mut self, at: &Situation) -> Decision {
        // A partner that is off, or that waits for a whole extension, needs no objection.
        self.lease.observe(at, !self.is_partner_off() && !self.records.partner.is_earlier_version);
        let answer = self.take_events(at);
        self.observe_partner(at);
        let claim = self.own_stance(at);
        let has_outlasted_rival = self.settle_precedence(at, claim);

        let is_clear = !self.precedence.is_opposed() && !self.has_waived();
        if let Some(sent) = answer {
            self.on_answer(at, sent, is_clear);
        }
        let mut commands = Vec::new();
        let is_serving_alone = at.is_alone && self.lease.is_held(at);
        if is_serving_alone || !is_clear {
            self.watch.restart_wait();
        }
        if !is_serving_alone && self.targets.is_reachable(at.now) {
            commands.extend(self.watch.ask_vips(at));
        }
        let proof = self.targets.fresh_answer(at.now).filter(|_| self.watch.has_waited(at.now));
        if let Some(sent) = proof
            && at.is_alone
        {
            self.lease.resume(at, sent);
        }

        let stance = self.precedence.declared(self.own_stance(at));
        let merit = self.precedence.merit();
        // The kernel of a dead agent acknowledges, so the beacons may have begun long before this loss.
        if at.now >= at.beacons_due() && self.lease.is_extended(at) && self.lease.lacks_objection(at) {
            self.beacons.announce_again(at, true);
        }
        // A node that gives way because of a beacon still reveals that it was serving.
        commands.extend(self.beacons.reply(at, if claim == Stance::Alone { claim } else { stance }, merit));
        commands.extend(self.beacons.step(at, stance, merit));
        commands.extend(self.targets.step(at, self.urgency(at)));
        commands.extend(self.store_records());
        // A node may rest before its last acknowledged heartbeat and after it, and only then ask a target.
        let answer_time = self.targets.response_time() + Duration::from_nanos(2 * at.rest);
        self.lease.offer(at, Terms::wanted(at.lease, answer_time, self.records.partner.is_old));
        let limit = self.lease.limit(at, stance, merit, at.is_leaving && self.is_waiver_on_disk);
        let (may_take_over, has_met_rival) = (proof.is_some(), self.precedence.has_met_rival(at, stance));
        Decision { commands, limit, may_take_over, has_outlasted_rival, has_met_rival, wake_at: self.wake_at(at) }
    }

    /// Returns when the newest request was sent that a target has answered since the last step.
    fn take_events(&mut self, at: &Situation) -> Option<HardwareInstant> {
        let mut answer = None;
        for event in std::mem::take(&mut self.events) {
            match event {
                NetworkEvent::TargetAnswered { sent, by_ping } => {
                    // The partner may have missed this node's beacons, and this node the partner's.
                    if self.targets.on_answer(at.now, sent, by_ping) {
                        self.beacons.announce_again(at, !self.lease.is_held(at));
                        self.watch.on_reconnection(at);
                    }
                    answer = answer.max(Some(sent));
                }
                NetworkEvent::BeaconSent => self.lease.on_objection(at),
                NetworkEvent::VipsAsked => self.watch.on_vips_asked(at.now),
                NetworkEvent::VipAnswered(_) if self.is_partner_off() => {}
                NetworkEvent::VipAnswered(responder) => {
                    if self.watch.on_vip_answer(at, responder, self.may_be_partner(responder)) {
                        self.beacons.announce_again(at, true);
                    }
                }
                NetworkEvent::Beacon { beacon, covers_all_networks } => {
                    self.records.partner.is_old = false;
                    self.records.partner.beacons_arrive |= covers_all_networks;
                    self.beacons.on_beacon(at.now, beacon, covers_all_networks);
                    self.precedence.on_beacon(at, beacon);
                    // Beacons take several paths, so an older one may replace this one before it is judged.
                    if beacon.stance >= Some(Stance::Serving) {
                        self.watch.on_opposition();
                    }
                    if beacon.stance == Some(Stance::Alone) {
                        self.watch.on_partner_alone(at);
                    }
                }
                NetworkEvent::Stored(record) => self.is_waiver_on_disk = record.has_waived,
            }
        }
        if self.is_partner_off() && at.needs_targets() {
            self.targets.assume_answer(at.now);
            self.lease.on_objection(at);
            return Some(at.now);
        }
        answer
    }

    fn observe_partner(&mut self, at: &Situation) {
        self.watch.observe(at);
        let Records { partner: record, boot } = &mut self.records;
        record.beacons_arrive &= !self.beacons.are_ignored();
        if !at.partner.is_present() {
            return;
        }
        if at.partner_is_old {
            *record = PartnerRecord { is_old: true, is_earlier_version: true, ..PartnerRecord::default() };
        }
        let Some(partner) = at.declaration else { return };
        record.is_old = false;
        record.is_earlier_version = !partner.is_current;
        // The partner's word counts until it acknowledges this node again.
        boot.is_partner_off = partner.waives || (boot.is_partner_off && at.misses_acknowledgments());
        if at.is_leaving {
            record.has_waived |= self.targets.is_missing(at.now) || at.partner_lacks_target;
            // Of two nodes that stop together, neither may rely on the other's waiver.
            boot.is_partner_off &= !record.has_waived;
        } else if !at.misses_acknowledgments() && !partner.may_extend {
            record.has_waived = false;
        }
    }

    /// Returns whether this node has outlasted a rival.
    fn settle_precedence(&mut self, at: &Situation, claim: Stance) -> bool {
        let is_answered = self.watch.recent_vip_answer(at.now).is_some_and(|it| self.may_be_partner(it));
        let has_outlasted_rival = self.precedence.observe(at, claim, is_answered);
        if self.precedence.must_stop_serving() {
            self.lease.give_up_extension();
            self.records.boot.is_partner_off = false;
        }
        if self.precedence.is_opposed() {
            self.watch.on_opposition();
        }
        has_outlasted_rival
    }

    fn on_answer(&mut self, at: &Situation, sent: HardwareInstant, is_clear: bool) {
        if !self.precedence.must_stop_serving() {
            self.lease.on_answer(at, sent);
        }
        // An answer that has waited in a queue during a pause says nothing about the present.
        if is_clear && self.targets.fresh_answer(at.now).is_some() {
            self.watch.on_answer(at, sent, &self.records);
        }
    }

    fn own_stance(&self, at: &Situation) -> Stance {
        let holds_lease = self.lease.is_held(at);
        let could_take_over = (holds_lease || self.targets.is_reachable(at.now)) && !self.has_waived();
        if holds_lease && at.is_alone {
            Stance::Alone
        } else if holds_lease && at.owns_groups {
            Stance::Serving
        } else if at.is_unfit || !could_take_over {
            Stance::Unfit
        } else if at.is_alone || at.owns_groups {
            Stance::Interrupted
        } else {
            Stance::Idle
        }
    }

    fn urgency(&self, at: &Situation) -> targets::Urgency {
        use targets::Urgency;
        let depends_on_target = at.misses_acknowledgments() && self.lease.is_held(at);
        let is_overdue = self.watch.has_waited(at.now) && self.targets.fresh_answer(at.now).is_none();
        let begins_wait = !at.is_alone && self.watch.awaits_prompt_answer(at);
        let could_begin_wait = !at.is_alone && !self.precedence.is_opposed() && !self.has_waived();
        if !at.needs_targets() {
            Urgency::Monitor
        } else if self.precedence.must_stop_serving() {
            Urgency::Relaxed
        } else if begins_wait || is_overdue || (depends_on_target && !self.lease.is_extended(at)) {
            Urgency::Immediate
        } else if self.targets.has_been_silent(at.now) || (could_begin_wait && self.watch.awaits_answer()) {
            Urgency::Frequent
        } else {
            Urgency::Relaxed
        }
    }

    fn store_records(&mut self) -> Option<NetworkCommand> {
        if self.records == self.stored {
            return None;
        }
        self.stored = self.records;
        Some(NetworkCommand::Store(self.records))
    }

    fn wake_at(&self, at: &Situation) -> Option<HardwareInstant> {
        let deadlines = [
            at.misses_acknowledgments().then(|| at.beacons_due()),
            self.lease.due(at),
            Some(self.targets.due(at, self.urgency(at))),
            Some(self.beacons.due()),
            self.watch.due(at),
        ];
        deadlines.into_iter().flatten().filter(|deadline| *deadline > at.now).min()
    }

    /// Whether an answer for a VIP may come from the partner, although no beacon says that it serves.
    const fn may_be_partner(&self, responder: Responder) -> bool {
        !self.records.partner.beacons_arrive || responder.has_other_key
    }

    /// Whether a takeover would be slower if a rest delayed its first request.
    pub fn has_slow_targets(&self) -> bool {
        self.targets.are_slow()
    }

    /// Whether the partner has precedence, or may have it. This node may still hold the rest of a lease.
    pub fn gives_way(&self, boot_time: Nanos) -> bool {
        self.precedence.must_stop_serving() || self.watch.has_just_heard_rival(boot_time)
    }

    pub const fn is_partner_off(&self) -> bool {
        self.records.boot.is_partner_off
    }

    /// Whether this node has promised not to take over, and no operator has overruled that.
    pub const fn has_waived(&self) -> bool {
        self.records.partner.has_waived && !self.is_partner_off()
    }

    pub fn status(&self, at: &Situation) -> NetworkStatus {
        let partner_serves = self.precedence.partner_stance(at).is_some_and(|stance| stance >= Stance::Serving);
        let allowance = if self.records.partner.is_old {
            Assurance::of_old_version(at.longest_lease).allowance
        } else if at.owns_groups && !partner_serves {
            self.lease.offered().allowance(at.longest_lease)
        } else {
            let declared = at.declaration.map(|partner| partner.assurance(at.longest_lease, at.partner_is_alone));
            declared.map_or_else(|| Terms::default().allowance(at.longest_lease), |it| it.allowance)
        };
        // An extension outlasts the last answer by seconds.
        let has_fresh_lease = self.lease.is_held(at) && !self.targets.have_ignored_requests(at.now);
        NetworkStatus {
            lacks_target: self.targets.is_missing(at.now),
            reaches_target: has_fresh_lease || !self.targets.has_been_silent(at.now),
            partner_serves,
            blocking_answer: self
                .watch
                .recent_vip_answer(at.now)
                .filter(|it| partner_serves || self.may_be_partner(*it)),
            beacons_arrive: self.records.partner.beacons_arrive,
            are_beacons_lost: self.beacons.are_ignored() && !self.records.partner.is_old,
            has_waived: self.has_waived(),
            is_partner_off: self.is_partner_off(),
            takeover_time: with_margin(allowance),
        }
    }
}

/// What the network tie-breaker knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkStatus {
    /// Whether no target has answered for a while.
    pub lacks_target: bool,
    /// Whether the partner or a target has answered a moment ago.
    pub reaches_target: bool,
    /// Whether the partner's heartbeats or beacons say that it serves.
    pub partner_serves: bool,
    /// The answer for a VIP that keeps this node from taking over.
    pub blocking_answer: Option<Responder>,
    /// See [`PartnerRecord::beacons_arrive`].
    pub beacons_arrive: bool,
    /// Whether several tests have shown that they do not.
    pub are_beacons_lost: bool,
    /// See [`PartnerRecord::has_waived`].
    pub has_waived: bool,
    /// See [`BootRecord::is_partner_off`].
    pub is_partner_off: bool,
    /// The time from the partner's last heartbeat to a takeover.
    pub takeover_time: Duration,
}
