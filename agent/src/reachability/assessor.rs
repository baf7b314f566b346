//! Combines all evidence into one finding per group, and passes the findings to the core.

use std::{collections::BTreeMap, net::IpAddr};

use baton_cluster::{
    entry::Cause,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
    reachability::{Evidence, Finding, Reachability, Verdict},
};
use baton_config::{Announce, Group};
use baton_resources::bgp::check_exports;
use baton_telemetry::run::BgpSession;
use tracing::{info, warn};

use super::{
    delivery::{Delivery, Traffic},
    examination::{Examination, Observation},
    links::LinkWatch,
    probes::{Probes, is_restarting},
};
use crate::{
    components::{Action, Component, Context, Event},
    executor::Job,
    node::Snapshot,
};

const SECOND: Nanos = 1_000 * MILLISECOND;
/// The shortest and the longest time between two assessments.
const INTERVAL: (Nanos, Nanos) = (20 * MILLISECOND, 125 * MILLISECOND);
const DAEMON_INTERVAL: Nanos = 200 * MILLISECOND;
/// Routers remove the routes of a closed session within this time, unless they keep them on purpose.
const WITHDRAWAL_TIME: Nanos = 150 * MILLISECOND;
/// A previous owner has lowered its route's preference by then.
const RETREAT_TIME: Nanos = 400 * MILLISECOND;
/// How long a provider must fail before that counts, because single calls are throttled.
const PROVIDER_TOLERANCE: Nanos = 2 * SECOND;
/// How long a provider's network or a switch may take to follow a new owner.
const PROVIDER_CONFIRM_TIME: Nanos = 15 * SECOND;
const ETHERNET_CONFIRM_TIME: Nanos = 2 * SECOND;
/// How long another owner must have been reached before a node forgets that it was not.
const FAILURE_MEMORY: Nanos = 300 * SECOND;

type TrafficSource = Box<dyn Fn(u32, Epoch) -> Option<Traffic> + Send>;

pub struct Assessor {
    pub probes: Probes,
    traffic: TrafficSource,
    links: BTreeMap<String, LinkWatch>,
    sessions: Option<Result<Vec<BgpSession>, String>>,
    sessions_due: Nanos,
    groups: BTreeMap<GroupId, GroupWatch>,
    reported: Reachability,
    assessed_at: Nanos,
    is_outdated: bool,
}

/// A failure, and since when it has lasted.
#[derive(Debug, Default)]
struct Failure(Option<(Nanos, String)>);

impl Failure {
    fn set(&mut self, now: Nanos, error: Option<String>) {
        self.0 = error.map(|error| (self.0.as_ref().map_or(now, |(since, _)| *since), error));
    }

    fn after(&self, now: Nanos, tolerance: Nanos, finding: Finding) -> Option<Evidence> {
        self.0.as_ref().filter(|(since, _)| now >= since + tolerance).map(|(_, error)| Evidence::new(finding, error))
    }
}

#[derive(Debug, Default)]
struct GroupWatch {
    delivery: Option<Delivery>,
    sessions: Failure,
    exports: Failure,
    assignment: Failure,
    credentials: Failure,
    credentials_checked_at: Nanos,
    credentials_due: Nanos,
    /// Why the last ownership failed, and until when that counts.
    failed_before: Option<(Nanos, String)>,
    /// When an earlier owner's route could last have competed.
    contested_at: Nanos,
    /// The last epoch that was reported as uncontested, or as confirmed on another node.
    settled: Epoch,
}

impl Assessor {
    pub fn new(traffic: impl Fn(u32, Epoch) -> Option<Traffic> + Send + 'static) -> Self {
        let (probes, links, groups, reported) = Default::default();
        Self {
            probes,
            traffic: Box::new(traffic),
            links,
            sessions: None,
            sessions_due: 0,
            groups,
            reported,
            assessed_at: 0,
            is_outdated: false,
        }
    }

    fn on_observation(&mut self, observation: &Observation, context: &Context<'_>) {
        let now = context.now;
        match observation {
            Observation::Link(name, answers) => {
                self.links.get_mut(name).into_iter().for_each(|link| link.on_answers(now, name, answers.as_ref()))
            }
            Observation::RoutingDaemon(sessions) => {
                (self.sessions, self.sessions_due) = (Some(sessions.clone()), now + DAEMON_INTERVAL)
            }
            Observation::Providers(id, result) => {
                let Some((watch, group)) = self.groups.get_mut(id).zip(context.snapshot.config().shared.groups.get(id))
                else {
                    return;
                };
                let is_first_failure = result.is_err() && watch.credentials.0.is_none();
                let interval = group
                    .providers
                    .iter()
                    .map(|provider| provider.verify_interval_ns)
                    .min()
                    .filter(|_| !is_first_failure);
                watch.credentials.set(now, result.clone().err());
                (watch.credentials_checked_at, watch.credentials_due) =
                    (now, now + interval.unwrap_or(PROVIDER_TOLERANCE));
            }
        }
    }

    /// Returns the BGP neighbors on an interface. Those of unnumbered sessions may have no address.
    fn routers<'a>(&'a self, snapshot: &'a Snapshot, name: &'a str) -> impl Iterator<Item = Option<IpAddr>> {
        self.sessions.iter().flatten().flatten().filter_map(move |session| {
            let (address, interface) =
                session.neighbor.split_once('%').unwrap_or((&session.neighbor, &session.neighbor));
            let address = address.parse().ok();
            (interface == name || address.is_some_and(|ip| snapshot.datapath.network.has_own_address(name, ip)))
                .then_some(address)
        })
    }

    fn examine(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.now);
        for name in snapshot.config().me().iter().flat_map(|me| &me.interfaces) {
            let on_link = local_groups(snapshot).filter(|group| has_vip_on(snapshot, group, name));
            let vips_answer =
                on_link.filter_map(|group| self.probes.vips_answer(now, &group.id)).max().map(|(_, answered)| answered);
            let routers = self.routers(snapshot, name).flatten().collect();
            let link = self.links.entry(name.clone()).or_default();
            context.actions.extend(link.update(snapshot, now, name, vips_answer, routers).map(Action::Examine));
        }
        if now >= self.sessions_due && local_groups(snapshot).any(|group| group.announce == Announce::Bgp) {
            self.sessions_due = Nanos::MAX;
            context.act(Action::Examine(Examination::RoutingDaemon));
        }
    }

    /// A group needs every one of its interfaces, except that one uplink is enough for a routed one.
    fn link_evidence(&self, snapshot: &Snapshot, group: &Group) -> Evidence {
        let is_uplink = |name: &str, link: &LinkWatch| {
            group.announce == Announce::Bgp
                && (has_vip_on(snapshot, group, name)
                    || link.has_gateway
                    || self.routers(snapshot, name).next().is_some())
        };
        let (uplinks, others): (Vec<_>, Vec<_>) = self.links.iter().partition(|(name, link)| is_uplink(name, link));
        let counts = |(name, link): &(&String, &LinkWatch)| {
            group.needs_interface(snapshot.me(), name)
                && (link.evidence.is_unreachable() || group.vips.is_empty() || has_vip_on(snapshot, group, name))
        };
        let verdict = |(_, link): &(&String, &LinkWatch)| link.evidence.finding.verdict();
        let worst =
            others.into_iter().filter(counts).chain(uplinks.into_iter().max_by_key(verdict)).min_by_key(verdict);
        worst.map(|(_, link)| link.evidence.clone()).unwrap_or_default()
    }

    fn assess(&mut self, group: &Group, context: &mut Context<'_>) -> Evidence {
        let (snapshot, now, id) = (context.snapshot, context.now, &group.id);
        let link = self.link_evidence(snapshot, group);
        let watch = self.groups.entry(id.clone()).or_default();
        let run = context
            .runs
            .get(id)
            .filter(|run| run.epoch.is_some() && run.epoch == snapshot.owned_epoch(id) && !is_restarting(run));
        let sessions = self.sessions.as_ref().filter(|_| group.announce == Announce::Bgp);
        let needed = || [true, false].map(|ipv4| group.addresses().any(|vip| vip.is_ipv4() == ipv4));
        let check = |has_routes| {
            sessions?
                .as_ref()
                .map_or_else(|error| Some(error.clone()), |all| check_exports(all, needed(), has_routes).err())
        };
        watch.sessions.set(now, check(false));
        watch.exports.set(now, check(true).filter(|_| run.is_some() && watch.sessions.0.is_none()));
        watch.assignment.set(now, run.and_then(|run| run.unconfirmed()?.error.clone()));
        let Some((run, epoch)) = run.and_then(|run| Some((run, run.epoch?))) else {
            return watch.assess_standby(group, link, context);
        };

        if watch.delivery.as_ref().is_none_or(|delivery| delivery.epoch != epoch) {
            (watch.delivery, watch.contested_at) = (None, now);
        }
        watch.refund_ranks(group, epoch, context);
        let delivery = watch.delivery.get_or_insert_with(|| Delivery::new(epoch, now));
        if run.unconfirmed().is_some() || watch.sessions.0.is_some() || !snapshot.holds_lease() || link.is_unreachable()
        {
            delivery.announced_at = now;
        }
        if let Some(traffic) = snapshot.active.slots.of(id).and_then(|slot| (self.traffic)(slot, epoch)) {
            delivery.observe(now, traffic);
        }
        let (probe, confirm_time) = (self.probes.summary(snapshot, id), confirm_time(snapshot, group));
        let owned = if link.is_unreachable() {
            None
        } else if let Some((since, error)) = &watch.sessions.0 {
            let continues = now < since + WITHDRAWAL_TIME || delivery.continues(now, since + WITHDRAWAL_TIME, &probe);
            Some(if continues {
                Evidence::new(Finding::StaleRoute, format!("the routers keep the route, although {error}"))
            } else {
                Evidence::new(Finding::NoRoute, error)
            })
        } else {
            (watch.exports.after(now, confirm_time, Finding::NotDelivered))
                .or_else(|| {
                    watch
                        .assignment
                        .after(now, PROVIDER_TOLERANCE, Finding::NotDelivered)
                        .filter(|_| !delivery.continues(now, 0, &probe))
                })
                .or_else(|| {
                    run.unconfirmed()
                        .map(|_| Evidence::new(Finding::Confirming, "waiting for the announcement to be confirmed"))
                })
                .or_else(|| {
                    delivery.judge(now, &probe, group.has_confirmed_path(), confirm_time).map(|evidence| match evidence
                        .finding
                    {
                        // Without contrary evidence, the provider's answer is enough.
                        Finding::Confirming | Finding::Unverified
                            if !group.providers.is_empty() && !delivery.is_forwarded(now) =>
                        {
                            Evidence::new(Finding::Delivered, "the provider reports the address at this node")
                        }
                        _ => evidence,
                    })
                })
        };
        let evidence = owned.map_or(link, |evidence| Evidence { epoch: Some(epoch), ..evidence });
        let is_urgent = watch.sessions.0.is_some()
            || (evidence.finding == Finding::Confirming
                && snapshot
                    .core
                    .state()
                    .groups
                    .get(id)
                    .is_some_and(|state| matches!(state.cause, Cause::Request | Cause::Standby)));
        self.probes.advise(id, delivery.serves_clients(now), is_urgent);
        // The move that undoes a failed one changes the traffic.
        if snapshot.core.state().groups.get(id).is_some_and(|state| state.movement.is_none()) {
            watch.failed_before =
                (evidence.finding == Finding::NotDelivered).then(|| (now + FAILURE_MEMORY, evidence.reason.clone()));
        }
        evidence
    }
}

impl GroupWatch {
    fn assess_standby(&mut self, group: &Group, link: Evidence, context: &mut Context<'_>) -> Evidence {
        let (snapshot, now, id) = (context.snapshot, context.now, &group.id);
        let state = snapshot.core.state().groups.get(id);
        let epoch = state.map_or(0, |state| state.epoch);
        let owner =
            state.and_then(|state| snapshot.core.report_of(state.owner?)).map(|report| report.reachability.of(id));
        self.delivery = None;
        if !group.providers.is_empty() && now >= self.credentials_due {
            self.credentials_due = Nanos::MAX;
            context.act(Action::Examine(Examination::Providers(id.clone(), epoch)));
        }
        let is_confirmed = owner.is_some_and(|owner| {
            owner.epoch == Some(epoch) && matches!(owner.finding, Finding::Delivered | Finding::Unverified)
        });
        if is_confirmed && std::mem::replace(&mut self.settled, epoch) != epoch {
            context.act(Action::Announced(id.clone(), epoch));
        }
        if let Some((until, _)) = self.failed_before.as_mut().filter(|_| owner.is_some_and(Evidence::is_unreachable)) {
            *until = now + FAILURE_MEMORY;
        }
        self.failed_before.take_if(|(until, _)| now >= *until);
        let failure = (self.sessions.after(now, 0, Finding::NoRoute))
            .or_else(|| self.credentials.after(self.credentials_checked_at, PROVIDER_TOLERANCE, Finding::ProviderFails))
            .or_else(|| {
                self.failed_before
                    .as_ref()
                    .map(|(_, why)| Evidence::new(Finding::FailedBefore, format!("its last takeover failed: {why}")))
            });
        match failure {
            _ if link.is_unreachable() => link,
            Some(failure) => failure,
            None if group.announce == Announce::Bgp => {
                Evidence::new(Finding::Connected, "the routing daemon can export a route")
            }
            None if self.credentials_checked_at != 0 => {
                Evidence::new(Finding::Connected, "the provider accepts the node's calls")
            }
            None => link,
        }
    }

    /// Tells the BGP announcer when no other node can have left a route with a better rank than the worst.
    fn refund_ranks(&mut self, group: &Group, epoch: Epoch, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.now);
        let Some(settings) = snapshot.config().this.bgp.as_ref().filter(|_| group.announce == Announce::Bgp) else {
            return;
        };
        let since = snapshot.core.state().groups.get(&group.id).map_or(0, |state| state.since);
        let has_retreated = |node: &VoterId| {
            let (peer, report) = (snapshot.peer(*node), snapshot.core.report_of(*node));
            let has_session = report.is_some_and(|report| {
                report.protocol >= Protocol::OPERATIONS
                    && matches!(report.reachability.of(&group.id).finding, Finding::Connected | Finding::FailedBefore)
            });
            (snapshot.receives_heartbeats(*node) && peer.gate_index >= since && has_session)
                || now > peer.last_seen.max(snapshot.datapath.started) + settings.settle_time_ns
        };
        if !group.nodes.iter().filter(|node| **node != snapshot.me()).all(has_retreated) {
            self.contested_at = now;
        } else if now >= self.contested_at + RETREAT_TIME && std::mem::replace(&mut self.settled, epoch) != epoch {
            context.act(Action::Job(Job::Uncontested(group.id.clone(), epoch)));
        }
    }
}

impl Component for Assessor {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        self.probes.on_event(event, context);
        match event {
            Event::Examined(observation) => self.on_observation(observation, context),
            Event::ConfigChanged => {
                self.groups.retain(|id, _| local_groups(context.snapshot).any(|group| group.id == *id));
                for watch in self.groups.values_mut() {
                    (watch.credentials, watch.credentials_checked_at, watch.credentials_due, watch.settled) =
                        Default::default();
                }
            }
            Event::Peer(..) | Event::Run(..) | Event::NetworkChanged => {}
            _ => return,
        }
        self.is_outdated = true;
    }

    fn update(&mut self, context: &mut Context<'_>) {
        if context.now >= self.assessed_at + INTERVAL.0 {
            (self.assessed_at, self.is_outdated) = (context.now, false);
            self.examine(context);
            let found: BTreeMap<_, _> =
                local_groups(context.snapshot).map(|group| (group.id.clone(), self.assess(group, context))).collect();
            for (group, Evidence { finding, reason, .. }) in &found {
                match (self.reported.of(group).is_unreachable(), finding.verdict() == Verdict::Unreachable) {
                    (false, true) => warn!(%group, reason, "clients cannot reach this node"),
                    (true, false) => info!(%group, "this node is no longer cut off from clients"),
                    _ => {}
                }
            }
            let found = Reachability::new(found);
            if found != self.reported {
                self.reported = found.clone();
                context.act(Action::Reachability(found));
            }
        }
        self.probes.update(context);
    }

    fn deadline(&self) -> Option<Nanos> {
        let own = self.assessed_at + if self.is_outdated { INTERVAL.0 } else { INTERVAL.1 };
        self.probes.deadline().into_iter().chain((!self.groups.is_empty()).then_some(own)).min()
    }
}

fn local_groups(snapshot: &Snapshot) -> impl Iterator<Item = &Group> {
    snapshot.config().shared.groups.values().filter(|group| group.nodes.contains(&snapshot.me()))
}

fn has_vip_on(snapshot: &Snapshot, group: &Group, name: &str) -> bool {
    group.vips.iter().any(|vip| vip.interface.get(&snapshot.me()).is_some_and(|interface| interface == name))
}

fn confirm_time(snapshot: &Snapshot, group: &Group) -> Nanos {
    match (group.announce, &snapshot.config().this.bgp) {
        _ if !group.providers.is_empty() => PROVIDER_CONFIRM_TIME,
        (Announce::Bgp, Some(settings)) => settings.confirm_time_ns,
        (Announce::Arp, _) => ETHERNET_CONFIRM_TIME,
        // An external load balancer follows in its own time.
        _ => Nanos::MAX / 2,
    }
}
