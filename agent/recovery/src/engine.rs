//! Decides which connections are tracked, replicated and reset, from the state of the gates.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
    net::IpAddr,
};

use baton_types::{
    gate::GateRole,
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
};

use self::group::GroupState;
use crate::{
    Agent, Group, GroupStatus, Settings, Status,
    connection::{Change, Connection},
    replicas::Replicas,
    replication::{
        message::{self, Kind},
        receiver::Receiver,
        sender::Sender,
    },
    resetter::Resetter,
    segment::Segment,
    sweep::{Hop, Network},
    tracker::{Source, Tracker},
};

mod group;

/// The minimum time between two batches of changes. A change after a pause is sent immediately.
const BATCH_INTERVAL: Nanos = 10 * MILLISECOND;
/// How often an owner without a lease checks whether it has regained it.
const LEASE_CHECK_INTERVAL: Nanos = 20 * MILLISECOND;

#[derive(Debug)]
pub struct Engine<A> {
    agent: A,
    me: VoterId,
    groups: Vec<GroupState>,
    /// The index in `groups` of each VIP's group.
    group_of: BTreeMap<IpAddr, usize>,
    tracker: Tracker,
    senders: BTreeMap<VoterId, (Incarnation, Sender)>,
    /// The first session number of the newest sender.
    last_session: u64,
    /// The peers that have opened a session since the last batch.
    need_listings: BTreeSet<VoterId>,
    receivers: BTreeMap<VoterId, Receiver>,
    replicas: Replicas,
    replica_overflows: u64,
    resetter: Resetter,
    /// The earliest time of the next batch, or `None` after a pause.
    batch_at: Option<Nanos>,
    has_scanned: bool,
    /// The groups that need an interface that is down.
    offline: BTreeSet<GroupId>,
}

impl<A: Agent> Engine<A> {
    pub fn new(settings: Settings, agent: A) -> Self {
        Self {
            agent,
            me: settings.me,
            groups: Vec::new(),
            group_of: BTreeMap::new(),
            tracker: Tracker::new(settings.connections_max),
            senders: BTreeMap::new(),
            last_session: settings.incarnation << 44,
            need_listings: BTreeSet::new(),
            receivers: BTreeMap::new(),
            replicas: Replicas::new(settings.connections_max),
            replica_overflows: 0,
            resetter: Resetter::default(),
            batch_at: None,
            has_scanned: false,
            offline: BTreeSet::new(),
        }
    }

    /// Sets the groups. Tracking starts again with a scan, and all streams with a listing.
    pub fn set_groups(&mut self, groups: Vec<Group>) {
        if self.groups.iter().map(|group| &group.config).eq(&groups) {
            return;
        }
        let old = std::mem::take(&mut self.groups);
        let vips = groups.iter().enumerate().flat_map(|(index, group)| group.vips.iter().map(move |vip| (*vip, index)));
        let old_vips = std::mem::replace(&mut self.group_of, vips.collect());
        for vip in old_vips.into_keys() {
            self.tracker.stop(vip);
            if !self.group_of.contains_key(&vip) {
                self.replicas.take_earlier(vip, Epoch::MAX, |_| false);
            }
        }
        for removed in old.iter().filter(|old| groups.iter().all(|group| group.id != old.config.id)) {
            self.resetter.abort(&removed.config.id).into_iter().for_each(|report| self.agent.report(report));
        }
        for config in groups {
            let before = old.iter().find(|group| group.config.id == config.id);
            let (epoch, announced) = before.map_or((0, None), |group| (group.epoch, group.announced));
            self.groups.push(GroupState {
                config,
                epoch,
                role: GateRole::Closed,
                announced,
                recovered: false,
                queued: None,
                unnotified: BTreeMap::new(),
            });
        }
        self.senders.values_mut().for_each(|(_, sender)| sender.restart());
        self.has_scanned = false;
    }

    /// Sets the peers to replicate to. A peer in a new incarnation has lost its replicas.
    pub fn set_peers(&mut self, peers: &BTreeMap<VoterId, Incarnation>) {
        self.senders.retain(|peer, (incarnation, _)| peers.get(peer) == Some(incarnation));
        for (peer, incarnation) in peers.iter().filter(|(peer, _)| **peer != self.me) {
            self.senders.entry(*peer).or_insert_with(|| {
                self.last_session = self.last_session.wrapping_add(1 << 24);
                (*incarnation, Sender::new(self.last_session))
            });
        }
    }

    pub fn set_offline(&mut self, groups: BTreeSet<GroupId>) {
        self.offline = groups;
    }

    pub fn set_announced(&mut self, id: &GroupId, epoch: Epoch) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.config.id == *id) {
            group.announced = Some(epoch);
        }
    }

    /// Handles a message from a peer. An invalid message counts as lost.
    pub fn receive_message(&mut self, now: Nanos, peer: VoterId, bytes: &[u8]) {
        let Some((header, sections)) = message::decode(bytes) else { return };
        if matches!(header.kind, Kind::Ack | Kind::AckWithCopies | Kind::Restart) {
            if self.senders.get_mut(&peer).is_some_and(|(_, sender)| sender.receive(now, header)) {
                self.need_listings.insert(peer);
            }
            return;
        }
        self.receive_copies();
        let (is_in_sequence, reply) = self.receivers.entry(peer).or_default().receive(header, bytes.len());
        // A VIP that this node does not have yet is kept too, because it may get it by a reload.
        if is_in_sequence {
            for section in &sections {
                self.replica_overflows += self.replicas.apply(peer, section);
            }
        }
        if let Some(reply) = reply {
            self.agent.send(peer, &reply.encode());
        }
    }

    fn receive_copies(&mut self) {
        for (peer, bytes) in self.agent.take_early() {
            if let Some((header, sections)) = message::decode(&bytes)
                && self.receivers.get_mut(&peer).is_some_and(|receiver| receiver.receive_copy(header))
            {
                // The stream will count what does not fit.
                sections.iter().for_each(|section| _ = self.replicas.apply(peer, section));
            }
        }
    }

    pub fn receive_segment(&mut self, now: Nanos, segment: Segment, hop: Hop) {
        self.resetter.receive(now, segment, hop);
    }

    /// Returns whether a change from the [`Source`] needs a step before the next deadline.
    pub fn awaits_changes(&self) -> bool {
        self.batch_at.is_none()
    }

    pub const fn agent(&self) -> &A {
        &self.agent
    }

    /// Returns a VIP's group, this node's role at the last step, and whether it had announced the VIP as its owner.
    pub fn state_of(&self, vip: IpAddr) -> Option<(&Group, GateRole, bool)> {
        let group = &self.groups[*self.group_of.get(&vip)?];
        Some((&group.config, group.role, group.is_serving()))
    }

    pub fn is_gate_closed(&self, slot: u32) -> bool {
        self.agent.gate(slot).1 == GateRole::Closed
    }

    pub fn is_tracking(&self) -> bool {
        !self.tracker.is_idle()
    }

    pub fn is_resetting(&self) -> bool {
        !self.resetter.is_idle()
    }

    pub fn is_in_first_round(&self) -> bool {
        self.resetter.is_in_first_round()
    }

    /// Does the work that is due, and returns the time of the next step.
    pub fn step(&mut self, now: Nanos, source: &mut impl Source, network: &mut impl Network) -> Option<Nanos> {
        let has_changes = self.track(now, source);
        if self.groups.iter().any(|group| group.role != GateRole::Closed && !group.recovered) {
            self.receive_copies();
        }
        let reset_at = self.reset(now, network);
        self.scan_if_due(now, source);
        let is_batch_due = match self.batch_at {
            Some(at) => at <= now,
            None => true,
        };
        if is_batch_due || !self.need_listings.is_empty() {
            let is_busy = self.queue_batches(now) || has_changes;
            self.queue_listings();
            self.batch_at = if is_busy { Some(now + BATCH_INTERVAL) } else { None };
        }
        for (peer, (_, sender)) in &mut self.senders {
            while let Some(message) = sender.next_message(now) {
                self.agent.send(*peer, &message);
            }
        }
        let probes = self.senders.values().map(|(_, sender)| sender.next_deadline());
        probes.chain([reset_at, self.next_scan(), self.batch_at]).flatten().min()
    }

    /// Returns when to scan. No scan may delay the first round of resets, for which clients wait.
    fn next_scan(&self) -> Option<Nanos> {
        if self.resetter.is_in_first_round() { None } else { self.tracker.next_scan() }
    }

    fn scan_if_due(&mut self, now: Nanos, source: &mut impl Source) {
        // A reloaded agent scans before its first listing, which would otherwise empty the replicas.
        if let Some(at) = self.next_scan()
            && (at <= now || !self.has_scanned)
        {
            let slot = |vip| self.group_of.get(&vip).map(|index| self.groups[*index].config.slot);
            let is_open = |vip| slot(vip).is_some_and(|slot| self.agent.gate(slot).1 != GateRole::Closed);
            self.tracker.scan(now, source, is_open);
        }
        self.has_scanned = true;
    }

    /// Returns the status, without the polling reason.
    pub fn status(&self) -> Status {
        let of_group = |group: &Group| GroupStatus {
            tracked: group.vips.iter().filter_map(|vip| self.tracker.get(*vip)).map(|local| local.table().len()).sum(),
            replicated: group.vips.iter().map(|vip| self.replicas.count(*vip)).sum(),
        };
        Status {
            polling_reason: None,
            groups: self.groups.iter().map(|group| (group.config.id.clone(), of_group(&group.config))).collect(),
            overflows: self.tracker.overflows() + self.replica_overflows,
        }
    }

    /// Applies the changes to connections and gates. Returns whether a connection has changed.
    ///
    /// A node resets its connections after it has closed a gate, but those RSTs are lost if its link
    /// has failed. The peers must therefore not learn that these connections were closed. The gates
    /// are read after the changes, so that every such change is seen together with the closed gate.
    fn track(&mut self, now: Nanos, source: &mut impl Source) -> bool {
        let mut changes = Vec::new();
        if !source.read(&mut changes) {
            self.tracker.request_scan(now);
        }
        let closed = self.observe_gates(now);
        self.apply_changes(now, &changes);
        for index in closed {
            self.stop_tracking(index);
        }
        !changes.is_empty()
    }

    /// Reads the gates, and returns the indexes of the groups whose gate has just closed.
    fn observe_gates(&mut self, now: Nanos) -> Vec<usize> {
        let mut closed = Vec::new();
        for (index, group) in self.groups.iter_mut().enumerate() {
            let (epoch, role) = self.agent.gate(group.config.slot);
            if (epoch != group.epoch || discriminant(&role) != discriminant(&group.role))
                && let Some(report) = self.resetter.abort(&group.config.id)
            {
                self.agent.report(report);
            }
            let before = std::mem::replace(&mut group.role, role);
            match (before, role) {
                (GateRole::Closed, GateRole::Closed) => continue,
                (_, GateRole::Closed) => {
                    closed.push(index);
                    continue;
                }
                (GateRole::Closed, _) => group.config.vips.iter().for_each(|vip| self.tracker.start(now, *vip)),
                _ => {}
            }
            group.epoch = epoch;
            if before == role {
                continue;
            }
            for vip in &group.config.vips {
                if let Some(local) = self.tracker.get_mut(*vip) {
                    local.is_partial = group.is_draining() && (local.is_partial || before == GateRole::Closed);
                }
            }
        }
        closed
    }

    /// Updates the tables. A connection that ends while its client cannot be told stays in them.
    fn apply_changes(&mut self, now: Nanos, changes: &[(Connection, Change)]) {
        let holds_lease = self.agent.holds_lease();
        for &(connection, change) in changes {
            let Some(group) = self.group_of.get(&connection.vip).map(|index| &mut self.groups[*index]) else {
                continue;
            };
            let is_cut_off = group.role == GateRole::Closed || !holds_lease || self.offline.contains(&group.config.id);
            if change == Change::Closed && is_cut_off {
                if let Some(local) = self.tracker.get(connection.vip)
                    && let Some(endpoint) = local.table().endpoint(&connection.key)
                {
                    group.unnotified.entry(connection.vip).or_default().insert(connection.key, endpoint, true);
                }
                continue;
            }
            // The client may have reused its port.
            if let Some(table) = group.unnotified.get_mut(&connection.vip) {
                table.remove(&connection.key);
            }
            self.tracker.apply(now, connection, change);
        }
    }

    /// Sends a group's last changes, and keeps its tables in case this node is the next owner.
    fn stop_tracking(&mut self, index: usize) {
        self.groups[index].recovered = false;
        self.groups[index].unnotified.clear();
        self.queue_batch(index, None);
        let group = &self.groups[index];
        for vip in &group.config.vips {
            self.replicas.keep_own(self.me, *vip, group.epoch, self.tracker.stop(*vip).unwrap_or_default());
        }
    }

    /// Resets the connections of earlier epochs, and those of this node whose clients do not know that
    /// they have ended. Returns when to continue.
    ///
    /// Connections of a draining node are alive. So are those of a later epoch, which a node sees if
    /// it has lost a group and has yet to learn that.
    fn reset(&mut self, now: Nanos, network: &mut impl Network) -> Option<Nanos> {
        if !self.agent.holds_lease() {
            // The gate would block every reset.
            for group in &mut self.groups {
                group.recovered = false;
            }
            let awaits_lease = self.groups.iter().any(|group| group.reaches_clients(&self.offline));
            return if awaits_lease { Some(now + LEASE_CHECK_INTERVAL) } else { None };
        }
        for group in &mut self.groups {
            if !group.reaches_clients(&self.offline) {
                continue;
            }
            let id = &group.config.id;
            let draining = group.tenure().draining;
            for vip in &group.config.vips {
                // The owner resets the lost connections of all nodes, and a draining node only its own.
                let tables = if group.is_serving() {
                    self.replicas.take_earlier(*vip, group.epoch, |node| Some(node) == draining)
                } else {
                    self.replicas.take_earlier(*vip, Epoch::MAX, |node| node != self.me)
                };
                for (source, table) in tables {
                    self.resetter.add(now, (id, group.epoch), *vip, table, source == self.me);
                }
            }
            for (vip, table) in std::mem::take(&mut group.unnotified) {
                table
                    .oldest_first()
                    .for_each(|(key, _)| self.tracker.apply(now, Connection { vip, key }, Change::Closed));
                self.resetter.add(now, (id, group.epoch), vip, table, true);
            }
        }
        for report in self.resetter.run(now, network, &self.tracker) {
            self.agent.report(report);
        }
        for group in &mut self.groups {
            group.recovered = group.is_serving() && !self.resetter.is_sweeping(&group.config.id);
        }
        self.resetter.next_deadline(now)
    }

    /// Queues the changes of all open groups, and returns whether there were any. A bulk move causes a step for each
    /// group, so this must not visit every VIP.
    fn queue_batches(&mut self, now: Nanos) -> bool {
        let changed = self.tracker.take_changed();
        let changed: BTreeSet<usize> = changed.iter().filter_map(|vip| self.group_of.get(vip).copied()).collect();
        let mut has_queued = false;
        for index in 0..self.groups.len() {
            let group = &mut self.groups[index];
            if group.role == GateRole::Closed {
                continue;
            }
            let tenure = Some(group.tenure());
            let is_same_tenure = std::mem::replace(&mut group.queued, tenure) == tenure;
            if !is_same_tenure || changed.contains(&index) {
                has_queued |= self.queue_batch(index, is_same_tenure.then_some(now));
            }
        }
        has_queued
    }

    /// Queues the changes of a group for its other nodes, and returns whether there were any. With
    /// `copy_at`, they may go ahead as an early copy.
    fn queue_batch(&mut self, index: usize, copy_at: Option<Nanos>) -> bool {
        let group = &self.groups[index];
        let batch = |vip: &IpAddr| Some(self.tracker.get_mut(*vip)?.take_batch(group.tenure()));
        let sections: Vec<_> = group.config.vips.iter().filter_map(batch).flatten().collect();
        if sections.is_empty() {
            return false;
        }
        for (peer, (_, sender)) in self.senders.iter_mut().filter(|(peer, _)| group.config.nodes.contains(peer)) {
            let mut send_copy = || sender.early_copy(&sections).is_some_and(|copy| self.agent.send_early(*peer, &copy));
            let copied_at = copy_at.filter(|_| send_copy());
            sender.push_changes(&sections, copied_at);
        }
        true
    }

    fn queue_listings(&mut self) {
        for peer in std::mem::take(&mut self.need_listings) {
            let Some((_, sender)) = self.senders.get_mut(&peer).filter(|(_, sender)| sender.is_open()) else {
                continue;
            };
            let groups = self.groups.iter().filter(|group| group.config.nodes.contains(&peer));
            for local in groups.flat_map(|group| &group.config.vips).filter_map(|vip| self.tracker.get(*vip)) {
                sender.push_listing(local.listing());
            }
        }
    }
}
