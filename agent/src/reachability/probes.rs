//! Asks another member to check from the client network that only this node answers for its VIPs. A
//! problem is logged, and the VIPs are announced and probed again until it is gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use tracing::{error, info};

use crate::{
    components::{Action, Component, Context, Event},
    executor::Job,
    node::Snapshot,
    peer_message::{PeerMessage, ProbeReply, ProbeRequest},
};
use baton_api::status::ProbeStatus;
use baton_cluster::{
    core::Core,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
    reachability::Finding,
};
use baton_config::{Config, Group, Voter};
use baton_netlink::link::Mac;
use baton_telemetry::{
    mark::Mark,
    run::{GroupRun, RunState},
};

/// The delay of the first probe, which lets the announcements arrive everywhere.
const FIRST_DELAY: Nanos = 20 * MILLISECOND;
/// The delay between the first probe and the first one with echo requests.
const FIRST_PING_DELAY: Nanos = 3_000 * MILLISECOND;
/// After this time without a reply, another member is asked.
const REPLY_TIMEOUT: Nanos = 2_000 * MILLISECOND;
const HEALTHY_INTERVAL: Nanos = 2_000 * MILLISECOND;
/// With many groups, the interval grows to this much per group.
const INTERVAL_PER_GROUP: Nanos = 200 * MILLISECOND;
/// The interval while a decision waits for the result.
const URGENT_INTERVAL: Nanos = 150 * MILLISECOND;
/// For how long a result says something about the network between the two nodes.
const RESULT_LIFETIME: Nanos = 7_000 * MILLISECOND;
const FAILING_INTERVAL: Nanos = 1_000 * MILLISECOND;
const NO_PROBER_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// The number of consecutive failures that each cause an announcement. After that, the VIPs are
/// announced once per [`LOG_INTERVAL`].
const ANNOUNCEMENTS: u32 = 10;
const LOG_INTERVAL: Nanos = 60_000 * MILLISECOND;
/// The most VIPs of a group that are probed. They share an interface and its announcements.
const PROBED_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Probes {
    groups: BTreeMap<GroupId, Schedule>,
    /// The VIPs from which each member has had an echo reply. For the others a missing reply means
    /// nothing, because a firewall may drop echo requests.
    answered_pings: BTreeSet<(VoterId, IpAddr)>,
    /// The VIPs that have answered this member, or that answered another while this node owned them.
    known_to_answer: BTreeSet<IpAddr>,
    /// When each group was last probed with ARP or NDP by or for this node, and whether it answered.
    neighbor_results: BTreeMap<GroupId, (Nanos, bool)>,
    last_number: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pings {
    /// No answer was to be expected.
    #[default]
    Unknown,
    Answered,
    /// The VIPs have answered before, and none does now.
    Missed,
    /// As `Missed`, and a router says that it has no route.
    NoRoute,
}

/// What the last probe says about a group that runs on this node.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub pings: Pings,
    /// Whether the VIPs answered ARP or NDP.
    pub neighbors: Option<bool>,
    pub problem: Option<String>,
    /// The number of consecutive probes with a problem.
    pub failures: u32,
    pub asked_at: Nanos,
    /// Whether the first probe is still to come.
    pub is_pending: bool,
}

/// The probes of a group that runs on this node.
#[derive(Debug, Default)]
struct Schedule {
    epoch: Epoch,
    next_at: Nanos,
    logged_at: Option<Nanos>,
    /// The number of consecutive probes that found a problem.
    failures: u32,
    /// The number of the probe that waits for its reply.
    pending: Option<u64>,
    prober: Option<VoterId>,
    last: Option<Outcome>,
    asked_at: Nanos,
    has_result: bool,
    /// Whether the failover record has a result.
    is_recorded: bool,
    /// Whether this owner has found out which members get answers to their pings.
    knows_filters: bool,
    serves_clients: bool,
}

#[derive(Debug)]
struct Outcome {
    by: VoterId,
    at: Nanos,
    problems: Vec<String>,
    pings: Pings,
    neighbors: Option<bool>,
    asked_at: Nanos,
}

/// Chooses a member that can probe a group's VIPs. If there are several, it is not `last`.
pub fn choose_prober(core: &Core, config: &Config, group: &Group, last: Option<VoterId>) -> Option<VoterId> {
    let can_probe = |member: &&Voter| {
        let is_attached = if group.is_on_one_segment() {
            group.nodes.contains(&member.id) || member.probe_interface.is_some()
        } else {
            // A draining node would answer its own pings.
            core.state().groups.get(&group.id).is_none_or(|state| state.draining() != Some(member.id))
        };
        let report = core.report_of(member.id).filter(|_| core.unreachable_mask() & member.id.bit() == 0);
        is_attached && report.is_some_and(|it| it.protocol >= Protocol::RELEASED && !it.has_interface_down(&group.id))
    };
    let probers = || config.peers().filter(|_| !group.vips.is_empty()).filter(can_probe).map(|member| member.id);
    probers().find(|id| Some(*id) > last).or_else(|| probers().next())
}

impl Probes {
    /// Returns the result of the last probe of a group that this node serves.
    pub fn status(&self, snapshot: &Snapshot, group: &GroupId) -> Option<ProbeStatus> {
        let schedule = self.groups.get(group).filter(|schedule| snapshot.owned_epoch(group) == Some(schedule.epoch))?;
        let Outcome { by, at, problems, .. } = schedule.last.as_ref()?;
        Some(ProbeStatus {
            by: snapshot.name(*by),
            ago_ns: snapshot.now().saturating_sub(*at),
            problems: problems.clone(),
        })
    }

    pub fn summary(&self, snapshot: &Snapshot, group: &GroupId) -> Summary {
        let Some(schedule) =
            self.groups.get(group).filter(|schedule| snapshot.owned_epoch(group) == Some(schedule.epoch))
        else {
            return Summary { is_pending: true, ..Summary::default() };
        };
        let summary = Summary { is_pending: !schedule.has_result, failures: schedule.failures, ..Summary::default() };
        let Some(last) = &schedule.last else { return summary };
        let problem = last.problems.first().map(|problem| format!("{} reports that {problem}", snapshot.name(last.by)));
        Summary { pings: last.pings, neighbors: last.neighbors, asked_at: last.asked_at, problem, ..summary }
    }

    /// Returns when a group's VIPs were recently probed by or for this node, and whether they answered.
    pub fn vips_answer(&self, now: Nanos, group: &GroupId) -> Option<(Nanos, bool)> {
        self.neighbor_results.get(group).copied().filter(|(at, _)| now < at + RESULT_LIFETIME)
    }

    /// Records whether the gate sees clients being served, and whether a decision waits for a probe.
    pub fn advise(&mut self, group: &GroupId, serves_clients: bool, is_urgent: bool) {
        let Some(schedule) = self.groups.get_mut(group) else { return };
        schedule.serves_clients = serves_clients;
        if is_urgent && schedule.pending.is_none() {
            schedule.next_at = schedule.next_at.min(schedule.asked_at + URGENT_INTERVAL);
        }
    }

    /// Remembers a result, on the prober as on the owner. Returns whether the VIPs answered ARP or NDP.
    fn remember(&mut self, snapshot: &Snapshot, now: Nanos, reply: &ProbeReply) -> Option<bool> {
        self.known_to_answer.extend(reply.pinged.iter().filter(|(_, answered)| *answered).map(|(address, _)| *address));
        let served = reply.found.iter().filter(|(address, _)| !snapshot.active.withheld.has(address));
        let answered = served.map(|(_, macs)| !macs.is_empty()).max()?;
        let state = snapshot.core.state().groups.get(&reply.group).filter(|state| state.epoch == reply.epoch);
        let is_served = state.and_then(|state| state.owner).is_some_and(|owner| {
            if owner == snapshot.me() {
                snapshot.holds_lease()
            } else {
                snapshot.receives_heartbeats(owner) && snapshot.peer(owner).holds_lease
            }
        });
        self.neighbor_results.extend(is_served.then(|| (reply.group.clone(), (now, answered))));
        Some(answered)
    }

    fn on_reply(&mut self, by: VoterId, reply: ProbeReply, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.now);
        let neighbors = self.remember(snapshot, now, &reply);
        let interval = HEALTHY_INTERVAL.max(self.groups.len() as Nanos * INTERVAL_PER_GROUP);
        let Some(schedule) =
            self.groups.get_mut(&reply.group).filter(|schedule| schedule.pending == Some(reply.number))
        else {
            return;
        };
        (schedule.pending, schedule.has_result) = (None, true);
        let (pings, unanswered) = schedule.judge_pings(by, &reply, &mut self.answered_pings);
        let ProbeReply { group, epoch, found, .. } = reply;
        let mut problems: Vec<String> =
            found.iter().filter_map(|(address, macs)| find_problem(snapshot, &group, *address, macs)).collect();
        if problems.is_empty() {
            problems = unanswered;
        }
        let finding = |node| snapshot.core.report_of(node).map(|report| report.reachability.of(&group).finding);
        let is_prober_at_fault =
            finding(by) == Some(Finding::Silent) && finding(snapshot.me()) != Some(Finding::Silent);
        let is_inconclusive =
            if problems.is_empty() { found.is_empty() && pings == Pings::Unknown } else { is_prober_at_fault };
        if is_inconclusive {
            schedule.last.take_if(|last| last.by == by || now >= last.at + RESULT_LIFETIME);
            schedule.next_at = now + interval / 2;
            return;
        }
        let (name, is_first) = (snapshot.name(by), !std::mem::replace(&mut schedule.is_recorded, true));
        let (announce, mark) = if problems.is_empty() {
            let has_recovered = std::mem::take(&mut schedule.failures) > 0;
            (schedule.next_at, schedule.logged_at) = (now + if is_first { FIRST_PING_DELAY } else { interval }, None);
            if has_recovered {
                info!(%group, epoch, probed_by = %name, "VIPs are reachable again");
            }
            // Clients that missed the announcements may still send to another machine.
            (has_recovered, Mark::ProbeSucceeded { group: group.clone(), epoch, by: name })
        } else {
            schedule.next_at = now + FAILING_INTERVAL;
            schedule.failures += 1;
            let (error, is_logged) =
                (problems.join("; "), schedule.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL));
            if is_logged {
                schedule.logged_at = Some(now);
                error!(%group, epoch, probed_by = %name, error, "VIPs may be unreachable; announcing them again");
            }
            let mark = Mark::ProbeFailed { group: group.clone(), epoch, detail: format!("{name}: {error}") };
            (is_logged || schedule.failures <= ANNOUNCEMENTS, mark)
        };
        schedule.last = Some(Outcome { by, at: now, problems, pings, neighbors, asked_at: schedule.asked_at });
        context.actions.extend(is_first.then_some(Action::Mark(now, mark)));
        context.actions.extend(announce.then_some(Action::Job(Job::Announce(group))));
    }
}

impl Schedule {
    /// Evaluates the pings of a probe, and describes each missing answer that was to be expected.
    fn judge_pings(
        &mut self,
        by: VoterId,
        reply: &ProbeReply,
        answered_before: &mut BTreeSet<(VoterId, IpAddr)>,
    ) -> (Pings, Vec<String>) {
        let with_result =
            |wanted| reply.pinged.iter().filter(move |(_, answered)| *answered == wanted).map(|(address, _)| *address);
        answered_before.extend(with_result(true).map(|address| (by, address)));
        let is_answered = with_result(true).next().is_some();
        let is_expected = |address: &IpAddr| {
            answered_before.contains(&(by, *address))
                || (!self.knows_filters && reply.known_to_answer.contains(address))
        };
        let missed: Vec<IpAddr> = with_result(false).filter(is_expected).collect();
        if self.serves_clients
            && reply.no_route.is_empty()
            && !missed.is_empty()
            && self.last.as_ref().is_none_or(|last| last.pings != Pings::NoRoute)
        {
            // A firewall drops the pings, but not the clients' packets.
            answered_before.retain(|(member, address)| *member != by || !missed.contains(address));
            self.knows_filters = true;
            return (if is_answered { Pings::Answered } else { Pings::Unknown }, Vec::new());
        }
        self.knows_filters |= is_answered && missed.is_empty();
        let describe = |address: IpAddr| {
            if reply.no_route.contains(&address) {
                Some(format!("a router has no route to {address}"))
            } else {
                missed
                    .contains(&address)
                    .then(|| format!("{address} no longer responds to ping; check the owner's routes and firewall"))
            }
        };
        let pings = match (is_answered, missed.is_empty()) {
            (true, _) => Pings::Answered,
            (false, true) => Pings::Unknown,
            (false, false) if reply.no_route.is_empty() => Pings::Missed,
            (false, false) => Pings::NoRoute,
        };
        (pings, with_result(false).filter_map(describe).collect())
    }
}

impl Component for Probes {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let soon = context.now + FIRST_DELAY;
        match event {
            Event::GroupStarted(group, epoch) => {
                // Without ARP, the first probe is already a ping.
                let configured = context.snapshot.config().shared.groups.get(group);
                let next_at =
                    if configured.is_none_or(Group::is_on_one_segment) { soon } else { context.now + FIRST_PING_DELAY };
                self.groups.insert(
                    group.clone(),
                    Schedule { epoch: *epoch, next_at, asked_at: context.now, ..Schedule::default() },
                );
            }
            Event::NetworkChanged | Event::ConfigChanged => {
                for schedule in self.groups.values_mut().filter(|schedule| schedule.pending.is_none()) {
                    let earliest = schedule.last.as_ref().map_or(0, |last| last.at + FAILING_INTERVAL);
                    schedule.next_at = schedule.next_at.min(earliest.max(soon));
                }
            }
            Event::Probed(owner, reply) => {
                self.remember(context.snapshot, context.now, reply);
                let pinged = reply.pinged.iter().map(|(address, _)| *address);
                let known_to_answer = pinged.filter(|address| self.known_to_answer.contains(address)).collect();
                context.send(*owner, PeerMessage::ProbeReply(ProbeReply { known_to_answer, ..reply.clone() }));
            }
            Event::Peer(from, message) => match &**message {
                PeerMessage::ProbeRequest(request) => context.act(Action::Probe(*from, request.clone())),
                PeerMessage::ProbeReply(reply) => self.on_reply(*from, reply.clone(), context),
                _ => {}
            },
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.now);
        self.groups
            .retain(|group, schedule| schedule.next_at > now || snapshot.owned_epoch(group) == Some(schedule.epoch));
        for (id, schedule) in self.groups.iter_mut().filter(|(_, schedule)| schedule.next_at <= now) {
            let group = snapshot.config().shared.groups.get(id);
            self.last_number += 1;
            schedule.prober =
                group.and_then(|group| choose_prober(&snapshot.core, snapshot.config(), group, schedule.prober));
            schedule.prober.take_if(|_| !snapshot.holds_lease() || context.runs.get(id).is_some_and(is_restarting));
            schedule.pending = schedule.prober.map(|_| self.last_number);
            schedule.asked_at = now;
            schedule.has_result |= schedule.prober.is_none();
            schedule.last.take_if(|_| schedule.prober.is_none());
            schedule.next_at = now + if schedule.prober.is_some() { REPLY_TIMEOUT } else { NO_PROBER_INTERVAL };
            let Some((prober, group)) = schedule.prober.zip(group) else { continue };
            let routed = !group.is_on_one_segment();
            let request = ProbeRequest {
                group: id.clone(),
                epoch: schedule.epoch,
                number: self.last_number,
                // The failover record would take an early echo request for a client's first packet.
                ping: schedule.is_recorded || routed,
                routed,
                addresses: group.addresses().take(PROBED_MAX).collect(),
            };
            context.send(prober, PeerMessage::ProbeRequest(request));
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.groups.values().map(|schedule| schedule.next_at).min()
    }
}

/// Whether a restart of a resource has taken the VIPs down.
pub fn is_restarting(run: &GroupRun) -> bool {
    let is_down = |state| !matches!(state, RunState::Running | RunState::Unmanaged);
    run.resources.iter().any(|resource| resource.name == baton_config::ADDRESSES && is_down(resource.state))
}

/// Describes the problem with the MAC addresses that answered for a VIP, unless only this node did.
fn find_problem(snapshot: &Snapshot, group: &GroupId, address: IpAddr, macs: &[[u8; 6]]) -> Option<String> {
    let group = snapshot.config().shared.groups.get(group).filter(|_| !snapshot.active.withheld.has(&address))?;
    let network = &snapshot.datapath.network;
    network.find(group.vips.iter().find(|vip| vip.address == address)?.interface.get(&snapshot.me())?)?;
    let virtual_mac = group.virtual_mac.filter(|_| snapshot.datapath.enforced).map(Mac);
    // A bond with ARP load balancing gives each client the address of a different member.
    let is_own = |mac: &Mac| virtual_mac.map_or_else(|| network.is_own(*mac), |own| *mac == own);
    let others: Vec<String> =
        macs.iter().map(|mac| Mac(*mac)).filter(|mac| !is_own(mac)).map(|mac| mac.to_string()).collect();
    if macs.is_empty() {
        return Some(format!("no ARP or NDP reply for {address}"));
    }
    let too = if others.len() < macs.len() { ", in addition to this node" } else { "" };
    (!others.is_empty()).then(|| format!("{} answers for {address}{too}", others.join(" and ")))
}

#[cfg(test)]
mod tests;
