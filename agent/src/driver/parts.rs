//! What the driver consists of beside the core: each part has one job, and the driver's own files work on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::mpsc::{Sender, UnboundedSender};

use super::{
    AttributeWrites, Checks, ConfigDrift, LeaseLog, LogThrottle, Pair, PendingResourceOrders, Questions, Reachability,
    RunQueries, Starts, Stopping, WithheldVips,
};
use crate::{
    drains::Drains, event_exchange::EventMessage, first_packet::Started, isolator::Isolator, link_quality::LinkQuality,
    move_history::MoveHistory, network::NetworkState, peer_message::HandoverInbox, slots::GateSlots,
    steering::Steering,
};
use baton_backplane::{channel::Channel, heartbeat::HeartbeatState};
use baton_cluster::ids::{Epoch, GroupId, Index, VoterId};
use baton_keeper::{HelperConnection, HelperProcess};
use baton_kernel::{Interface, Kernel};
use baton_quorum::Quorum;
use baton_resources::fencing::watchdog::Watchdog;
use baton_telemetry::run::GroupRun;

/// What decides which packets pass on this node.
pub struct Gate {
    /// The maps and programs in the kernel.
    pub kernel: Arc<Kernel>,
    /// The groups' rows in them.
    pub slots: GateSlots,
    /// The front devices, as the network reports them.
    pub network: NetworkState,
    /// The same, as they were at the start.
    pub fronts: Vec<Interface>,
    /// The VIPs that have come from other groups.
    pub withheld_vips: WithheldVips,
    /// Keeps the programs attached to every interface.
    pub watch: crate::gate_watch::GateWatch,
    /// Takes guests and containers off the network.
    pub isolator: Isolator,
}

/// The way to the other voters.
pub struct Backplane {
    /// What the heartbeats say, and are to say.
    pub pulse: Arc<HeartbeatState>,
    /// For messages.
    pub channel: Arc<Channel>,
    /// On which links the heartbeats of each voter arrive, as the channel was last told.
    pub links: BTreeMap<(VoterId, usize), bool>,
    /// How well the links carry heartbeats.
    pub quality: LinkQuality,
    /// Steers packets to other nodes.
    pub steering: Steering,
    /// The peers to which that works, as bits.
    pub steers: u16,
}

/// The replicated log.
pub struct Raft {
    /// raft itself.
    pub quorum: Arc<Quorum>,
    /// Whether a change of its own members is under way.
    pub changing_members: bool,
    /// Entries that their compare-and-set refused.
    pub entries_refused: u64,
    /// What is known of other starts of this voter.
    pub starts_known: Starts,
    /// In a cluster of two machines: the other one.
    pub pair: Option<Pair>,
    /// What switches nodes off, for a pair that begins while the agent runs.
    pub power: baton_resources::fencing::device::PowerControl,
}

/// How this agent took over from the one before it, and how it ends.
#[derive(Default)]
pub struct Lifecycle {
    /// The keeper that beats for this machine until the own barrier is reflected by the gates.
    pub restart_helper: Option<HelperConnection>,
    /// The keeper that takes over when this agent restarts.
    pub leaving: Option<HelperProcess>,
    /// Whether a restart has begun.
    pub restarting: bool,
    /// An orderly stop under way.
    pub(super) stopping: Option<Stopping>,
    /// Why the agent cannot go on, once it cannot.
    pub broken: Option<String>,
}

impl Lifecycle {
    /// That of a start: with the keeper of the agent before, if its gates are kept.
    pub fn begin(restart_helper: Option<HelperConnection>) -> Self {
        Self { restart_helper, ..Self::default() }
    }
}

/// Groups that change their owner as planned, and the connections that they leave behind.
pub struct OwnerChanges {
    /// What `baton status` shows of planned moves.
    pub shown: MoveHistory,
    /// The planned move that each group changed its owner by, with the index of the entry that did it.
    pub diverted: BTreeMap<GroupId, (Index, Index)>,
    /// Serves what stays here of groups that went to other nodes.
    pub drains: Drains,
    /// Up to which epoch the connections of groups that other nodes have were reset here.
    pub cleared: BTreeMap<GroupId, Epoch>,
    /// The epoch that an old owner gave up when it told last which flows of a group it goes on serving.
    pub flows_received: BTreeMap<GroupId, Epoch>,
    /// What other agents tell the resources here.
    pub handovers: Arc<HandoverInbox>,
}

/// Who waits for an answer.
#[derive(Default)]
pub struct Waiting {
    /// What was asked of the nodes of a group, and is not answered yet.
    pub resource_orders: PendingResourceOrders,
    /// Who waits to hear how a group runs elsewhere.
    pub run_queries: RunQueries,
    /// Who waits for an answer of the log.
    pub questions: Questions,
    /// What was logged of them.
    pub log_throttle: LogThrottle,
    /// Who waits until the log has what an OCF agent wants remembered.
    pub attribute_writes: AttributeWrites,
}

/// What was observed, for people and for checks.
pub struct Observed {
    /// How the groups run here, as the executor last reported.
    pub runs: BTreeMap<GroupId, GroupRun>,
    /// Whether clients reach the VIPs that are served here, and who else claims them.
    pub reachability: Reachability,
    /// The node's own addresses in the VIPs' networks.
    pub own_addresses: super::OwnAddresses,
    /// The groups for which this node forwards stateful flows.
    pub routers: Vec<(GroupId, baton_cluster::message::Routing)>,
    /// The health checks that fail on this node, by group and name.
    pub failing_checks: BTreeSet<(GroupId, String)>,
    /// The checks that weigh and do not hold here.
    pub checks: Checks,
    /// Those that come and go here, and how often they have failed of late.
    pub flapping: BTreeMap<(GroupId, String), usize>,
    /// What resets this machine, unless it may go on with the storage that it uses.
    pub watchdog: Watchdog,
    /// How the others' configurations differ, and what was refused on the backplane.
    pub config_drift: ConfigDrift,
    /// What was said about the lease.
    pub lease_log: LeaseLog,
    /// Whether the groups are served, for the event history.
    pub service: super::ServiceWatch,
    /// Relays the peers' messages about event histories to the main thread.
    pub event_inbox: Sender<(VoterId, EventMessage)>,
    /// Where starts are told whose first packet is to be timed.
    pub starts: UnboundedSender<Started>,
}
