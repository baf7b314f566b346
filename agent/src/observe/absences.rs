//! Observes whether a node returns after it has lost its groups, and counts the false alarms.

use std::collections::{BTreeMap, VecDeque};

use tracing::info;

use baton_api::status::FalseAlarm;
use baton_cluster::{
    command::ClusterEvent,
    entry::Cause,
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_config::DEFAULT_CONNECTION_GRACE;
use baton_serving::{
    components::{Action, Component, Context, Event},
    node::Snapshot,
    peer_message::{PeerMessage, Return},
};
use baton_telemetry::{
    absence::{Absence, OwnerAbsence},
    notice::{Notice, NoticeKind},
};

/// A longer absence is an outage that deserved its failover.
const FALSE_ALARM_MAX: Nanos = 30_000 * MILLISECOND;
/// How long a false alarm is reported.
const REMEMBERED_FOR: Nanos = 24 * 3_600_000 * MILLISECOND;
const REMEMBERED_MAX: usize = 100;

#[derive(Debug)]
struct Away {
    since: Nanos,
    cause: Cause,
    incarnation: Option<Incarnation>,
    epochs: BTreeMap<String, Epoch>,
    /// How long the node is waited for, or `None` once it has been reported as lost.
    timeout: Option<Nanos>,
    /// When the fault ended. The node has returned once it also has a lease again.
    ended_at: Option<Nanos>,
    has_crashed: bool,
}

#[derive(Debug, Default)]
pub struct Absences {
    away: BTreeMap<VoterId, Away>,
    /// The epochs that this node lost in its last absence, which every other member reports.
    own_epochs: BTreeMap<String, Epoch>,
    /// When each false alarm ended, its node, and its length.
    false_alarms: VecDeque<(Nanos, VoterId, Nanos)>,
}

impl Absences {
    /// Returns the recent false alarms, oldest first.
    pub fn false_alarms(&self, snapshot: &Snapshot) -> Vec<FalseAlarm> {
        let describe = |&(at, node, away_ns): &(Nanos, VoterId, Nanos)| FalseAlarm {
            node: snapshot.name(node),
            away_ns,
            age_ns: snapshot.now().saturating_sub(at),
        };
        self.false_alarms.iter().map(describe).filter(|alarm| alarm.age_ns < REMEMBERED_FOR).collect()
    }

    fn begin(&mut self, context: &Context<'_>, node: VoterId, group: &GroupId, epoch: Epoch, cause: Cause) {
        let (core, now) = (&context.snapshot.core, context.now);
        let (since, lost_epoch) = match cause {
            Cause::InterfaceDown => (now, epoch),
            Cause::Hung => (now.saturating_sub(core.hang_timeout_ns()), epoch - 1),
            Cause::Unreachable | Cause::NoLease | Cause::Restart => {
                // The decision takes a hold, even if the heartbeats have resumed since.
                (context.snapshot.peer(node).last_seen.min(now.saturating_sub(core.hold_ns())), epoch - 1)
            }
            Cause::Initial | Cause::Request | Cause::Standby | Cause::Shutdown | Cause::Resource => return,
        };
        let away = self.away.entry(node).or_insert_with(|| Away {
            since: since.max(context.snapshot.datapath.started),
            cause,
            incarnation: core.state().incarnation(node),
            epochs: BTreeMap::new(),
            timeout: Some(DEFAULT_CONNECTION_GRACE),
            ended_at: None,
            has_crashed: false,
        });
        away.epochs.insert(group.to_string(), lost_epoch);
        away.timeout = away.timeout.map(|timeout| timeout.max(core.settings().connection_grace(group)));
    }

    fn record_return(&mut self, context: &mut Context<'_>, node: VoterId, returned: Return) {
        if returned.is_false_alarm {
            if self.false_alarms.len() == REMEMBERED_MAX {
                self.false_alarms.pop_front();
            }
            self.false_alarms.push_back((context.now, node, returned.away_ns));
        }
        let absence = Absence { returned: true, away_ns: returned.away_ns, is_lower_bound: returned.is_lower_bound };
        record(context, node, absence, returned.epochs);
    }
}

impl Component for Absences {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let me = context.snapshot.me();
        match event {
            Event::Cluster(ClusterEvent::OwnerChanged { group, epoch, from: Some(node), cause, .. }) if *node != me => {
                self.begin(context, *node, group, *epoch, *cause);
            }
            Event::Peer(_, message) => {
                if let PeerMessage::Returned(returned) = &**message
                    && returned.epochs != self.own_epochs
                {
                    self.own_epochs.clone_from(&returned.epochs);
                    self.record_return(context, me, returned.clone());
                }
            }
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.snapshot.now());
        for (node, mut away) in std::mem::take(&mut self.away) {
            if let Some(evidence) = snapshot.core.crash_evidence(node).filter(|_| !away.has_crashed) {
                info!(node = %node.name(), evidence = evidence.describe(), "the previous owner appears to have crashed");
                away.has_crashed = true;
            }
            let peer = snapshot.peer(node);
            let has_links = snapshot.core.report_of(node).is_some_and(|report| report.interfaces_up);
            let has_ended = snapshot.receives_heartbeats(node)
                && peer.progress_changed_at > away.since
                && (has_links || away.cause != Cause::InterfaceDown);
            away.ended_at = has_ended.then(|| away.ended_at.unwrap_or(now));
            let has_rejoined = peer.holds_lease && Some(peer.gate_index) >= snapshot.core.state().concluded(node);
            let is_lower_bound = away.since <= snapshot.datapath.started;
            match away.ended_at {
                Some(ended_at) if has_rejoined => {
                    let away_ns = ended_at.saturating_sub(away.since);
                    let was_paused = away.incarnation == Some(peer.incarnation)
                        && !matches!(away.cause, Cause::InterfaceDown | Cause::Restart);
                    let returned = Return {
                        away_ns,
                        epochs: away.epochs,
                        is_false_alarm: was_paused && !is_lower_bound && away_ns <= FALSE_ALARM_MAX,
                        is_lower_bound,
                    };
                    if snapshot.supports(node, Protocol::GRACE) {
                        context.send(node, PeerMessage::Returned(returned.clone()));
                    }
                    self.record_return(context, node, returned);
                    continue;
                }
                Some(_) => {}
                None => {
                    if let Some(away_ns) = away.timeout.take_if(|timeout| now >= away.since + *timeout) {
                        let absence = Absence { returned: false, away_ns, is_lower_bound };
                        record(context, node, absence, away.epochs.clone());
                    }
                }
            }
            self.away.insert(node, away);
        }
    }
}

fn record(context: &mut Context<'_>, node: VoterId, absence: Absence, epochs: BTreeMap<String, Epoch>) {
    let name = context.snapshot.name(node);
    let kind = if absence.returned { NoticeKind::OwnerReturned } else { NoticeKind::OwnerLost };
    let notice = Notice::for_node(kind, name.clone(), absence.describe(&name));
    context.act(Action::Notice(Notice { old_owner: Some(OwnerAbsence { absence, epochs }), ..notice }));
}
