//! The thread that probes the paths to the other nodes, and carries the frames of the tunnel
//! (docs/concepts/connection-draining.md#forwarding-paths).
//!
//! [`super::steering`] tells it which paths exist, and chooses among them by its findings.

mod probe;
pub mod proof;
mod tunnel;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd as _,
    sync::Arc,
};

use arc_swap::ArcSwap;

use self::{
    probe::ProbeSender,
    proof::{PathProof, PeerVips, Reading, Verdict, Verdicts},
    tunnel::Tunnel,
};
use crate::node::{CutoverCheck, NodeHandle};
use baton_cluster::{ids::VoterId, time::Instant};
use baton_config::Config;
use baton_ebpf::{
    path_probe::{TUNNEL, echoes},
    steering::{mac_bytes, tunnel_mac},
    wire::LINKS_MAX,
};
use baton_host::{clock, descriptors, wakeup::Wakeup, workers};
use baton_kernel::{PeerPath, Tables};

pub const OTHER_VIPS_MAX: usize = 14;

/// A way to a peer, and the size of the largest packet that it has to carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub path: PeerPath,
    pub bytes: u32,
}

/// The ways to one peer on which its heartbeats arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The links on which the peer is a neighbor.
    pub direct: [Option<Candidate>; LINKS_MAX],
    /// This node's end and the peer's on each link. The tunnel receives on all of them.
    pub ends: [Option<(SocketAddr, SocketAddr)>; LINKS_MAX],
    /// The link on which the tunnel sends.
    pub tunnel_link: Option<usize>,
    /// Whether the peer's version reads frames with offloads from the tunnel.
    pub takes_offloads: bool,
    pub has_other_configuration: bool,
    pub client_mtu: u32,
    /// An IPv4 and an IPv6 VIP that both nodes may serve.
    pub vips: [Option<IpAddr>; 2],
    /// A sample of the other such VIPs. They are probed too while the peer may lack those in `vips`.
    pub other_vips: [Option<IpAddr>; OTHER_VIPS_MAX],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub verdicts: BTreeMap<VoterId, Verdicts>,
    /// The index of the tunnel's interface, which exists only once it has been needed.
    pub tunnel: Option<u32>,
}

/// Returns the path through the tunnel's interface.
pub fn tunnel_path(ifindex: u32, me: VoterId, peer: VoterId) -> PeerPath {
    PeerPath { ifindex, peer_mac: mac_bytes(tunnel_mac(peer.0)), own_mac: mac_bytes(tunnel_mac(me.0)) }
}

/// What the thread shares with the core thread, which never waits for it. It runs until the agent exits.
#[derive(Debug)]
pub struct Forwarder {
    plans: ArcSwap<BTreeMap<VoterId, Plan>>,
    pub findings: ArcSwap<Findings>,
    wake: Wakeup,
}

impl Forwarder {
    pub fn start(
        config: &Config,
        tables: Arc<Tables>,
        node: NodeHandle,
        is_in_cutover: CutoverCheck,
    ) -> io::Result<Arc<Self>> {
        let wake = Wakeup::new()?;
        let shared = Arc::new(Self { plans: ArcSwap::default(), findings: ArcSwap::default(), wake });
        let mut worker = Worker {
            me: config.this.id,
            shared: Arc::clone(&shared),
            sender: ProbeSender::open(config).map_err(io::Error::other)?,
            tunnel: Tunnel::new(config)?,
            proofs: BTreeMap::new(),
            tables,
            node,
            is_in_cutover,
        };
        workers::FORWARDING.spawn(move || worker.run())?;
        Ok(shared)
    }

    pub fn set_plan(&self, peer: VoterId, plan: Plan) {
        let known = self.plans.load();
        if known.get(&peer) != Some(&plan) {
            let mut plans = BTreeMap::clone(&known);
            plans.insert(peer, plan);
            self.plans.store(Arc::new(plans));
            self.wake.send();
        }
    }
}

struct Worker {
    me: VoterId,
    shared: Arc<Forwarder>,
    sender: ProbeSender,
    tunnel: Tunnel,
    /// By peer and path number. A proof outlasts the peer's absence, so that a paused node gets its
    /// connections' packets as soon as it returns.
    proofs: BTreeMap<(VoterId, usize), (Option<Candidate>, PathProof)>,
    tables: Arc<Tables>,
    node: NodeHandle,
    is_in_cutover: CutoverCheck,
}

impl Worker {
    fn run(&mut self) {
        loop {
            let plans = self.shared.plans.load_full();
            self.tunnel.connect(&plans);
            let due = plans.iter().filter_map(|(peer, plan)| self.test_peer(*peer, plan)).min();
            self.publish();
            while due.is_none_or(|due| now() < due) && !self.shared.wake.take() {
                let sources = self.tunnel.descriptors().chain([self.shared.wake.as_fd()]);
                descriptors::wait_until_readable(sources, due.map(|due| due.since(now())));
                self.tunnel.carry_frames(&plans);
            }
        }
    }

    /// Sends the probes that are due, and returns when to continue.
    fn test_peer(&mut self, peer: VoterId, plan: &Plan) -> Option<Instant> {
        let tunnel_link = plan.tunnel_link?;
        let mut deadlines = Vec::new();
        let mut needs_tunnel = true;
        for link in (0..LINKS_MAX).filter(|link| plan.direct[*link].is_some()) {
            let proof = self.test_path(peer, plan, link, link);
            needs_tunnel &= proof.verdict() == Verdict::Fails;
            deadlines.push(proof.deadline(now()));
        }
        if needs_tunnel {
            deadlines.push(self.test_path(peer, plan, TUNNEL, tunnel_link).deadline(now()));
        } else {
            self.proofs.remove(&(peer, TUNNEL));
        }
        deadlines.into_iter().min()
    }

    fn test_path(&mut self, peer: VoterId, plan: &Plan, path: usize, link: usize) -> PathProof {
        let direct = plan.direct.get(path).copied().flatten();
        let untested = (direct, if path == TUNNEL { PathProof::of_tunnel() } else { PathProof::of_link() });
        let entry = self.proofs.entry((peer, path)).or_insert(untested);
        if entry.0 != direct {
            *entry = untested;
        }
        let (_, proof) = entry;
        let counter = self.tables.steering().echoes(peer, path);
        let peer_vips = if (self.is_in_cutover)() {
            PeerVips::MayBeMissing
        } else if plan.has_other_configuration {
            PeerVips::MayDiffer
        } else {
            PeerVips::Same
        };
        let reading = Reading {
            echoes: plan.vips.map(|vip| Some(echoes(counter, vip?.is_ipv6()))),
            acknowledgments: self.tables.peer(peer).links[link].ack_received.load(),
            peer_vips,
        };
        proof.observe(now(), reading);
        if proof.begin_probe(now(), reading) {
            let through_tunnel = |index| Candidate { path: tunnel_path(index, self.me, peer), bytes: plan.client_mtu };
            let candidate = if path == TUNNEL { self.tunnel.open().map(through_tunnel) } else { direct };
            if let Some(candidate) = candidate {
                let others = if peer_vips == PeerVips::MayDiffer { &plan.other_vips[..] } else { &[] };
                plan.vips.iter().chain(others).flatten().for_each(|vip| self.sender.send(peer, path, candidate, *vip));
            }
        }
        *proof
    }

    fn publish(&self) {
        let mut findings = Findings { verdicts: BTreeMap::new(), tunnel: self.tunnel.index() };
        for ((peer, path), (_, proof)) in &self.proofs {
            findings.verdicts.entry(*peer).or_default()[*path] = proof.verdict();
        }
        if **self.shared.findings.load() != findings {
            self.shared.findings.store(Arc::new(findings));
            self.node.wake();
        }
    }
}

fn now() -> Instant {
    Instant::from_nanos(clock::now())
}
