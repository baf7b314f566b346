//! The agent's real control and HTTP servers, on top of a fake cluster.

use std::{
    collections::BTreeMap,
    future::Future,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Command, Output},
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_api::{
    Backend, Prediction, RequestError,
    control::ControlSocket,
    http::HttpServer,
    protocol::ErrorKind,
    resource_request::{CommandIdentity, ResourceRequest},
    risks,
    status::*,
};
use baton_cluster::{
    entry::{AdminFlag, Attribute, Cause, Directive, Scope},
    ids::{CommandId, GroupId, Role, VoterId},
    message::AdminRequest,
    placement::Constraints,
    storage_requests::StorageRequest,
    timing::Timing,
};
use baton_config::{
    AddressScope, ClusterConfig, ClusterKey, Config, FailurePolicy, Group, Hook, Link, OnConflict, Resource,
    ResourceKind, Vip, Voter,
};
use baton_resources::{drbd::config::Drbd, ocf::peers::Peers, script::config::Script};
use baton_telemetry::{
    history::History,
    metrics::MetricsSnapshot,
    record::{FailoverRecord, Phase, PhaseName},
    run::{GroupRun, ResourceState, RunState},
};
use tempfile::TempDir;

/// A cluster that consists of one status. Requests are applied or refused immediately.
pub struct FakeBackend {
    config: Arc<Config>,
    pub status: Mutex<StatusReport>,
    pub history: History,
    /// The number of further moves that are aborted while the target prepares.
    pub aborted_moves: Mutex<u32>,
    /// The cluster-wide attributes that OCF agents have set.
    attributes: Mutex<BTreeMap<String, String>>,
}

impl FakeBackend {
    async fn metrics(&self) -> MetricsSnapshot {
        MetricsSnapshot { cluster: "lb".into(), node: "lb1".into(), quorum: true, ..MetricsSnapshot::default() }
    }
}

impl Backend for FakeBackend {
    async fn revisions(&self) -> Result<baton_rollout::protocol::Record, RequestError> {
        Err("no revisions".to_owned().into())
    }

    async fn revise(&self, _: baton_cluster::entry::RevisionEntry) -> Result<(), RequestError> {
        Err("no revisions".to_owned().into())
    }

    async fn ask_member(
        &self,
        _: VoterId,
        _: baton_rollout::protocol::MemberRequest,
    ) -> Result<baton_rollout::protocol::MemberReply, RequestError> {
        Err("no members".to_owned().into())
    }

    fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config)
    }

    fn history(&self) -> &History {
        &self.history
    }

    fn serves_here(&self, group: &GroupId) -> bool {
        let status = self.status.lock().unwrap();
        status.group(&group.0).is_some_and(|group| status.serves_here(group))
    }

    async fn status(&self) -> Result<StatusReport, RequestError> {
        let mut status = self.status.lock().unwrap().clone();
        status.risks = risks::risks(&self.config.shared, &status);
        Ok(status)
    }

    fn group_runs(&self, group: GroupId) -> impl Future<Output = Vec<NodeRun>> + Send {
        let status = self.status.lock().unwrap();
        let found = status.groups.iter().find(|g| g.name == *group.0).map(|g| g.runs.clone());
        async move { found.unwrap_or_default() }
    }

    async fn overview(&self) -> Result<(StatusReport, MetricsSnapshot), RequestError> {
        Ok((self.status().await?, self.metrics().await))
    }

    async fn restart(&self, within: u64, exit: bool) -> Result<String, RequestError> {
        let mut status = self.status.lock().unwrap();
        let number = status.id;
        status.incarnation += 1;
        let incarnation = status.incarnation;
        status.voters.iter_mut().filter(|v| v.id == number).for_each(|v| v.incarnation = incarnation);
        Ok(format!("restarts within {within} ns, exit {exit}"))
    }

    async fn reconfigure(&self) -> Result<String, RequestError> {
        Err("this change needs a restart of the agent".to_owned().into())
    }

    async fn resource_command(
        &self,
        _: Option<CommandIdentity>,
        resource_order: ResourceRequest,
    ) -> Result<String, RequestError> {
        match resource_order {
            ResourceRequest::Restart { resource, .. } if resource == "daemon" => {
                let message = "lb1: daemon is unmanaged; `baton resource manage web daemon` ends that".into();
                Err(RequestError { kind: ErrorKind::Refused, code: ErrorKind::Refused.code(), message })
            }
            ResourceRequest::Restart { resource, .. } => Ok(format!("lb1: restarted {resource}")),
            ResourceRequest::Reload { .. } | ResourceRequest::Replica { .. } => {
                Err("it cannot be reloaded".to_owned().into())
            }
            ResourceRequest::Cleanup { resource, .. } => {
                Ok(format!("lb1: {} forgotten", resource.as_deref().unwrap_or("all")))
            }
        }
    }

    async fn check_lossless_release(&self, _node: VoterId, _group: Option<GroupId>) -> Result<(), RequestError> {
        Ok(())
    }

    async fn keep_off(&self, node: VoterId) -> Result<String, RequestError> {
        Ok(format!("{node} stays off"))
    }

    async fn confirm_peer_off(&self, node: VoterId, forget: bool) -> Result<String, RequestError> {
        let refused = |message: &str| {
            Err(RequestError { kind: ErrorKind::Refused, code: ErrorKind::Refused.code(), message: message.to_owned() })
        };
        let mut status = self.status.lock().unwrap();
        let (me, name) = (status.node.clone(), self.config.shared.name_of(node));
        match &mut status.pair {
            Some(pair) if *pair.other == *name && (pair.may_fence || forget) => {
                pair.alone = Some(me);
                Ok("it is off".to_owned())
            }
            _ => refused("it may know more"),
        }
    }

    async fn peers(&self) -> Peers {
        Peers { here: "lb1".into(), cluster: self.attributes.lock().unwrap().clone(), ..Peers::default() }
    }

    async fn set_attribute(&self, what: Attribute) -> Result<String, RequestError> {
        if let Attribute::Set { node: None, name, value: Some(value), .. } = what {
            self.attributes.lock().unwrap().insert(name, value);
        }
        Ok("it is remembered".into())
    }

    async fn query_storage(&self, group: GroupId, ask: StorageRequest) -> Result<String, RequestError> {
        Ok(format!("{ask:?} of {group}"))
    }

    async fn dry_run(&self, request: AdminRequest) -> Result<Prediction, RequestError> {
        Ok(Prediction { message: format!("{request:?} would be carried out"), breaks_connections: false })
    }

    async fn is_applied(&self, _id: &CommandId) -> Result<bool, RequestError> {
        Ok(false)
    }

    async fn changed(&self) {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }

    fn submit(
        &self,
        _id: Option<CommandId>,
        request: AdminRequest,
    ) -> impl Future<Output = Result<String, RequestError>> + Send {
        let mut status = self.status.lock().unwrap();
        let response = match request {
            _ if !status.quorum => Err(RequestError {
                kind: ErrorKind::NoQuorum,
                code: ErrorKind::NoQuorum.code(),
                message: "no quorum: nobody can decide".into(),
            }),
            AdminRequest::Move { to: VoterId(3), .. } | AdminRequest::Replace { .. } => Err(RequestError {
                kind: ErrorKind::Refused,
                code: ErrorKind::Refused.code(),
                message: "arbiter owns nothing".into(),
            }),
            AdminRequest::Move { to, .. } if *self.aborted_moves.lock().unwrap() > 0 => {
                *self.aborted_moves.lock().unwrap() -= 1;
                let last = status.groups[0].last_move.as_mut().unwrap();
                (last.from, last.to) = (None, self.config.shared.name_of(to).to_string());
                (last.stage, last.prepared_ns) = (baton_api::status::MoveStage::Abandoned, 0);
                last.began_ns += 1;
                Ok("the move is accepted".into())
            }
            AdminRequest::Move { to, .. } => {
                let name = self.config.shared.name_of(to).to_string();
                status.groups[0].owner = Some(name.clone());
                status.groups[0].epoch += 1;
                Ok(format!("web moves to {name}"))
            }
            AdminRequest::Voter { voter, on } => {
                status.voters.iter_mut().filter(|v| v.id == voter).for_each(|v| v.votes = on);
                Ok("the voters change".into())
            }
            AdminRequest::SetFlag { what, on } => {
                let of = |group: &GroupId| group.to_string();
                match what {
                    AdminFlag::Maintenance(Scope::Cluster) => status.maintenance = on,
                    AdminFlag::Maintenance(Scope::Node(node)) => {
                        status.voters.iter_mut().filter(|v| v.id == node).for_each(|v| v.maintenance = on);
                    }
                    AdminFlag::Maintenance(Scope::Group(group)) => {
                        status.groups.iter_mut().filter(|g| g.name == of(&group)).for_each(|g| g.maintenance = on);
                    }
                    AdminFlag::Stopped(group) => {
                        for g in status.groups.iter_mut().filter(|g| g.name == of(&group)) {
                            g.stopped = on;
                            g.owner = (!on).then(|| "lb1".into());
                            let state = if on { RunState::Stopped } else { RunState::Running };
                            g.runs[0].run.resources.iter_mut().for_each(|r| r.state = state);
                        }
                    }
                    AdminFlag::Unmanaged(group, resource) => {
                        for g in status.groups.iter_mut().filter(|g| g.name == of(&group)) {
                            g.unmanaged.retain(|r| *r != resource);
                            if on {
                                g.unmanaged.push(resource.clone());
                            }
                        }
                    }
                }
                Ok("switched".into())
            }
            AdminRequest::Directive(what) => {
                let name = |node: &VoterId| self.config.shared.name_of(*node).to_string();
                let web = &mut status.groups[0];
                match &what {
                    Directive::Ban { node, until, .. } => {
                        web.bans.insert(name(node), *until);
                    }
                    Directive::BeginTemporaryMove { until, .. } => {
                        web.returns_to = web.owner.clone().map(|owner| (owner, *until))
                    }
                    Directive::Clear { .. } => (web.bans, web.returns_to) = (BTreeMap::new(), None),
                    Directive::StopCluster(on) => {
                        status.groups[0].owner = (!on).then(|| "lb1".into());
                        status.stopped = *on;
                    }
                    Directive::Unban { .. } | Directive::EndTemporaryMove { .. } => {}
                }
                Ok("ordered".into())
            }
            AdminRequest::ConfirmOff { group, .. } => {
                status.groups.iter_mut().filter(|g| *g.name == *group.0).for_each(|g| g.fence = None);
                Ok("it is off".into())
            }
            AdminRequest::AcceptOutdated { group, node } => {
                let node = self.config.shared.name_of(node);
                status
                    .groups
                    .iter_mut()
                    .filter(|g| *g.name == *group.0)
                    .for_each(|g| g.outdated.retain(|n| **n != *node));
                Ok("it is given up".into())
            }
            AdminRequest::Standby { node, on } => {
                let name = self.config.shared.name_of(node).to_string();
                for v in status.voters.iter_mut().filter(|v| v.name == name) {
                    v.standby = on;
                }
                let other = if name == "lb1" { "lb2" } else { "lb1" };
                status.groups[0].owner = Some(other.into());
                Ok("done".into())
            }
        };
        async move { response }
    }
}

/// Builds the configuration of a script resource.
fn resource(name: &str) -> Resource {
    Resource {
        name: name.into(),
        kind: ResourceKind::new(
            "script",
            Script { command: vec!["/bin/true".into()], environment: BTreeMap::new(), reload: false },
        ),
        requires: Vec::new(),
        on_failure: FailurePolicy::Restart,
        start_timeout_ns: 1_000_000_000,
        stop_timeout_ns: 1_000_000_000,
        monitor_timeout_ns: 1_000_000_000,
        monitor_interval_ns: 1_000_000_000,
        everywhere: false,
    }
}

/// Builds the state of the group's resources on its owner.
fn run() -> GroupRun {
    let resource = |name: &str, failures, last_error: Option<&str>| ResourceState {
        name: name.into(),
        kind: "script".into(),
        reported_class: None,
        holds: None,
        state: RunState::Running,
        optional: false,
        since: 1,
        failures,
        last_error: last_error.map(Into::into),
    };
    GroupRun {
        announcement: None,
        epoch: Some(3),
        blocked: None,
        resources: vec![resource("data", 0, None), resource("daemon", 2, Some("exit status 7"))],
    }
}

fn config() -> Config {
    let (example, key) = (include_str!("../../../../config/lb-pair.toml"), ClusterKey::from_bytes([7; 32]));
    let loaded =
        baton_config::check_text("baton.toml".as_ref(), example, Some("lb1"), &key, baton_resources::parsers())
            .unwrap();
    Config { shared: shared(), ..loaded.config }
}

fn shared() -> ClusterConfig {
    let names = [(1, "lb1", Role::Node), (2, "lb2", Role::Node), (3, "arbiter", Role::Arbiter)];
    let voter = |(id, name, role): (u8, &str, Role)| {
        (
            VoterId(id),
            Voter {
                id: VoterId(id),
                name: name.into(),
                role,
                links: vec![Link { address: Ipv4Addr::new(10, 0, 0, id).into(), hook: Hook::Auto }],
                interfaces: Vec::new(),
                probe_interface: None,
                capacity: None,
            },
        )
    };
    let vip = Vip {
        address: Ipv4Addr::new(192, 0, 2, 10).into(),
        prefix: 24,
        interface: BTreeMap::new(),
        label: None,
        scope: AddressScope::Global,
    };
    let web = Group {
        notifies: Vec::new(),
        id: GroupId::new("web"),
        nodes: vec![VoterId(1), VoterId(2)],
        prefer: BTreeMap::new(),
        stickiness: 100,
        failback: false,
        failback_delay_ns: 5_000_000_000,
        tracks: Vec::new(),
        vips: vec![vip],
        routes: Vec::new(),
        rules: Vec::new(),
        on_conflict: OnConflict::Defend,
        virtual_mac: None,
        required_interfaces: baton_config::RequiredInterfaces::All,
        drain_timeout_ns: 300_000_000_000,
        reset_connections: true,
        connection_grace_ns: None,
        failover_delay_ns: None,
        announce_interval_ns: 0,
        announce: baton_config::Announce::default(),
        providers: Vec::new(),
        haproxies: Vec::new(),
        fence: Vec::new(),
        resources: vec![
            Resource { kind: ResourceKind::new("drbd", Drbd { resource: "r0".into() }), ..resource("data") },
            resource("daemon"),
        ],
        migration_threshold: 3,
        failure_timeout_ns: 600_000_000_000,
        constraints: Constraints::default(),
    };
    ClusterConfig {
        migrate_from: None,
        alerts: Vec::new(),
        admin_key_file: None,
        accepted_risks: Default::default(),
        two_nodes: false,
        pair_fencing: Default::default(),

        fence_devices: Vec::new(),
        name: "lb".into(),
        timing: Timing::DEFAULT,
        port: 7420,
        voters: names.into_iter().map(voter).collect(),
        groups: [(web.id.clone(), web)].into(),
    }
}

pub fn report() -> StatusReport {
    let link = LinkStatus {
        address: "10.0.0.2".into(),
        device: "eth1".into(),
        hook: "tcx".into(),
        up: true,
        last_seen_ns: Some(3_000_000),
        rtt_p50_ns: Some(120_000),
        rtt_p99_ns: Some(400_000),
        received: 990,
        lost: 10,
        fault: None,
    };
    let voter = |id: u8, name: &str, role| VoterStatus {
        stopped: false,
        keys: Vec::new(),
        cannot_reach: Vec::new(),
        cannot_fence: Vec::new(),
        kept_off: false,
        id: VoterId(id),
        name: name.into(),
        role,
        votes: true,
        me: id == 1,
        liveness: Liveness::Alive,
        last_seen_ns: (id != 1).then_some(3_000_000),
        incarnation: 1,
        holds_lease: Some(id != 3),
        standby: false,
        maintenance: false,
        same_configuration: Some(id != 2),
        differs_in: Vec::new(),
        interfaces_up: Some(true),
        disk_hangs: false,
        reloading: false,
        installing: false,
        suspected: false,
        connect_error: None,
        forwarding: None,
        links: if id == 1 { Vec::new() } else { vec![link.clone(), link.clone()] },
    };
    StatusReport {
        migration: None,
        bgp_sessions: Vec::new(),
        cluster: "lb".into(),
        node: "lb1".into(),
        id: VoterId(1),
        role: Role::Node,
        version: "0.1.0".into(),
        commit: String::new(),
        incarnation: 4,
        uptime_ns: 7_260_000_000_000,
        interval_ns: 10_000_000,
        lease_ns: 50_000_000,
        quorum: true,
        leader: Some("lb2".into()),
        term: 7,
        applied: 42,
        gate_index: 42,
        lease: LeaseStatus {
            failover: None,
            held: true,
            remaining_ns: 45_000_000,
            enforced: false,
            gate: None,
            lapsed: 0,
            disturbed: 0,
            false_alarms: Vec::new(),
        },
        voters: vec![voter(1, "lb1", Role::Node), voter(2, "lb2", Role::Node), voter(3, "arbiter", Role::Arbiter)],
        changing: false,
        groups: vec![GroupStatus {
            state: None,
            since_ns: None,
            fence: None,
            outdated: Vec::new(),
            replicated: Vec::new(),
            name: "web".into(),
            owner: Some("lb1".into()),
            epoch: 3,
            cause: Some(Cause::Unreachable),
            reason: baton_cluster::entry::MoveReason::Unspecified,
            moving_to: None,
            draining_on: None,
            last_move: None,
            serving_here: true,
            why: "owner <with> a lease".into(),
            stopped: false,
            maintenance: false,
            bans: BTreeMap::new(),
            returns_to: None,
            fails_back_to: None,
            unmanaged: Vec::new(),
            runs: vec![NodeRun { node: "lb1".into(), run: run() }],
            check_weights: BTreeMap::new(),
            checks: Vec::new(),
            node_checks: Vec::new(),
            weighted_checks: Vec::new(),
            failing_checks: Default::default(),
            flapping: std::collections::BTreeMap::new(),
            probe: None,
            spare_ranks: None,
            reachability: Default::default(),
            vips: vec![VipStatus {
                address: "192.0.2.10/24".into(),
                device: "eth0".into(),
                present: true,
                claimed_by: None,
                waits_for: None,
            }],
            needs_force: Vec::new(),
            candidates: vec!["lb2".into()],
            obstacles: BTreeMap::new(),
            unready: BTreeMap::new(),
        }],
        maintenance: false,
        stopped: false,
        refused: BTreeMap::new(),
        interfaces: vec![InterfaceStatus { device: "eth0".into(), up: true, gate: "tcx".into() }],
        pair: None,
        fence_devices: Vec::new(),
        risks: Vec::new(),
        conditions: Vec::new(),
        findings: Vec::new(),
        accepted_risks: Default::default(),
    }
}

pub fn record(epoch: u64) -> FailoverRecord {
    let phase = |phase, at_ns, took_ns| Phase { phase, at_ns, took_ns, detail: String::new() };
    FailoverRecord {
        seq: 0,
        recorded_by: "lb1".into(),
        group: Some("web".into()),
        epoch,
        cause: Cause::Unreachable,
        reason: baton_cluster::entry::MoveReason::Unspecified,
        from: Some("lb2".into()),
        to: Some("lb1".into()),
        wall_ns: 1_735_689_599_999_000_000,
        total_ns: 71_000_000,
        downtime_ns: Some(71_000_000),
        downtime_bounds: None,
        ongoing: false,
        error: None,
        operator: None,
        phases: vec![phase(PhaseName::LastBeat, 5_000_000, 0), phase(PhaseName::Announced, 76_000_000, 71_000_000)],
        old_owner: None,
        trial: false,
    }
}

/// The servers, running on their own runtime.
pub struct Servers {
    pub dir: TempDir,
    http: SocketAddr,
    pub backend: Arc<FakeBackend>,
    _runtime: tokio::runtime::Runtime,
}

impl Servers {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let backend = Arc::new(FakeBackend {
            config: Arc::new(config()),
            status: Mutex::new(report()),
            history: History::in_memory(),
            aborted_moves: Mutex::default(),
            attributes: Mutex::default(),
        });
        let http = runtime.block_on(async {
            let control = ControlSocket::bind(&dir.path().join("run/control.sock")).unwrap();
            let served = backend.clone();
            tokio::spawn(async move { control.serve(served).await });
            let http = HttpServer::bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
            let address = http.local_addr().unwrap();
            tokio::spawn(http.serve(backend.clone()));
            address
        });
        Self { dir, http, backend, _runtime: runtime }
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("run/control.sock")
    }

    pub fn connect(&self) -> UnixStream {
        let stream = UnixStream::connect(self.socket()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream
    }

    /// Sends bytes to the control socket, closes the sending side, and returns everything that the
    /// server responds.
    pub fn send_raw(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect();
        // The server may close the connection before it has read everything.
        drop(stream.write_all(bytes));
        drop(stream.shutdown(std::net::Shutdown::Write));
        let mut response = Vec::new();
        drop(stream.read_to_end(&mut response));
        String::from_utf8_lossy(&response).into_owned()
    }

    pub fn baton(&self, args: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_baton"))
            .args(args)
            .args(["--socket", self.socket().to_str().unwrap()])
            .output()
            .unwrap()
    }

    /// Sends a GET request and returns the open connection.
    pub fn open(&self, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        stream
    }

    /// Sends bytes to the HTTP port, closes the sending side, and returns the response. The server
    /// may react to the half-close by disconnecting without a response.
    pub fn http(&self, bytes: &[u8]) -> String {
        self.send_http(bytes, true)
    }

    fn send_http(&self, bytes: &[u8], half_close: bool) -> String {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        drop(stream.write_all(bytes));
        if half_close {
            drop(stream.shutdown(std::net::Shutdown::Write));
        }
        let mut response = Vec::new();
        drop(stream.read_to_end(&mut response));
        String::from_utf8_lossy(&response).into_owned()
    }

    pub fn get(&self, path: &str, accept: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nAccept: {accept}\r\nConnection: close\r\n\r\n");
        self.send_http(request.as_bytes(), false)
    }

    pub fn assert_responsive(&self) {
        assert!(self.send_raw(b"{\"request\":\"status\"}\n").starts_with("{\"response\":\"status\""));
        assert!(self.get("/status", "*/*").starts_with("HTTP/1.1 200 OK"));
    }
}
