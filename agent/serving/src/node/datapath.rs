//! The event loop's datapath: the BPF maps, the heartbeat thread and the state of the links.

use std::{
    cell::RefCell,
    rc::Rc,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, Release},
    },
};

use tracing::{debug, info};

use super::{DatapathState, Parts};
use crate::{
    configuration::active::{ActiveConfig, ConfigStore},
    network::{
        gate_watch::{GateWatch, Verdict},
        link_quality::LinkQuality,
        monitor::{Links, NetworkMonitor},
    },
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::{
    adaptation::{Delay, DelayKind, Delays, SCHEDULING_DELAY},
    command::{Electorate, GateRole},
    core::Core,
    ids::{Epoch, GroupId, Incarnation, Index, MILLISECOND, Nanos, VoterId},
    pair::Declaration,
    schedule::{reported_lease_end, rest_time},
    timing::Timing,
    view::{PeerView, RaftView, View},
};
use baton_config::duration;
use baton_host::{causes::causes, clock};
use baton_kernel::{Kernel, Tables};
use baton_node::io::Datapath;
use baton_recovery::Recovery;
use baton_restart_helper::HelperConnection;

pub struct KernelDatapath {
    store: ConfigStore,
    kernel: Arc<Kernel>,
    tables: Arc<Tables>,
    heartbeats: Arc<HeartbeatState>,
    links: Rc<RefCell<Links>>,
    gate_watch: Arc<GateWatch>,
    recovery: Recovery,
    quality: LinkQuality,
    /// The peers to which packets can be steered, as [`VoterId::bit`]s.
    steers: u16,
    peers: Vec<VoterId>,
    timing: Timing,
    incarnation: Incarnation,
    started: Nanos,
    was_reloaded: bool,
    /// The previous agent's restart helper, until the adoption ends.
    restart_helper: Option<HelperConnection>,
    /// What the core has last put into the heartbeats.
    advertised: Option<(RaftView, Option<Declaration>, u16, Nanos)>,
}

impl KernelDatapath {
    pub fn new(
        parts: &Parts,
        monitor: &NetworkMonitor,
        recovery: Recovery,
        restart_helper: Option<HelperConnection>,
        started: Nanos,
    ) -> Self {
        let config = parts.store.config();
        Self {
            store: parts.store.clone(),
            kernel: Arc::clone(&parts.kernel),
            tables: parts.kernel.tables(),
            heartbeats: Arc::clone(&parts.heartbeats),
            links: monitor.links(),
            gate_watch: monitor.gate_watch(),
            recovery,
            quality: LinkQuality::default(),
            steers: 0,
            peers: config.peers().map(|peer| peer.id).collect(),
            timing: config.shared.timing,
            incarnation: parts.incarnation,
            started,
            was_reloaded: restart_helper.is_some(),
            restart_helper,
            advertised: None,
        }
    }

    /// Closes all gates and stops the restart helper, for an agent that exits.
    pub fn close(&mut self) {
        self.kernel.close_gates();
        if let Some(helper) = self.restart_helper.take() {
            helper.stop();
        }
    }

    /// Reads the datapath's part of a snapshot.
    pub fn state(&self) -> (Arc<ActiveConfig>, DatapathState) {
        let (active, links) = (self.store.active(), self.links.borrow());
        let peers = || self.peers.iter().copied();
        let peer_links = peers().flat_map(|peer| (0..links.backplane.len()).map(move |link| (peer, link)));
        let state = DatapathState {
            now: clock::now(),
            started: self.started,
            was_reloaded: self.was_reloaded,
            digest: self.heartbeats.digest.load(Relaxed),
            enforcement: self.kernel.enforcement(),
            acknowledges_heartbeats: self.kernel.acknowledges_heartbeats(),
            heartbeat_interval: self.heartbeats.interval(self.timing.interval_ns),
            lease_end: reported_lease_end(self.tables.lease_end(), self.heartbeats.rest.load(Relaxed)),
            gate_index: self.tables.gate_index(),
            gates: active
                .slots
                .iter()
                .map(|(group, slot)| (group.clone(), self.tables.gates().state(slot).1))
                .collect(),
            peers: peers().map(|peer| (peer, self.tables.peer_view(peer))).collect(),
            lease_missed: self.heartbeats.lease_missed(),
            stall_ended: self.heartbeats.stall_ended(self.timing.lease_ns.max(self.tables.control().lease_ns.load())),
            send_errno: self.heartbeats.send_errno.load(Relaxed),
            network: Arc::clone(&links.network),
            backplane: links.backplane.clone(),
            acknowledgments: peer_links
                .clone()
                .filter_map(|key| Some((key, self.tables.peer(key.0).links.get(key.1)?.ack_received.load())))
                .collect(),
            link_faults: peer_links.filter_map(|key| Some((key, self.quality.fault(key.0, key.1)?))).collect(),
            forwarding: links.steering.states.clone(),
        };
        (active, state)
    }

    fn delays(&self, me: VoterId) -> Delays {
        let mut delays = Delays { known: None, measured: self.heartbeats.measurement() };
        if !self.heartbeats.has_priority.load(Relaxed) {
            delays.known = Some(Delay { kind: DelayKind::Scheduling, node: me, length: SCHEDULING_DELAY });
        }
        delays
    }

    /// Only a node that runs alone needs this.
    fn last_delivery(&self, core: &Core, active: &ActiveConfig) -> Nanos {
        let me = core.settings().me;
        if core.state().alone.is_none_or(|alone| alone.node != me) {
            return 0;
        }
        let owned = core.state().groups.iter().filter(|(_, group)| group.owner == Some(me));
        let tenures = owned.filter_map(|(id, group)| Some((active.slots.of(id)?, group.epoch)));
        tenures.map(|(slot, epoch)| self.tables.tenures().deliveries(slot, epoch).client_at).max().unwrap_or(0)
    }

    /// Returns whether most members whose heartbeats arrive have another configuration.
    fn configuration_differs(&self, now: Nanos, hold: Nanos) -> bool {
        let (digest, rows) =
            (self.heartbeats.digest.load(Relaxed), self.peers.iter().map(|peer| self.tables.peer_view(*peer)));
        let reachable = rows.filter(|row| row.last_seen != 0 && now.saturating_sub(row.last_seen) <= hold);
        reachable.fold(1, |agreeing, row| if row.digest == digest { agreeing + 1 } else { agreeing - 1 }) < 0
    }
}

impl Datapath for KernelDatapath {
    fn refresh(&mut self, core: &Core) -> Result<(), String> {
        // This check precedes the core's step, which would write a permission to fence.
        if core.settings().pair.is_some() && self.heartbeats.suspended.load(Relaxed) {
            return Err(
                "this machine was suspended and the other node may have taken over; the agent must restart".into()
            );
        }
        let mut links = self.links.borrow_mut();
        if let Some(name) = links.network.ungated() {
            return Err(format!(
                "interface {name} was re-created without the gate; the agent must restart (systemd does this)"
            ));
        }
        self.quality.update(clock::now(), &self.peers, links.backplane.len(), &self.tables, &self.heartbeats);
        self.steers = links.steering.update(core, &self.tables, &self.heartbeats, &self.quality);
        Ok(())
    }

    fn view(&mut self, core: &Core) -> View {
        // The clocks are read first and in this order, so that a pause can only delay a promise.
        let raw = clock::raw();
        let now = clock::now();
        self.heartbeats.set_hold(core.hold_ns());
        let clock_gain = self.heartbeats.clock_gain(now, raw);
        let (active, links, me) = (self.store.active(), self.links.borrow(), core.settings().me);
        let rest = self.heartbeats.rest.load(Relaxed);
        let is_gate_bypassed = self.gate_watch.verdict() != Verdict::Working;
        View {
            now,
            clock_gain,
            clock_lead: now.wrapping_sub(raw).cast_signed(),
            peers: self.peers.iter().map(|peer| (*peer, peer_view(&self.tables, *peer, me))).collect(),
            lease_end: reported_lease_end(self.tables.lease_end(), rest),
            rest,
            stalls: self.heartbeats.stalls(now, self.heartbeats.interval(self.timing.interval_ns)),
            interfaces_up: links.network.all_interfaces_up(),
            unaffected_groups: links.network.unaffected_groups(&active.config),
            partly_affected: links.network.partly_affected_groups(&active.config),
            steers: if is_gate_bypassed { 0 } else { self.steers },
            is_gate_bypassed,
            configuration_differs: self.configuration_differs(now, core.hold_ns()),
            delays: self.delays(me),
            withholds_disputed_vips: active.vips_confirmed,
            wall_clock: clock::unix_time(),
            last_delivery: self.last_delivery(core, &active),
            ..View::default()
        }
    }

    fn advertise(&mut self, core: &Core, raft: RaftView) {
        let heartbeats = &self.heartbeats;
        heartbeats.leader.store(raft.leader.map_or(0, |leader| u32::from(leader.0)), Relaxed);
        heartbeats.term.store(raft.term, Relaxed);
        heartbeats.set_lease_limit(core.lease_limit());
        heartbeats.may_alternate.store(core.may_alternate_paths(), Relaxed);
        heartbeats.log_index.store(raft.log_index, Relaxed);
        heartbeats.interval_max.store(self.timing.interval_for(core.state().lease_ns), Relaxed);
        // In a heartbeat, a voter's bit is its ID minus one.
        let unreachable = core.unreachable_mask() >> 1;
        heartbeats.unreachable.store(u32::from(unreachable), Relaxed);
        let rest = if core.may_rest() { rest_time(heartbeats.interval(self.timing.interval_ns)) } else { 0 };
        heartbeats.rest.store(rest, Relaxed);
        let news = Some((raft, core.lease_limit().map(|limit| limit.declaration), unreachable, rest));
        if self.advertised != news {
            self.advertised = news;
            heartbeats.rouse();
        }
    }

    fn show_progress(&mut self) {
        self.heartbeats.progress.fetch_add(1, Relaxed);
    }

    fn show_progress_until(&mut self, until: Nanos) {
        self.heartbeats.progress_until.store(until, Relaxed);
    }

    fn set_digest(&mut self, digest: u32) {
        self.heartbeats.digest.store(digest, Relaxed);
    }

    fn wakes_before_expiry(&self) -> bool {
        self.heartbeats.is_steady()
    }

    fn set_floor(&mut self, peer: VoterId, floor: Index) {
        self.tables.set_floor(peer, floor);
    }

    fn set_gate(&mut self, group: &GroupId, epoch: Epoch, role: GateRole) -> Result<(), String> {
        let Some(slot) = self.store.active().slots.of(group) else {
            debug!(%group, "group is in the cluster state but not in the configuration");
            return Ok(());
        };
        if role == GateRole::Closed && matches!(self.tables.gates().state(slot).1, GateRole::Owner { .. }) {
            self.recovery.gate_closing(slot);
        }
        let result = self.kernel.set_gate(slot, epoch, role);
        self.gate_watch.gate_changed(&self.kernel);
        result.map_err(|error| format!("cannot set the gate of group {group}: {}", causes(&error)))
    }

    fn set_electorate(&mut self, electorate: Electorate) {
        let voters = (1..=VoterId::MAX).map(VoterId).filter(|voter| electorate.voters & voter.bit() != 0);
        let names: Vec<String> = voters.map(|voter| voter.name().to_string()).collect();
        let lease = duration::show(electorate.lease_ns);
        match electorate.others_needed() {
            None => info!("this member has no vote and cannot hold a lease"),
            Some(0) => info!(%lease, "this node renews its lease without other members"),
            Some(_) => info!(%lease, members = %names.join(","), "lease requires a majority"),
        }
        self.kernel.set_electorate(electorate);
        self.gate_watch.gate_changed(&self.kernel);
    }

    fn set_gate_index(&mut self, index: Index) {
        self.tables.set_gate_index(index);
        self.heartbeats.rouse();
    }

    fn complete_adoption(&mut self) {
        self.kernel.publish(self.incarnation);
        self.heartbeats.paused.store(false, Release);
        if let Some(helper) = self.restart_helper.take() {
            helper.stop();
        }
        info!(after_ms = (clock::now() - self.started) / MILLISECOND, "reload complete");
    }

    fn abandon_adoption(&mut self, helper_exited: bool) {
        self.kernel.discard_adopted_state(self.incarnation);
        self.heartbeats.paused.store(false, Release);
        if let Some(helper) = self.restart_helper.take()
            && !helper_exited
        {
            helper.stop();
        }
    }

    fn extend_adoption(&mut self) {
        if let Some(helper) = &self.restart_helper {
            helper.extend_timeout();
        }
    }
}

/// Returns the part of a peer's row that the core uses.
pub fn peer_view(tables: &Tables, peer: VoterId, me: VoterId) -> PeerView {
    let row = tables.peer_view(peer);
    PeerView {
        last_acknowledged: row.last_acknowledged,
        floor: row.floor,
        last_seen: row.last_seen,
        rested: row.rested,
        incarnation: row.incarnation,
        holds_lease: row.holds_lease,
        gate_index: row.gate_index,
        log_index: row.log_index,
        progress_changed_at: row.progress_changed_at,
        leader: row.leader,
        term: row.term,
        lease_basis: tables.lease_basis(peer),
        limits_lease: row.limits_lease,
        is_alone: row.is_alone,
        declaration: Declaration::decode(row.declaration),
        // In a heartbeat, a voter's bit is its ID minus one.
        cannot_reach_me: u16::from(row.unreachable) << 1 & me.bit() != 0,
        last_seen_on_link: tables.peer(peer).links.each_ref().map(|link| link.last_seen.load()),
        ..PeerView::default()
    }
}
