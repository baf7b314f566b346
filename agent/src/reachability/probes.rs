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
};
use baton_config::{Config, Group, Voter};
use baton_netlink::link::Mac;
use baton_telemetry::mark::Mark;

/// The delay of the first probe, which lets the announcements arrive everywhere.
const FIRST_DELAY: Nanos = 20 * MILLISECOND;
/// The delay between the first probe and the first one with echo requests.
const FIRST_PING_DELAY: Nanos = 3_000 * MILLISECOND;
/// After this time without a reply, another member is asked.
const REPLY_TIMEOUT: Nanos = 2_000 * MILLISECOND;
const HEALTHY_INTERVAL: Nanos = 60_000 * MILLISECOND;
const FAILING_INTERVAL: Nanos = 1_000 * MILLISECOND;
const NO_PROBER_INTERVAL: Nanos = 5_000 * MILLISECOND;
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
    last_number: u64,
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
}

#[derive(Debug)]
struct Outcome {
    by: VoterId,
    at: Nanos,
    problems: Vec<String>,
}

/// Chooses a member that can probe a group's VIPs. If there are several, it is not `last`.
pub fn choose_prober(core: &Core, config: &Config, group: &Group, last: Option<VoterId>) -> Option<VoterId> {
    let can_probe = |member: &&Voter| {
        let is_attached = group.nodes.contains(&member.id) || member.probe_interface.is_some();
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
        let Outcome { by, at, problems } = schedule.last.as_ref()?;
        Some(ProbeStatus {
            by: snapshot.name(*by),
            ago_ns: snapshot.now().saturating_sub(*at),
            problems: problems.clone(),
        })
    }

    fn on_reply(&mut self, by: VoterId, reply: ProbeReply, context: &mut Context<'_>) {
        let (ProbeReply { group, epoch, number, found, pinged }, now) = (reply, context.now);
        let mut problems: Vec<String> =
            found.iter().filter_map(|(address, macs)| find_problem(context.snapshot, &group, *address, macs)).collect();
        for (address, answered) in pinged.iter().copied() {
            if answered {
                self.answered_pings.insert((by, address));
            } else if problems.is_empty() && self.answered_pings.contains(&(by, address)) {
                problems.push(format!("{address} no longer responds to ping; check the owner's routes and firewall"));
            }
        }
        let Some(schedule) = self.groups.get_mut(&group).filter(|schedule| schedule.pending == Some(number)) else {
            return;
        };
        schedule.pending = None;
        let has_pinged = pinged.iter().any(|(address, _)| self.answered_pings.contains(&(by, *address)));
        if found.is_empty() && !has_pinged {
            // The member is not on this network after all, or no ping has ever been answered.
            schedule.next_at = now + NO_PROBER_INTERVAL;
            return;
        }
        let (name, is_first) = (context.snapshot.name(by), schedule.last.is_none());
        let (announce, mark) = if problems.is_empty() {
            let has_recovered = std::mem::take(&mut schedule.failures) > 0;
            (schedule.next_at, schedule.logged_at) =
                (now + if is_first { FIRST_PING_DELAY } else { HEALTHY_INTERVAL }, None);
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
        schedule.last = Some(Outcome { by, at: now, problems });
        context.actions.extend(is_first.then_some(Action::Mark(now, mark)));
        context.actions.extend(announce.then_some(Action::Job(Job::Announce(group))));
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
                self.groups.insert(group.clone(), Schedule { epoch: *epoch, next_at, ..Schedule::default() });
            }
            Event::NetworkChanged | Event::ConfigChanged => {
                for schedule in self.groups.values_mut().filter(|schedule| schedule.pending.is_none()) {
                    let earliest = schedule.last.as_ref().map_or(0, |last| last.at + FAILING_INTERVAL);
                    schedule.next_at = schedule.next_at.min(earliest.max(soon));
                }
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
            schedule.pending = schedule.prober.map(|_| self.last_number);
            schedule.next_at = now + if schedule.prober.is_some() { REPLY_TIMEOUT } else { NO_PROBER_INTERVAL };
            let Some((prober, group)) = schedule.prober.zip(group) else { continue };
            let routed = !group.is_on_one_segment();
            let request = ProbeRequest {
                group: id.clone(),
                epoch: schedule.epoch,
                number: self.last_number,
                // The failover record would take an early echo request for a client's first packet.
                ping: schedule.last.is_some() || routed,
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
