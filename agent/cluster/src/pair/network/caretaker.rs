//! The part of the tie-breaker that the restart helper runs. It keeps a lease, but never takes over.

use std::time::Duration;

use super::{
    Beacon, LeaseLimit, LogAccess, NetworkCommand, NetworkEvent, NetworkTieBreaker, Partner, Records, Situation,
    Stance, hold,
};
use crate::{
    ids::{Nanos, VoterId},
    time::{HardwareInstant, nanos},
    view::PeerView,
};

#[derive(Clone, Debug)]
pub struct Caretaker {
    me: VoterId,
    lease: Duration,
    /// The last limit of the agent.
    inherited: LeaseLimit,
    machine: NetworkTieBreaker,
    has_stepped: bool,
}

impl Caretaker {
    pub fn new(me: VoterId, lease: Duration, inherited: LeaseLimit, records: Records) -> Self {
        Self { me, lease, inherited, machine: NetworkTieBreaker::restore(records), has_stepped: false }
    }

    pub fn on_event(&mut self, event: NetworkEvent) {
        self.machine.on_event(event);
    }

    /// Must be called at every heartbeat interval. `now` is on the hardware clock.
    pub fn step(
        &mut self,
        now: HardwareInstant,
        boot_time: Nanos,
        peer: &PeerView,
    ) -> (LeaseLimit, Vec<NetworkCommand>) {
        let is_heard = peer.last_seen != 0 && boot_time < peer.last_seen + nanos(hold(self.lease));
        let stance = self.inherited.declaration.stance;
        let at = Situation {
            now,
            boot_time,
            clock_gain: Duration::ZERO,
            lease: self.lease,
            longest_lease: self.lease,
            me: self.me,
            other: self.inherited.partner,
            partner: if is_heard { Partner::Present } else { Partner::Missing },
            last_seen: peer.arrived_at(),
            rest: 0,
            declaration: peer.current_declaration().filter(|_| is_heard),
            acknowledged: peer.lease_basis,
            partner_is_alone: peer.is_alone,
            partner_is_old: peer.is_old_network_partner(),
            partner_lacks_target: false,
            is_alone: self.inherited.is_alone,
            last_delivery: 0,
            owns_groups: stance >= Stance::Serving,
            // Without an agent, this node starts nothing.
            is_unfit: true,
            log: if stance == Stance::Withdrawn { LogAccess::Overruled } else { LogAccess::Shared },
            is_leaving: false,
            has_inherited_lease: false,
        };
        if !std::mem::replace(&mut self.has_stepped, true) {
            self.machine.lease.inherit(&at, &self.inherited);
        }
        let mut decision = self.machine.step(&at);
        // Once the lease has ended, only the next agent speaks for this node. A weaker stance from here would cancel
        // that agent's claim, and both nodes could take over.
        let is_weak = |beacon: &Beacon| beacon.stance.is_some_and(|stance| stance < Stance::Serving);
        decision.commands.retain(|command| !matches!(command, NetworkCommand::Beacon(beacon) if is_weak(beacon)));
        (decision.limit, decision.commands)
    }
}
