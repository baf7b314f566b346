//! Asks another member to check from the client network that only this node answers for its VIPs. A
//! problem is logged, and the VIPs are announced and probed again until it is gone.
//!
//! This file exchanges the messages and interprets the replies. [`Schedule`] decides when to ask.

mod messages;
mod pings;
mod schedule;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

pub use self::{
    messages::{ProbeReply, ProbeRequest},
    schedule::ProbeResult,
};
use self::{
    pings::PingHistory,
    schedule::{RESULT_LIFETIME, Schedule},
};
pub(super) use self::{
    pings::{Clients, Pings},
    schedule::Advice,
};
use super::{
    Finding,
    budget::RateWindow,
    host::{Action, GroupLayout, Host, Layout, MacAddress, ProbeNote, Run},
};
use crate::{
    core::Core,
    exchange::Exchange,
    ids::{Epoch, GroupId, VoterId},
    protocol::Protocol,
    time::Instant,
};

/// After this time without a reply, another member is asked. A prober that is still waiting for the ARP budget gives
/// up then, because its probes would otherwise pile up faster than they end.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTHY_INTERVAL: Duration = Duration::from_secs(2);
/// With many groups, the interval grows to this much per group.
const INTERVAL_PER_GROUP: Duration = Duration::from_millis(200);
/// No probe begins while this many VIPs were asked for by ARP or NDP in the last second. This node's replies
/// pass its switch port, and the requests must fit the prober's budget.
const VIPS_PER_SECOND: usize = 4;
/// The most probes that wait for a reply. Each group has at most one, and the rest are postponed.
const PENDING_MAX: usize = 4_096;

/// What the probes show about a group that runs on this node.
#[derive(Clone, Debug, Default)]
pub(super) struct ProbeSummary {
    /// Whether the first probe is still to come.
    pub awaits_first: bool,
    pub pings: Pings,
    /// When the last conclusive probe was requested.
    pub asked_at: Instant,
    /// Whether the VIPs answered ARP or NDP, if they were asked.
    pub answers_arp: Option<bool>,
    pub failure: Option<ProbeFailure>,
}

#[derive(Clone, Debug)]
pub(super) struct ProbeFailure {
    pub reason: String,
    /// The number of consecutive probes that have failed.
    pub count: u32,
    /// When the last of them was requested.
    pub asked_at: Instant,
}

/// Whether the VIPs of a served group answered ARP or NDP. Newer results sort last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ArpResult {
    at: Instant,
    is_answered: bool,
}

#[derive(Debug)]
pub(super) struct Probes {
    schedules: BTreeMap<GroupId, Schedule>,
    requests: Exchange<GroupId, ()>,
    asked_vips: RateWindow,
    ping_history: PingHistory,
    /// The VIPs that have answered this member's pings, or another's while this node owned them.
    known_to_answer: BTreeSet<IpAddr>,
    /// The last probe of each group in which this node took part, as owner or as prober.
    arp_results: BTreeMap<GroupId, ArpResult>,
}

impl Default for Probes {
    fn default() -> Self {
        Self {
            schedules: BTreeMap::new(),
            requests: Exchange::new(PENDING_MAX),
            asked_vips: RateWindow::default(),
            ping_history: PingHistory::default(),
            known_to_answer: BTreeSet::new(),
            arp_results: BTreeMap::new(),
        }
    }
}

impl Probes {
    pub fn start(&mut self, now: Instant, group: &GroupLayout, epoch: Epoch) {
        self.requests.end_if(|request| request.context == group.id);
        self.schedules.insert(group.id.clone(), Schedule::new(now, group, epoch));
    }

    pub fn repeat_soon(&mut self, now: Instant) {
        for schedule in self.schedules.values_mut() {
            schedule.repeat_soon(now);
        }
    }

    pub fn advise(&mut self, group: &GroupId, advice: Advice) {
        if let Some(schedule) = self.schedules.get_mut(group) {
            schedule.advise(advice);
        }
    }

    pub fn last_result(&self, group: &GroupId, epoch: Epoch) -> Option<&ProbeResult> {
        let schedule = self.schedules.get(group)?;
        if schedule.epoch == epoch { schedule.last_result() } else { None }
    }

    pub fn summary(&self, host: &dyn Host, group: &GroupId) -> ProbeSummary {
        match self.schedules.get(group) {
            Some(schedule) if host.owns(group, schedule.epoch) => schedule.summary(host),
            _ => ProbeSummary { awaits_first: true, ..ProbeSummary::default() },
        }
    }

    /// Returns whether the VIPs answered ARP or NDP in the newest probe of these groups, if it is recent.
    pub fn vips_answer<'a>(&self, now: Instant, groups: impl Iterator<Item = &'a GroupLayout>) -> Option<bool> {
        let newest = groups.filter_map(|group| self.arp_results.get(&group.id)).max()?;
        if now < newest.at + RESULT_LIFETIME { Some(newest.is_answered) } else { None }
    }

    pub fn deadline(&self) -> Option<Instant> {
        let free_at = self.asked_vips.free_at(VIPS_PER_SECOND);
        self.schedules.values().filter_map(|schedule| schedule.begins_at(free_at)).chain(self.requests.deadline()).min()
    }

    pub fn send_due(&mut self, now: Instant, host: &dyn Host, layout: &Layout, actions: &mut Vec<Action>) {
        for request in self.requests.expire(now) {
            if let Some(schedule) = self.schedules.get_mut(&request.context) {
                schedule.on_timeout(now);
            }
        }
        self.schedules.retain(|id, schedule| !schedule.is_due(now) || host.owns(id, schedule.epoch));
        let mut due: Vec<_> = self.schedules.iter_mut().filter(|(_, schedule)| schedule.is_due(now)).collect();
        due.sort_by_key(|(_, schedule)| schedule.due_at());
        for (id, schedule) in due {
            if schedule.begins_at(self.asked_vips.free_at(VIPS_PER_SECOND)) > Some(now) {
                continue;
            }
            if let Some(group) = layout.groups.get(id)
                && let Some(prober) = choose_prober(host, group, schedule.last_prober())
                && let Ok(number) = self.requests.begin(now, REPLY_TIMEOUT, [prober], id.clone())
            {
                schedule.on_sent(now, prober);
                let routed = !group.is_on_one_segment();
                // The failover record would take an early echo request for a client's first packet.
                let ping = routed || schedule.is_recorded();
                let addresses = schedule.sample(&group.vips);
                if !routed {
                    addresses.iter().for_each(|_| self.asked_vips.record(now));
                }
                let request =
                    ProbeRequest { group: id.clone(), epoch: schedule.epoch, number, ping, routed, addresses };
                actions.push(Action::RequestProbe(prober, request));
            } else {
                schedule.on_skipped(now);
            }
        }
    }

    /// Remembers the result of a probe that this member has run, and completes it for the owner.
    pub fn on_probed(&mut self, now: Instant, host: &dyn Host, reply: ProbeReply) -> ProbeReply {
        self.remember(now, host, &reply);
        let pinged = reply.pinged.iter().map(|(address, _)| *address);
        let known_to_answer = pinged.filter(|address| self.known_to_answer.contains(address)).collect();
        ProbeReply { known_to_answer, ..reply }
    }

    pub fn on_reply(&mut self, now: Instant, host: &dyn Host, by: VoterId, reply: &ProbeReply) -> Vec<Action> {
        self.remember(now, host, reply);
        let interval = self.healthy_interval();
        let Some(request) = self.requests.record(by, reply.number, ()) else { return Vec::new() };
        let group = request.context;
        let Some(schedule) = self.schedules.get_mut(&group) else { return Vec::new() };

        let pings = self.ping_history.judge(by, reply, schedule.ping_context());
        self.ping_history.learn(by, reply, &pings);
        schedule.on_pings(&pings);

        // A missing ARP reply also explains a missing echo reply.
        let mut problems = arp_problems(host, reply);
        if problems.is_empty() {
            problems = pings.problems;
        }
        let has_tested_nothing = problems.is_empty() && reply.found.is_empty() && pings.outcome == Pings::Unknown;
        let is_probers_fault =
            !problems.is_empty() && is_silent(host, by, &group) && !is_silent(host, host.me(), &group);
        if has_tested_nothing || is_probers_fault {
            schedule.on_inconclusive(now, by, interval);
            return Vec::new();
        }

        let note = ProbeNote { group: group.clone(), epoch: schedule.epoch, by, problems: problems.clone() };
        let result = ProbeResult {
            by,
            at: now,
            problems,
            pings: pings.outcome,
            answers_arp: answers_arp(host, reply),
            asked_at: schedule.asked_at(),
        };
        let response = schedule.on_result(result, interval);
        let mut actions = Vec::new();
        if response.log {
            actions.push(Action::LogProbe(note.clone()));
        }
        if response.record {
            actions.push(Action::RecordProbe(note));
        }
        if response.announce {
            actions.push(Action::Announce(group));
        }
        actions
    }

    fn healthy_interval(&self) -> Duration {
        let groups = u32::try_from(self.schedules.len()).unwrap_or(u32::MAX);
        HEALTHY_INTERVAL.max(INTERVAL_PER_GROUP * groups)
    }

    fn remember(&mut self, now: Instant, host: &dyn Host, reply: &ProbeReply) {
        self.known_to_answer.extend(reply.answered_pings());
        // The silence of VIPs that no node serves proves nothing about the network.
        if is_served(host, &reply.group, reply.epoch)
            && let Some(is_answered) = answers_arp(host, reply)
        {
            self.arp_results.insert(reply.group.clone(), ArpResult { at: now, is_answered });
        }
    }
}

/// Whether one of a group's [probers](GroupLayout::probers) can probe its VIPs now.
pub fn can_probe(core: &Core, group: &GroupId, is_on_one_segment: bool, member: VoterId) -> bool {
    let Some(report) = core.report_of(member) else { return false };
    let is_online = core.unreachable_mask() & member.bit() == 0;
    let is_draining = core.state().groups.get(group).is_some_and(|state| state.draining() == Some(member));
    let would_ping_itself = is_draining && !is_on_one_segment;
    is_online && report.protocol >= Protocol::RELEASED && !report.has_interface_down(group) && !would_ping_itself
}

/// Chooses the members in turn. Returns `None` if none can probe, or if the VIPs could not answer.
fn choose_prober(host: &dyn Host, group: &GroupLayout, last: Option<VoterId>) -> Option<VoterId> {
    if !host.holds_lease() || host.run(&group.id) == Run::VipsDown {
        return None;
    }
    let mut able = group.probers.clone();
    able.retain(|member| can_probe(host.core(), &group.id, group.is_on_one_segment(), *member));
    match able.iter().find(|member| Some(**member) > last) {
        Some(next) => Some(*next),
        None => able.first().copied(),
    }
}

fn is_silent(host: &dyn Host, member: VoterId, group: &GroupId) -> bool {
    host.reported(member, group).is_some_and(|evidence| evidence.finding == Finding::Silent)
}

/// Whether a group is still in this epoch, and its owner holds a lease.
fn is_served(host: &dyn Host, group: &GroupId, epoch: Epoch) -> bool {
    let Some(state) = host.core().state().groups.get(group) else { return false };
    if state.epoch != epoch {
        return false;
    }
    match state.owner {
        None => false,
        Some(owner) if owner == host.me() => host.holds_lease(),
        Some(owner) => {
            let peer = host.peer(owner);
            peer.sends_heartbeats && peer.holds_lease
        }
    }
}

/// Returns whether any VIP answered ARP or NDP, or `None` if none that should answer was asked.
fn answers_arp(host: &dyn Host, reply: &ProbeReply) -> Option<bool> {
    let expected: Vec<_> = reply.found.iter().filter(|(vip, _)| !host.is_withheld(*vip)).collect();
    if expected.is_empty() { None } else { Some(expected.iter().any(|(_, macs)| !macs.is_empty())) }
}

/// Describes each VIP for which no machine answered, or a machine other than this node.
fn arp_problems(host: &dyn Host, reply: &ProbeReply) -> Vec<String> {
    let mut problems = Vec::new();
    for (vip, macs) in reply.found.iter().filter(|(vip, _)| !host.is_withheld(*vip)) {
        let Some(own) = host.own_macs(&reply.group, *vip) else { continue };
        let foreign: Vec<String> = macs.iter().filter(|mac| !own.contains(mac)).map(format_mac).collect();
        if macs.is_empty() {
            problems.push(format!("no ARP or NDP reply for {vip}"));
        } else if foreign.len() == macs.len() {
            problems.push(format!("{} answers for {vip}", foreign.join(" and ")));
        } else if !foreign.is_empty() {
            problems.push(format!("{} answers for {vip}, in addition to this node", foreign.join(" and ")));
        }
    }
    problems
}

fn format_mac(mac: &MacAddress) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests;
