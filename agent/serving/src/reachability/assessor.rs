//! Runs the pure [`reachability::Assessor`] as a component, by translating its events and actions.

use baton_api::status::ProbeStatus;
use baton_cluster::{
    ids::{Epoch, GroupId, Nanos},
    reachability::{
        self,
        host::{self, ProbeNote, Traffic},
    },
    time::{Instant, nanos},
};
use baton_telemetry::mark::Mark;
use tracing::{error, info, warn};

use super::{
    examination::Observation,
    layout::layout,
    readings::{Readings, Sources},
};
use crate::{
    components::{Action, Component, Context, Event},
    executor::Job,
    node::Snapshot,
    peer_message::PeerMessage,
};

pub struct Assessor {
    state: reachability::Assessor,
    sources: Sources,
}

impl Assessor {
    /// `traffic` reads the gate's records of a slot and an epoch.
    pub fn new(traffic: impl Fn(u32, Epoch) -> Option<Traffic> + Send + 'static) -> Self {
        let sources = Sources { traffic: Box::new(traffic), sessions: None };
        Self { state: reachability::Assessor::default(), sources }
    }

    /// Returns the result of the last probe of a group that this node serves.
    pub fn probe_status(&self, snapshot: &Snapshot, group: &GroupId) -> Option<ProbeStatus> {
        let last = self.state.last_probe(group, snapshot.owned_epoch(group)?)?;
        Some(ProbeStatus {
            by: snapshot.name(last.by),
            ago_ns: nanos(Instant::from_nanos(snapshot.now()).since(last.at)),
            problems: last.problems.clone(),
        })
    }

    fn on_observation(&mut self, now: Instant, observation: &Observation) {
        match observation {
            Observation::Link(interface, answers) => self.state.on_link_tested(now, interface, answers.as_ref()),
            Observation::RoutingDaemon(sessions) => {
                self.sources.sessions = Some(sessions.clone());
                self.state.on_daemon_queried(now);
            }
            Observation::Providers(group, result) => self.state.on_providers_tested(now, group, result.clone()),
        }
    }
}

impl Component for Assessor {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let now = Instant::from_nanos(context.now);
        let host = Readings { snapshot: context.snapshot, runs: context.runs, sources: &self.sources };
        match event {
            Event::ConfigChanged => self.state.on_configured(now, layout(context.snapshot.config())),
            Event::NetworkChanged => self.state.on_network_changed(now),
            Event::GroupStarted(group, epoch) => self.state.on_group_started(now, group, *epoch),
            Event::Examined(observation) => self.on_observation(now, observation),
            Event::Probed(owner, reply) => perform(self.state.on_probed(now, &host, *owner, reply.clone()), context),
            Event::Peer(from, message) => match &**message {
                PeerMessage::ProbeRequest(request) => context.act(Action::Probe(*from, request.clone())),
                PeerMessage::ProbeReply(reply) => {
                    for action in self.state.on_probe_reply(now, &host, *from, reply) {
                        perform(action, context);
                    }
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let host = Readings { snapshot: context.snapshot, runs: context.runs, sources: &self.sources };
        for action in self.state.update(Instant::from_nanos(context.now), &host) {
            perform(action, context);
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.state.deadline().map(Instant::as_nanos)
    }
}

fn perform(action: host::Action, context: &mut Context<'_>) {
    match action {
        host::Action::Examine(examination) => context.act(Action::Examine(examination)),
        host::Action::RequestProbe(to, request) => context.send(to, PeerMessage::ProbeRequest(request)),
        host::Action::ReplyToProbe(to, reply) => context.send(to, PeerMessage::ProbeReply(reply)),
        host::Action::Announce(group) => context.act(Action::Job(Job::Announce(group))),
        host::Action::Report(found) => context.act(Action::Reachability(found)),
        host::Action::Uncontested(group, epoch) => context.act(Action::Job(Job::Uncontested(group, epoch))),
        host::Action::ServedElsewhere(group, epoch) => context.act(Action::Announced(group, epoch)),
        host::Action::RecordProbe(ProbeNote { group, epoch, by, problems }) => {
            let by = context.snapshot.name(by);
            let mark = if problems.is_empty() {
                Mark::ProbeSucceeded { group, epoch, by }
            } else {
                Mark::ProbeFailed { group, epoch, detail: format!("{by}: {}", problems.join("; ")) }
            };
            context.act(Action::Mark(context.now, mark));
        }
        // The group has moved during the probe.
        host::Action::LogProbe(note) if context.snapshot.owned_epoch(&note.group) != Some(note.epoch) => {}
        host::Action::LogProbe(ProbeNote { group, epoch, by, problems }) => {
            let probed_by = context.snapshot.name(by);
            if problems.is_empty() {
                info!(%group, epoch, %probed_by, "VIPs are reachable again");
            } else {
                let error = problems.join("; ");
                error!(%group, epoch, %probed_by, error, "VIPs may be unreachable; announcing them again");
            }
        }
        host::Action::LogChange(group, evidence) => {
            if evidence.is_unreachable() {
                warn!(%group, reason = evidence.reason, "clients cannot reach this node");
            } else {
                info!(%group, "this node is no longer cut off from clients");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_cluster::ids::MILLISECOND;

    use super::*;
    use crate::{
        components::testing::{B, Fixture, OWN_MAC, VIP, add_key, cluster, sent, web},
        peer_message::{ProbeReply, ProbeRequest},
    };

    const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 9];

    /// Starts the group, and returns the problems after `mac` has answered its first probe.
    fn problems_after_answer(mut node: Fixture, mac: [u8; 6]) -> Vec<String> {
        let mut assessor = Assessor::new(|_, _| None);
        node.deliver(&mut assessor, Event::ConfigChanged);
        node.deliver(&mut assessor, Event::GroupStarted(web(), 1));
        node.pass(20 * MILLISECOND);
        let mut actions = node.update(&mut assessor);
        actions.retain(|action| matches!(action, Action::Send(..)));
        let messages = sent(actions);
        let [(B, PeerMessage::ProbeRequest(request))] = &messages[..] else { panic!("{messages:?}") };
        node.receive(&mut assessor, B, PeerMessage::ProbeReply(ProbeReply::new(request, vec![(VIP, vec![mac])])));
        assessor.probe_status(&node.snapshot(), &web()).unwrap().problems
    }

    #[test]
    fn only_the_virtual_mac_may_answer_for_a_group_that_has_one() {
        assert!(problems_after_answer(Fixture::new(&cluster()), OWN_MAC).is_empty());
        let text = add_key(&cluster(), "web", "virtual_mac = \"02:00:00:00:00:09\"");
        assert!(problems_after_answer(Fixture::new(&text), OTHER_MAC).is_empty());
        assert_eq!(problems_after_answer(Fixture::new(&text), OWN_MAC).len(), 1);
    }

    #[test]
    fn another_machine_may_answer_for_a_withheld_vip() {
        let mut node = Fixture::new(&cluster());
        node.active.withheld.moved.insert(VIP);
        assert!(problems_after_answer(node, OTHER_MAC).is_empty());
    }

    #[test]
    fn an_arbiter_without_a_probe_interface_is_not_a_prober() {
        assert_eq!(layout(Fixture::new(&cluster()).snapshot().config()).groups[&web()].probers, [B]);
    }

    #[test]
    fn the_request_of_another_owner_goes_to_the_listener() {
        let request =
            ProbeRequest { group: web(), epoch: 2, number: 7, ping: true, addresses: vec![VIP], routed: false };
        let message = PeerMessage::ProbeRequest(request.clone());
        let actions = Fixture::new(&cluster()).receive(&mut Assessor::new(|_, _| None), B, message);
        assert!(matches!(&actions[..], [Action::Probe(B, passed)] if *passed == request), "{actions:?}");
    }
}
