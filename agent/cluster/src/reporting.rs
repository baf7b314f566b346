//! Builds and sends this voter's report, and keeps and queries the reports of the others.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    adaptation::Delays,
    command::{Command, ReceiveFailure},
    core::IDLE_STEP_MAX,
    failover::promises::Promises,
    health::{assessment::Assessments, table::Table},
    ids::{GroupId, Incarnation, Index, MILLISECOND, Nanos, Role, VoterId},
    message::{Message, Report, Routing},
    protocol::Protocol,
    step::{context::Context, output::StepOutput},
    transition::Transitions,
};

/// The interval at which an unchanged report is repeated, for voters that were not connected when
/// it changed. An established connection retransmits lost data by itself.
const RESEND_INTERVAL: Nanos = 100 * MILLISECOND;
/// The interval in an idle cluster. A cluster counts as idle after this long without a change.
const IDLE_RESEND_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// The report of an idle voter waits for its next step, and so needs no wake-up of its own.
const IDLE_SLACK: Nanos = IDLE_STEP_MAX + 5 * MILLISECOND;

/// A voter whose reports have been missing for this long is not connected.
pub(super) const OVERDUE: Nanos = 5 * IDLE_RESEND_INTERVAL / 2;

/// Tracks when this voter's report must be sent again.
#[derive(Clone, Debug, Default)]
pub(super) struct Reporter {
    due: Nanos,
    sequence: u64,
    /// The last applied index and the sum of the peers' incarnations. `latest_at` is when these or
    /// the report last changed.
    latest: (Index, Incarnation),
    latest_at: Nanos,
}

impl Reporter {
    /// Sends this voter's report if it has changed or is due. Returns the report with its sequence
    /// number.
    pub(super) fn step(&mut self, ctx: &Context<'_>, report: Report, out: &mut StepOutput<'_>) -> Report {
        let known = ctx.reports.get(&ctx.me());
        let report = Report { sequence: self.sequence, ..report };
        let changed = known.is_none_or(|known| !report.repeats(known));
        // A peer that has restarted has lost all reports.
        let starts = ctx.view.peers.values().fold(0, |sum: Incarnation, peer| sum.wrapping_add(peer.incarnation));
        if std::mem::replace(&mut self.latest, (report.applied, starts)) != self.latest || changed {
            self.latest_at = ctx.now;
            self.due = self.due.min(ctx.now + RESEND_INTERVAL);
        }
        let is_idle = ctx.now >= self.latest_at + IDLE_RESEND_INTERVAL;
        let report = if changed || ctx.now >= self.due {
            self.sequence += 1;
            self.due = ctx.now + if is_idle { IDLE_RESEND_INTERVAL } else { RESEND_INTERVAL };
            let report = Report { sequence: self.sequence, ..report };
            for to in ctx.others() {
                out.push(Command::Send { to, message: Message::Report(report.clone()) });
            }
            report
        } else {
            report
        };
        out.wake_at(self.due + if is_idle { IDLE_SLACK } else { 0 });
        report
    }
}

/// Builds this voter's report.
pub(super) fn own_report(
    ctx: &Context<'_>,
    promises: &Promises,
    transitions: &Transitions,
    conditions: &Table,
    assessments: &Assessments,
    leaving: bool,
) -> Report {
    let is_node = ctx.settings.role == Role::Node;
    // In a two-node cluster, the node that is alone assigns nothing to the other until they are a
    // pair again.
    let follows = ctx.state.peer_running_alone(ctx.me()).is_some();
    let mut report = Report {
        sequence: 0,
        incarnation: ctx.incarnation(),
        unreachable: ctx.unreachable_mask(),
        promising: promises.mask(),
        applied: ctx.state.applied,
        ready: ctx.started() && !leaving && !follows,
        interfaces_up: !is_node || ctx.view.interfaces_up,
        unaffected_groups: ctx.view.unaffected_groups.clone(),
        same_configuration: !ctx.view.configuration_differs,
        refused_groups: if is_node { transitions.refused_groups(ctx) } else { Vec::new() },
        stopping: transitions.briefly_stopping(ctx),
        overloads: transitions.overloads(),
        conditions: conditions.reported(),
        sent_at: ctx.now,
        warnings: conditions.released_warnings(),
        flapping: conditions.released_flapping(),
        reachability: transitions.reachability.clone(),
        steers: ctx.view.steers,
        routers: ctx.view.routers.clone(),
        running: running_dependencies(ctx, transitions),
        protocol: Protocol::CURRENT,
        cannot_stop: if is_node { transitions.cannot_stop() } else { Vec::new() },
        disk_hangs: ctx.view.disk_hangs,
        write_ns: ctx.view.progress.write_ns,
        stores_vote: ctx.view.progress.is_writing && ctx.view.raft.leader.is_none(),
        keys: ctx.settings.keys.clone(),
        pairs_with: ctx.settings.pairs_with,
        disconnected: ctx.disconnected_mask(),
        cannot_fence: ctx.view.cannot_fence | unpermitted_mask(ctx),
        kept_off: ctx.view.kept_off,
        changes: ctx.own_changes(),
        rejects_log: ctx.view.tie_breaker.rejects_log,
        stopped: stopped_mask(ctx),
        separate_links: ctx.view.separate_links,
        withholds_disputed_vips: ctx.view.configuration_differs && ctx.view.withholds_disputed_vips,
        ..Report::default()
    };
    if ctx.settings.timing.is_adaptive {
        // No client depends on an arbiter's lease.
        report.delays = Some(if is_node { ctx.view.delays } else { Delays::default() });
    }
    for (id, failure) in transitions.receive_failures(ctx.now) {
        report.unready.push((id.clone(), failure.to_string()));
        if let ReceiveFailure::RefusedByOwner(_) = failure {
            report.refused_by_owner.push(id.clone());
        }
    }
    add_assessments(&mut report, ctx, assessments);
    report
}

/// Writes this node's assessments into the fields that the leader of every version reads.
fn add_assessments(report: &mut Report, ctx: &Context<'_>, assessments: &Assessments) {
    for (id, assessment) in assessments {
        if assessment.score != 0 {
            report.checks.push((id.clone(), assessment.score));
        }
        if let Some(veto) = assessment.veto {
            report.vetoes.push((id.clone(), veto));
        }
        if let Some(reason) = &assessment.unready
            && report.unready_reason(id).is_none()
        {
            report.unready.push((id.clone(), reason.clone()));
        }
        if let Some(reason) = &assessment.degraded
            && report.unready_reason(id).is_none()
        {
            report.unready.push((id.clone(), reason.clone()));
            report.degraded.push(id.clone());
        }
        if let Some(keys) = &assessment.shortfalls {
            report.shortfalls.push((id.clone(), keys.clone()));
        }
        if assessment.is_last_choice {
            report.last_choice.push(id.clone());
        }
        if !assessment.lacks_interface && ctx.view.partly_affected.contains_key(id) {
            report.unaffected_groups.push(id.clone());
        }
    }
}

/// Returns the other voters whose last report announced a clean stop. An agent that has started
/// since then takes the word of the others.
fn stopped_mask(ctx: &Context<'_>) -> u16 {
    let has_stopped = |voter: &VoterId| match ctx.reports.get(voter) {
        Some(own) => own.stopped & voter.bit() != 0,
        None => ctx.reports.values().any(|report| report.stopped & voter.bit() != 0),
    };
    ctx.others().filter(has_stopped).fold(0, |mask, voter| mask | voter.bit())
}

/// Returns the bit of the other node of a pair, if this node has no permission to fence it.
fn unpermitted_mask(ctx: &Context<'_>) -> u16 {
    ctx.pair().filter(|pair| !pair.uses_network() && !ctx.view.tie_breaker.may_fence).map_or(0, |pair| pair.other.bit())
}

/// Returns the running groups that other groups depend on. Nothing needs the rest, and listing them
/// would cause more reports.
fn running_dependencies(ctx: &Context<'_>, transitions: &Transitions) -> Vec<GroupId> {
    let constraints = ctx.settings.groups.iter().map(|g| &g.constraints);
    let dependencies: BTreeSet<&GroupId> = constraints.flat_map(|c| c.after.iter().chain(&c.prefer_after)).collect();
    transitions.running().filter(|id| dependencies.contains(id)).cloned().collect()
}

/// Keeps the newest report of each voter, regardless of the order of arrival.
pub(super) fn keep_newest(reports: &mut BTreeMap<VoterId, Report>, from: VoterId, mut report: Report) {
    report.refused_groups.sort();
    let age = |r: &Report| (r.incarnation, r.sequence);
    if reports.get(&from).is_none_or(|known| age(known) < age(&report)) {
        reports.insert(from, report);
    }
}

/// See [`crate::core::Core::would_steer`].
pub(super) fn would_steer(ctx: &Context<'_>, group: &GroupId, to: VoterId) -> bool {
    let Some(owner) = ctx.state.groups.get(group).and_then(|g| g.owner) else {
        return false;
    };
    let steers = |node: VoterId, peer: VoterId| ctx.reports.get(&node).is_some_and(|r| r.steers & peer.bit() != 0);
    steers(owner, to) && steers(to, owner)
}

/// See [`crate::core::Core::routing`].
pub(super) fn routing(ctx: &Context<'_>, group: &GroupId) -> Option<Routing> {
    let report = ctx.reports.get(&ctx.state.groups.get(group)?.owner?)?;
    report.routers.iter().find(|(id, _)| id == group).map(|(_, routing)| *routing)
}

/// See [`crate::core::Core::cannot_stop_mask`].
pub(super) fn cannot_stop_mask(ctx: &Context<'_>) -> u16 {
    ctx.reports
        .iter()
        .filter(|(_, report)| !report.cannot_stop.is_empty())
        .fold(0, |mask, (voter, _)| mask | voter.bit())
}

/// See [`crate::core::Core::kept_off_elsewhere`].
pub(super) fn kept_off_elsewhere(ctx: &Context<'_>) -> u16 {
    let reports = ctx.reports.iter().filter(|(voter, _)| **voter != ctx.me());
    reports.fold(0, |mask, (voter, report)| {
        mask | report.kept_off & if ctx.is_reachable(*voter) { u16::MAX } else { voter.bit() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_report_does_not_replace_a_newer_one() {
        let of = |incarnation, sequence| Report { incarnation, sequence, ..Report::default() };
        let mut reports = BTreeMap::new();
        let from = VoterId(2);
        for (report, kept) in [
            (of(1, 5), of(1, 5)),
            (of(1, 4), of(1, 5)),
            (of(1, 6), of(1, 6)),
            (of(2, 1), of(2, 1)),
            (of(1, 9), of(2, 1)),
        ] {
            keep_newest(&mut reports, from, report);
            assert_eq!(reports[&from], kept);
        }
    }
}
