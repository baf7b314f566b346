//! The gate table: this node's role for each group, which the BPF programs enforce.

use std::sync::atomic::{Ordering, fence};

use baton_ebpf::{
    layout::{
        Control, GateGroup, ROLE_CLOSED, ROLE_DRAIN, ROLE_OWNER, ROLE_RECEIVE, gate_epoch, gate_peer, gate_role,
        gate_word,
    },
    steering::mac_number,
};
use baton_host::clock;
use baton_types::{
    gate::GateRole,
    ids::{Epoch, Nanos, VoterId},
};

use super::Tenures;
use crate::GroupMac;

/// The gates of all groups, indexed by slot.
#[derive(Clone, Copy, Debug)]
pub struct Gates<'a> {
    rows: &'a [GateGroup],
    control: &'a Control,
    tenures: Tenures<'a>,
}

impl<'a> Gates<'a> {
    pub(super) fn new(rows: &'a [GateGroup], control: &'a Control, tenures: Tenures<'a>) -> Self {
        Self { rows, control, tenures }
    }

    /// Returns a group's row, or `None` if the slot is out of range.
    pub fn row(&self, slot: u32) -> Option<&'a GateGroup> {
        self.rows.get(slot as usize)
    }

    /// Sets a group's role at an epoch. Returns false if the slot is out of range.
    ///
    /// Opening a closed gate invalidates the group's flow records, unless the epoch is unchanged,
    /// which means that only the agent was restarted.
    pub fn set(&self, slot: u32, epoch: Epoch, role: GateRole) -> bool {
        let Some(group) = self.row(slot) else {
            return false;
        };
        let before = group.word.load();
        let new = encode(epoch, role);
        self.tenures.begin(slot, epoch);
        let new_tenure = gate_epoch(before) != epoch || gate_role(new) == ROLE_RECEIVE;
        if gate_role(before) == ROLE_CLOSED && gate_role(new) != ROLE_CLOSED && new_tenure {
            group.since.store(clock::now());
            fence(Ordering::SeqCst);
        }
        // A draining node steers new connections away, so an older record may describe a flow that
        // has since been reopened on the other node.
        if (gate_role(before) == ROLE_DRAIN) != (gate_role(new) == ROLE_DRAIN) {
            group.role_changed_at.store(clock::now());
            fence(Ordering::SeqCst);
        }
        group.word.store(new);
        fence(Ordering::SeqCst);
        if gate_role(before) == ROLE_RECEIVE && role == GateRole::Closed && gate_epoch(before) == epoch {
            self.tenures.discard(slot, epoch);
        }
        if new != before {
            self.invalidate_flow_cache();
        }
        true
    }

    /// Sets whether a group's drain covers only TCP connections.
    pub fn set_only_tcp(&self, slot: u32, only_tcp: bool) {
        let Some(word) = self.control.only_tcp.get(slot as usize / 64) else { return };
        let bit = 1 << (slot % 64);
        word.store(if only_tcp { word.load() | bit } else { word.load() & !bit });
        fence(Ordering::SeqCst);
        self.invalidate_flow_cache();
    }

    /// Returns a gate's epoch and role. A slot that is out of range is closed at epoch 0.
    pub fn state(&self, slot: u32) -> (Epoch, GateRole) {
        let word = self.row(slot).map_or(0, |group| group.word.load());
        (gate_epoch(word), decode_role(word))
    }

    /// Returns since when this node has continuously had a role for the group.
    pub fn active_since(&self, slot: u32) -> Nanos {
        self.row(slot).map_or(0, |group| group.since.load())
    }

    /// Returns a gate's counters, or `None` if the slot is out of range. They stay zero without
    /// BPF.
    pub fn counters(&self, slot: u32) -> Option<GateCounters> {
        self.row(slot).map(GateCounters::of)
    }

    /// Closes every gate and keeps its epoch.
    pub fn close_all(&self) {
        self.close_except(|_| false);
    }

    /// Closes every gate except those for which `keep_slot` returns true.
    pub(crate) fn close_except(&self, keep_slot: impl Fn(u32) -> bool) {
        for (slot, group) in (0..).zip(self.rows).filter(|(row, _)| !keep_slot(*row)) {
            group.word.store(gate_word(gate_epoch(group.word.load()), ROLE_CLOSED, 0));
            if self.control.drains_only_tcp(slot) {
                self.set_only_tcp(slot, false);
            }
        }
        fence(Ordering::SeqCst);
    }

    /// Prepares a slot for another group by clearing its records. The gate must be closed.
    pub fn clear(&self, slot: u32) {
        let Some(group) = self.row(slot) else { return };
        for word in [&group.word, &group.since, &group.role_changed_at, &group.drained_at] {
            word.store(0);
        }
        self.tenures.clear(slot);
    }

    /// Sets the groups' virtual MAC addresses. All other groups use their interface's address.
    pub(crate) fn set_macs(&self, macs: &[GroupMac]) {
        for (slot, group) in (0..).zip(self.rows) {
            let own = macs.iter().find(|row| row.slot == slot);
            group.mac.store(own.map_or(0, |row| mac_number(row.mac)));
        }
    }

    /// Makes the programs discard their cached decisions after roles, VIPs or flows have changed.
    pub(crate) fn invalidate_flow_cache(&self) {
        let steers = self.rows.iter().any(|group| gate_peer(group.word.load()) != 0);
        self.control.flows_changed.store(if steers { clock::now() } else { u64::MAX });
    }
}

/// A snapshot of a gate's counters. [`GateGroup`] documents the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GateCounters {
    pub dropped_ingress: u64,
    pub dropped_egress: u64,
    pub dropped_other: u64,
    pub dropped_neighbour: u64,
    pub dropped_backplane: u64,
    pub steered: u64,
    pub bounced: u64,
    pub taken: u64,
    pub new_steered: u64,
    pub drained: u64,
    pub drained_at: Nanos,
    pub no_path: u64,
}

impl GateCounters {
    fn of(group: &GateGroup) -> Self {
        Self {
            dropped_ingress: group.dropped_ingress.load(),
            dropped_egress: group.dropped_egress.load(),
            dropped_other: group.dropped_other.load(),
            dropped_neighbour: group.dropped_neighbour.load(),
            dropped_backplane: group.dropped_backplane.load(),
            steered: group.steered.load(),
            bounced: group.bounced.load(),
            taken: group.taken.load(),
            new_steered: group.new_steered.load(),
            drained: group.drained.load(),
            drained_at: group.drained_at.load(),
            no_path: group.no_path.load(),
        }
    }
}

fn encode(epoch: Epoch, role: GateRole) -> u64 {
    match role {
        GateRole::Closed => gate_word(epoch, ROLE_CLOSED, 0),
        GateRole::Owner { steer } => gate_word(epoch, ROLE_OWNER, steer.map_or(0, |peer| peer.0)),
        GateRole::Drain { to } => gate_word(epoch, ROLE_DRAIN, to.0),
        GateRole::Receive { from } => gate_word(epoch, ROLE_RECEIVE, from.0),
    }
}

/// An unknown role is treated as closed.
fn decode_role(word: u64) -> GateRole {
    let peer = VoterId(gate_peer(word));
    match gate_role(word) {
        ROLE_OWNER => GateRole::Owner { steer: (peer.0 != 0).then_some(peer) },
        ROLE_DRAIN => GateRole::Drain { to: peer },
        ROLE_RECEIVE => GateRole::Receive { from: peer },
        _ => GateRole::Closed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tables;

    const ROLES: [GateRole; 5] = [
        GateRole::Closed,
        GateRole::Owner { steer: None },
        GateRole::Owner { steer: Some(VoterId(8)) },
        GateRole::Drain { to: VoterId(3) },
        GateRole::Receive { from: VoterId(1) },
    ];

    #[test]
    fn roles_round_trip_and_closing_keeps_the_epoch() {
        let tables = Tables::in_memory().expect("memory");
        for (epoch, role) in (1..).zip(ROLES) {
            assert!(tables.gates().set(7, epoch, role));
            assert_eq!(tables.gates().state(7), (epoch, role));
        }
        tables.gates().close_all();
        assert_eq!(tables.gates().state(7), (5, GateRole::Closed));
        assert_eq!(tables.gates().state(6), (0, GateRole::Closed));
        assert!(!tables.gates().set(100_000, 1, GateRole::Closed));
        assert_eq!(tables.gates().state(100_000), (0, GateRole::Closed));
    }

    #[test]
    fn flow_records_survive_a_restart_but_not_a_new_tenure() {
        let tables = Tables::in_memory().expect("memory");
        let since = || tables.gates().row(0).expect("slot 0").since.load();
        let owner = GateRole::Owner { steer: None };
        tables.gates().set(0, 4, owner);
        let first = since();
        assert!(first != 0);
        // Role changes and an agent restart continue the same tenure.
        tables.gates().set(0, 5, GateRole::Drain { to: VoterId(2) });
        tables.gates().set(0, 4, owner);
        tables.gates().close_all();
        tables.gates().set(0, 4, owner);
        assert_eq!(since(), first);
        // Releasing the group and acquiring it again starts a new tenure.
        tables.gates().set(0, 4, GateRole::Closed);
        tables.gates().set(0, 6, owner);
        let second = since();
        assert!(second > first);
        tables.gates().set(0, 6, GateRole::Closed);
        tables.gates().set(0, 6, GateRole::Receive { from: VoterId(2) });
        assert!(since() > second);
    }
}
