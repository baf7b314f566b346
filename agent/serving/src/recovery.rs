//! Connects [`baton_recovery`], which resets a failed owner's TCP connections, to the rest of the agent.

mod early_copies;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use tokio::sync::mpsc;

use self::early_copies::EarlyCopies;
use crate::{
    components::{Action, Component, Context, Event},
    configuration::active::ActiveConfig,
    node::{NodeHandle, Parts},
};
use baton_backplane::channel::Channel;
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, Incarnation, VoterId},
    protocol::Protocol,
};
use baton_config::duration::brief;
use baton_host::clock;
use baton_kernel::Tables;
use baton_recovery::{Agent, CONNECTIONS_MAX, Group, Recovery, Report, Settings};
use baton_telemetry::{
    metrics::{ConnectionMetrics, GroupConnections, ResetTotals},
    notice::{Notice, NoticeKind},
};

/// The number of messages that may wait for the core thread. Further ones are dropped, which makes
/// their stream start again.
const OUTBOX_MAX: usize = 1_024;

/// The messages of the recovery thread. That thread does not use the channel itself, because it has
/// normal priority and could be preempted while it holds a lock that the core thread needs.
pub struct Outbox(mpsc::Receiver<(VoterId, Vec<u8>)>);

impl Outbox {
    /// Sends the messages, without waking the event loop.
    pub async fn relay(mut self, channel: Arc<Channel>) {
        while let Some((peer, message)) = self.0.recv().await {
            // The stream detects a lost message.
            drop(channel.send_bulk(peer, &message));
        }
    }
}

struct AgentAccess {
    tables: Arc<Tables>,
    outbox: mpsc::Sender<(VoterId, Vec<u8>)>,
    copies: EarlyCopies,
    node: NodeHandle,
}

impl Agent for AgentAccess {
    fn gate(&self, slot: u32) -> (Epoch, GateRole) {
        self.tables.gates().state(slot)
    }

    fn holds_lease(&self) -> bool {
        self.tables.lease_end() > clock::now()
    }

    fn send(&self, peer: VoterId, message: &[u8]) {
        drop(self.outbox.try_send((peer, message.to_vec())));
    }

    fn send_early(&mut self, peer: VoterId, message: &[u8]) -> bool {
        let is_understood = self.node.latest().is_some_and(|it| it.supports(peer, Protocol::EARLY_COPIES));
        is_understood && self.copies.send(peer, message)
    }

    fn take_early(&mut self) -> Vec<(VoterId, Vec<u8>)> {
        self.copies.receive()
    }

    fn report(&self, report: Report) {
        self.node.emit(Event::ConnectionsReset(report));
    }
}

/// Starts the recovery thread.
pub fn start(parts: &Parts) -> io::Result<(Recovery, Outbox)> {
    let ((outbox, messages), active) = (mpsc::channel(OUTBOX_MAX), parts.store.active());
    let settings = Settings {
        me: active.config.this.id,
        incarnation: parts.incarnation,
        connections_max: CONNECTIONS_MAX,
        realtime: active.config.this.realtime,
    };
    let agent = AgentAccess {
        tables: parts.kernel.tables(),
        outbox,
        copies: EarlyCopies::new(parts)?,
        node: parts.node.clone(),
    };
    let recovery = Recovery::start(settings, agent, parts.kernel.take_late_syns().map(|syns| syns.0))?;
    recovery.set_groups(tracked_groups(&active));
    Ok((recovery, Outbox(messages)))
}

/// A withheld VIP is left out, because another node may be serving it in another group.
fn tracked_groups(active: &ActiveConfig) -> Vec<Group> {
    let tracked = |group: &baton_config::Group| {
        let vips: Vec<_> = group.vips.iter().map(|vip| vip.address).filter(|vip| !active.withheld.has(vip)).collect();
        let is_tracked = group.reset_connections && group.nodes.contains(&active.config.this.id) && !vips.is_empty();
        if !is_tracked {
            return None;
        }
        let slot = active.slots.of(&group.id)?;
        let can_relay = group.is_on_one_segment() && group.virtual_mac.is_none();
        let served = group.vips.iter().filter(|vip| !active.withheld.has(&vip.address));
        let interfaces =
            served.filter_map(|vip| Some((vip.address, vip.interface.get(&active.config.this.id)?.clone())));
        let interfaces = interfaces.collect();
        Some(Group { id: group.id.clone(), slot, vips, interfaces, can_relay, nodes: group.nodes.to_vec() })
    };
    active.config.shared.groups.values().filter_map(tracked).collect()
}

/// Passes the configuration and the peers to the recovery thread, and records its results.
#[derive(Clone)]
pub struct ConnectionRecovery {
    recovery: Recovery,
    /// The configuration from which `nodes` was derived.
    active: Option<Arc<ActiveConfig>>,
    /// The nodes that share a tracked group with this one, as [`VoterId::bit`]s.
    nodes: u16,
    peers: BTreeMap<VoterId, Incarnation>,
    offline: BTreeSet<GroupId>,
    totals: BTreeMap<GroupId, ResetTotals>,
    /// A trial tracks nothing, but shows what would follow the cutover.
    polling_reason_of_trial: Option<String>,
}

impl ConnectionRecovery {
    pub fn new(recovery: Recovery) -> Self {
        Self {
            recovery,
            active: None,
            nodes: 0,
            peers: BTreeMap::new(),
            offline: BTreeSet::new(),
            totals: BTreeMap::new(),
            polling_reason_of_trial: None,
        }
    }

    pub fn metrics(&self) -> ConnectionMetrics {
        let status = self.recovery.status();
        let groups = status.groups.iter().map(|(id, group)| GroupConnections {
            name: id.to_string(),
            tracked: group.tracked,
            replicated: group.replicated,
            resets: self.totals.get(id).copied().unwrap_or_default(),
        });
        ConnectionMetrics {
            polled: status.polling_reason.is_some(),
            overflows: status.overflows,
            groups: groups.collect(),
        }
    }

    /// Returns the notes for the status.
    pub fn advisories(&self) -> impl Iterator<Item = String> {
        let status = self.recovery.status();
        let polling = status.polling_reason.or_else(|| self.polling_reason_of_trial.clone()).map(|reason| {
            format!("connections are tracked by polling, so the newest ones may hang after a failover: {reason}")
        });
        let overflow = (status.overflows > 0).then(|| {
            format!(
                "the limit of {CONNECTIONS_MAX} tracked connections was reached; further ones may hang after a failover"
            )
        });
        polling.into_iter().chain(overflow)
    }
}

impl Component for ConnectionRecovery {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::ConnectionsReset(report) = event else { return };
        let totals = self.totals.entry(report.group.clone()).or_default();
        totals.reset += report.outcome.reset;
        totals.alive += report.outcome.alive;
        totals.unanswered += report.outcome.unanswered;
        totals.last_duration = Some(report.duration);
        context.act(Action::Notice(Notice::for_group(NoticeKind::ConnectionsReset, &report.group, describe(report))));
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        if self.active.replace(Arc::clone(&snapshot.active)).is_none_or(|old| !Arc::ptr_eq(&old, &snapshot.active)) {
            let groups = tracked_groups(&snapshot.active);
            self.nodes = groups.iter().flat_map(|group| &group.nodes).fold(0, |nodes, node| nodes | node.bit());
            self.recovery.set_groups(groups);
            self.polling_reason_of_trial = polling_reason_of_trial(snapshot.config());
        }
        let is_offline = |id: &&GroupId| snapshot.view.has_interface_down(id);
        let offline = snapshot.config().shared.groups.keys().filter(is_offline).cloned().collect();
        if offline != self.offline {
            self.offline = offline;
            self.recovery.set_offline(self.offline.clone());
        }
        let can_receive = |peer: &VoterId| {
            self.nodes & peer.bit() != 0
                && snapshot.receives_heartbeats(*peer)
                && snapshot.supports(*peer, Protocol::CONNECTIONS)
        };
        let incarnation = |peer| Some((peer, snapshot.core.report_of(peer)?.incarnation));
        let peers: BTreeMap<_, _> = snapshot.peers().filter(can_receive).filter_map(incarnation).collect();
        // A forwarding path shows that both nodes have BPF.
        let lacks_late_syns =
            |peer: &VoterId| snapshot.view.steers & peer.bit() == 0 || !snapshot.supports(*peer, Protocol::LATE_SYNS);
        if !peers.is_empty() {
            self.recovery.set_needs_relay(peers.keys().any(lacks_late_syns));
        }
        if peers != self.peers {
            self.peers = peers;
            self.recovery.set_peers(self.peers.clone());
        }
    }
}

fn polling_reason_of_trial(config: &baton_config::Config) -> Option<String> {
    let mut groups = config.as_written().groups.values();
    let would_track =
        groups.any(|it| it.reset_connections && it.nodes.contains(&config.this.id) && !it.vips.is_empty());
    if config.is_trial() && would_track { baton_recovery::find_polling_reason() } else { None }
}

fn describe(report: &Report) -> String {
    let count = |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (outcome, nanos) = (report.outcome, u64::try_from(report.duration.as_nanos()).unwrap_or(u64::MAX));
    let parts = [
        (outcome.reset, format!("reset {} in {}", count(outcome.reset, "connection"), brief(nanos))),
        (outcome.alive, format!("kept {}", count(outcome.alive, "working connection"))),
        (outcome.unanswered, format!("{} did not respond", count(outcome.unanswered, "client"))),
    ];
    parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect::<Vec<_>>().join("; ")
}
