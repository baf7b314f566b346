//! Builds snapshots for the tests of components.
//!
//! A [`Fixture`] is node [`A`] with a real configuration and a real core. The test plays the log
//! and the other members, so it needs no privileges, no network and no clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::Path,
    sync::Arc,
};

use baton_cluster::{
    command::{ClusterEvent, Command},
    core::{Core, Settings},
    entry::{Cause, Entry},
    ids::{GroupId, Index, MILLISECOND, Nanos, Role, VoterId},
    message::{Message, Report},
    pair::{ClientProbe, PairCommand, PairSettings},
    protocol::Protocol,
    state::GroupState,
    view::{PeerView, RaftView, View},
};
use baton_config::{ClusterKey, Config};
use baton_netlink::{
    link::{Link, Mac},
    watch,
};
use baton_node::Lifecycle;
use baton_serving::{
    components::{Action, Component, Context, Event},
    configuration::{active::ActiveConfig, vip_history::Withheld},
    network::{slots::GateSlots, state::NetworkState},
    node::{DatapathState, Snapshot, settings},
    peer_message::PeerMessage,
};
use baton_telemetry::run::GroupRun;

pub const SECOND: Nanos = 1_000 * MILLISECOND;
/// The member under test.
pub const A: VoterId = VoterId(1);
/// The other node, which is the leader.
pub const B: VoterId = VoterId(2);
/// The third member.
pub const C: VoterId = VoterId(3);
/// The VIP of the group [`web`].
pub const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10));
/// The MAC address of this node's client-facing interface.
pub const OWN_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

const NODES: &str = r#"
[cluster]
name = "test"
key_file = "/etc/baton/cluster.key"

[[voter]]
id = 1
name = "a"
role = "node"
backplane = ["198.51.100.1"]
interfaces = ["eth0"]

[[voter]]
id = 2
name = "b"
role = "node"
backplane = ["198.51.100.2"]
interfaces = ["eth0"]
"#;

const ARBITER: &str = r#"
[[voter]]
id = 3
name = "c"
role = "arbiter"
backplane = ["198.51.100.3"]
"#;

/// These devices only make the configuration of a pair valid. No test runs their agent.
const FENCE_DEVICES: &str = r#"
[[fence_device]]
name = "power-a"
nodes = ["a"]
agent = "fence_dummy"
parameters = { status_file = "a.status" }

[[fence_device]]
name = "power-b"
nodes = ["b"]
agent = "fence_dummy"
parameters = { status_file = "b.status" }
"#;

const WEB: &str = r#"
[[group]]
name = "web"

[[group.vip]]
address = "192.0.2.10/24"
"#;

pub fn web() -> GroupId {
    GroupId::new("web")
}

/// Returns the configuration of two nodes and an arbiter. It ends with the group [`web`], so tables
/// of that group can be appended.
pub fn cluster() -> String {
    [NODES, ARBITER, WEB].concat()
}

/// Like [`cluster`], but [`C`] is a node too.
pub fn three_nodes() -> String {
    cluster().replace("role = \"arbiter\"", "role = \"node\"\ninterfaces = [\"eth0\"]")
}

/// Like [`cluster`], but with fence devices in place of the arbiter.
pub fn pair() -> String {
    add_key(&[NODES, FENCE_DEVICES, WEB].concat(), "test", "two_nodes = true")
}

/// Adds a line to the table that has this `name`.
pub fn add_key(text: &str, name: &str, line: &str) -> String {
    let anchor = format!("name = \"{name}\"");
    assert!(text.contains(&anchor), "no table is named {name}");
    text.replace(&anchor, &format!("{anchor}\n{line}"))
}

/// Parses a configuration as node [`A`].
pub fn config(text: &str) -> Config {
    let key = ClusterKey::from_bytes([7; 32]);
    match baton_config::check_text(Path::new("baton.toml"), text, Some("a"), &key, baton_resources::parsers()) {
        Ok(loaded) => loaded.config,
        Err(error) => panic!("invalid configuration: {:?}", error.diagnostics()),
    }
}

/// Returns the messages among the actions.
pub fn sent(actions: Vec<Action>) -> Vec<(VoterId, PeerMessage)> {
    let message = |action| if let Action::Send(to, message) = action { Some((to, *message)) } else { None };
    actions.into_iter().filter_map(message).collect()
}

/// The inputs of a snapshot. A change to a public field takes effect with the next snapshot.
pub struct Fixture {
    pub now: Nanos,
    pub active: ActiveConfig,
    pub core: Core,
    pub view: View,
    pub datapath: DatapathState,
    pub lifecycle: Lifecycle,
    pub runs: BTreeMap<GroupId, GroupRun>,
    /// What each reachable member reports.
    pub reports: BTreeMap<VoterId, Report>,
    /// The result of a pair's probes of the client network. Without one, they never finish.
    pub client_probe: Option<ClientProbe>,
    unreachable: BTreeSet<VoterId>,
    cluster_events: Vec<ClusterEvent>,
}

impl Fixture {
    /// Returns a healthy cluster in which this node runs [`web`] in epoch 1.
    pub fn new(text: &str) -> Self {
        let mut fixture = Self::unstarted(text);
        let config = Arc::clone(&fixture.active.config);
        let (voters, groups) = (config.shared.roles(), config.shared.groups.keys().cloned().collect());
        fixture.apply(Entry::Configure { voters, groups, lease_ns: config.shared.timing.lease_ns });
        for voter in config.shared.voters.keys() {
            fixture.apply(Entry::Barrier { voter: *voter, incarnation: 1 });
        }
        fixture.pass(SECOND);
        fixture.apply(Entry::Assign { group: web(), epoch: 0, to: A, cause: Cause::Initial });
        assert!(fixture.core.is_running(&web()));
        fixture.cluster_events.clear();
        fixture
    }

    /// Returns an agent that has not applied any entry yet.
    pub fn unstarted(text: &str) -> Self {
        let (config, now) = (Arc::new(config(text)), 100 * SECOND);
        let (shared, digest) = (&config.shared, config.digest as u32);
        let pair = PairSettings {
            other: B,
            early_ns: SECOND,
            first_turn_ns: 2 * SECOND,
            fence_ns: 12 * SECOND,
            network: None,
        };
        let settings = Settings {
            me: A,
            role: Role::Node,
            voters: shared.roles(),
            groups: settings::groups(&config, true),
            capacities: BTreeMap::new(),
            timing: shared.timing,
            incarnation: 1,
            adopted: BTreeMap::new(),
            pair: (shared.voters.len() == 2).then_some(pair),
            pairs_with: 0,
            keys: Vec::new(),
            mutations: Default::default(),
        };
        let peers = || config.peers().map(|peer| peer.id);
        let peer = PeerView {
            floor: Index::MAX,
            incarnation: 1,
            holds_lease: true,
            leader: Some(B),
            term: 1,
            ..PeerView::default()
        };
        let view = View {
            peers: peers().map(|id| (id, peer)).collect(),
            lease_end: Nanos::MAX,
            interfaces_up: true,
            raft: RaftView { leader: Some(B), term: 1, log_index: 0 },
            ..View::default()
        };
        let report = Report {
            incarnation: 1,
            ready: true,
            interfaces_up: true,
            same_configuration: true,
            protocol: Protocol::CURRENT,
            ..Report::default()
        };
        let mut network = NetworkState::default();
        let link = Link { index: 2, name: "eth0".to_owned(), mac: Some(Mac(OWN_MAC)), ..Link::default() };
        network.apply(&watch::Event::Link { now: link, before: None });
        let datapath = DatapathState {
            started: now,
            digest,
            enforcement: baton_kernel::Enforcement::Bpf,
            lease_end: Nanos::MAX,
            peers: peers().map(|id| (id, baton_kernel::PeerView { digest, ..Default::default() })).collect(),
            network: Arc::new(network),
            ..DatapathState::default()
        };
        Self {
            now,
            core: Core::new(settings, now),
            view,
            datapath,
            lifecycle: Lifecycle::new(false),
            runs: BTreeMap::new(),
            reports: peers().map(|id| (id, report.clone())).collect(),
            client_probe: None,
            unreachable: BTreeSet::new(),
            cluster_events: Vec::new(),
            active: ActiveConfig {
                slots: GateSlots::new(shared.groups.keys()),
                config: Arc::clone(&config),
                withheld: Withheld::default(),
                vips_confirmed: true,
            },
        }
    }

    pub fn pass(&mut self, duration: Nanos) {
        self.now += duration;
        self.settle();
    }

    /// Stops a member's heartbeats and reports, and lets a second pass, which ends its hold.
    pub fn disconnect(&mut self, member: VoterId) {
        self.unreachable.insert(member);
        self.pass(SECOND);
    }

    /// Applies an entry, which the state must accept, and returns its index.
    pub fn apply(&mut self, entry: Entry) -> Index {
        let index = self.core.state().applied + 1;
        self.core.state().clone().apply(index, &entry).unwrap();
        self.core.on_applied(self.now, index, Some(&entry));
        self.settle();
        index
    }

    /// Gives [`web`] to another node without a planned move.
    pub fn hand_over(&mut self, to: VoterId) {
        let GroupState { epoch, owner, .. } = self.core.state().groups[&web()];
        let (node, reason) = (owner.unwrap(), Cause::Resource);
        self.apply(Entry::ReleaseTo { group: web(), epoch, node, incarnation: 1, reason, to, grace: false });
    }

    /// Begins a planned move of [`web`], and returns its ID.
    pub fn prepare_move(&mut self, to: VoterId) -> Index {
        let epoch = self.core.state().groups[&web()].epoch;
        self.apply(Entry::Prepare {
            group: web(),
            epoch,
            to,
            to_incarnation: 1,
            reason: Default::default(),
            forced: false,
        })
    }

    /// Completes a planned move of [`web`]. With `steers`, the old owner then drains.
    pub fn complete_move(&mut self, movement: Index, steers: bool) {
        let epoch = self.core.state().groups[&web()].epoch;
        self.apply(Entry::Ready { group: web(), epoch, movement, to_incarnation: 1, steers });
        self.apply(Entry::Diverted { group: web(), epoch, movement, from_incarnation: 1, steers });
    }

    /// Replaces the configuration of this node only. The test must deliver [`Event::ConfigChanged`].
    pub fn reload(&mut self, text: &str) {
        let config = Arc::new(config(text));
        self.core.reconfigure(self.now, settings::groups(&config, true));
        self.datapath.digest = config.digest as u32;
        self.active.slots = self.active.slots.extended(config.shared.groups.keys(), 16).unwrap();
        self.active.config = config;
    }

    pub fn snapshot(&mut self) -> Arc<Snapshot> {
        self.settle();
        Arc::new(Snapshot {
            active: Arc::new(self.active.clone()),
            core: self.core.clone(),
            view: self.view.clone(),
            lifecycle: self.lifecycle,
            datapath: self.datapath.clone(),
        })
    }

    /// Runs a function with a new snapshot, and returns its result and its actions.
    pub fn call<T>(&mut self, function: impl FnOnce(&mut Context<'_>) -> T) -> (T, Vec<Action>) {
        let (snapshot, mut actions) = (self.snapshot(), Vec::new());
        let result =
            function(&mut Context { now: self.now, snapshot: &snapshot, runs: &self.runs, actions: &mut actions });
        (result, actions)
    }

    /// Passes a new snapshot to a component.
    pub fn update(&mut self, component: &mut impl Component) -> Vec<Action> {
        self.call(|context| component.update(context)).1
    }

    /// Advances the time to a component's deadline, and updates the component.
    pub fn await_deadline(&mut self, component: &mut impl Component) -> Vec<Action> {
        self.now = self.now.max(component.deadline().expect("the component has a deadline"));
        self.update(component)
    }

    /// Passes an event and then its snapshot to a component, as the components' thread does.
    pub fn deliver(&mut self, component: &mut impl Component, event: Event) -> Vec<Action> {
        let handle = |context: &mut Context<'_>| {
            component.on_event(&event, context);
            component.update(context);
        };
        self.call(handle).1
    }

    pub fn receive(&mut self, component: &mut impl Component, from: VoterId, message: PeerMessage) -> Vec<Action> {
        self.deliver(component, Event::Peer(from, Box::new(message)))
    }

    /// Delivers the events that the core has recorded since the last call.
    pub fn deliver_cluster_events(&mut self, component: &mut impl Component) {
        for event in std::mem::take(&mut self.cluster_events) {
            self.deliver(component, Event::Cluster(event));
        }
    }

    /// Delivers the heartbeats and reports of the reachable members, and steps the core until it
    /// has no more commands.
    fn settle(&mut self) {
        let (now, applied) = (self.now, self.core.state().applied);
        (self.view.now, self.datapath.now, self.view.raft.log_index) = (now, now, applied);
        for (id, peer) in self.view.peers.iter_mut().filter(|(id, _)| !self.unreachable.contains(id)) {
            (peer.last_seen, peer.last_acknowledged, peer.progress_changed_at) = (now, now, now);
            (peer.gate_index, peer.log_index) = (applied, applied);
            self.datapath.peers.get_mut(id).unwrap().last_seen = now;
            let report = self.reports.get_mut(id).unwrap();
            (report.sequence, report.applied) = (report.sequence + 1, applied);
            self.core.on_message(now, *id, Message::Report(report.clone()));
        }
        for _ in 0..64 {
            let commands = self.core.step(now, &self.view);
            if commands.is_empty() {
                return;
            }
            commands.into_iter().for_each(|command| self.execute(command));
        }
        panic!("the core does not settle");
    }

    /// Executes a command as a node whose resources start and stop immediately. Proposals are
    /// dropped, so only the test changes the log.
    fn execute(&mut self, command: Command) {
        match command {
            Command::SetFloor { peer, floor } => self.view.peers.get_mut(&peer).unwrap().floor = floor,
            Command::SetGate { group, role, .. } => drop(self.datapath.gates.insert(group, role)),
            Command::Start { group, epoch, .. } => self.core.on_started(self.now, &group, epoch),
            Command::Stop { group, epoch, .. } => self.core.on_stopped(self.now, &group, epoch),
            Command::Record(event) => self.cluster_events.push(event),
            Command::Pair(PairCommand::Permit(granted)) => self.view.tie_breaker.may_fence = granted,
            Command::Pair(PairCommand::ProbeClientNetwork(number)) => {
                if let Some(probe) = self.client_probe {
                    self.core.on_client_probe(self.now, number, probe);
                }
            }
            Command::Abort(reason) => panic!("the core has aborted: {reason}"),
            _ => {}
        }
    }
}
