//! What the voters report to one another: the newest report of each, and when this one is sent again.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    command::Command,
    ids::{GroupId, Incarnation, Index, MILLISECOND, Nanos, Role, VoterId},
    message::{Message, Report},
    promises::Promises,
    protocol::Protocol,
    situation::Situation,
    step_output::Out,
    transition::Transitions,
};

/// Between two reports that say nothing new: for voters that were not connected when there was news. What is lost on a connection is sent
/// again by the connection itself.
const AGAIN: Nanos = 100 * MILLISECOND;
/// For so long after anything has happened; from then on an idle cluster repeats at this pace.
const AGAIN_WHEN_IDLE: Nanos = 1_000 * MILLISECOND;

/// A voter whose reports have been missing for this long is not connected.
pub(super) const OVERDUE: Nanos = 5 * AGAIN_WHEN_IDLE / 2;

/// When and as what the own report was last sent.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    due: Nanos,
    sequence: u64,
    /// The last entry applied and the sum of the peers' incarnations, and when either changed or there was news.
    latest: (Index, Incarnation),
    latest_at: Nanos,
}

impl Reporter {
    /// Sends the own report if it says something new or is due. Returns what belongs into the table.
    pub(super) fn step(&mut self, situation: &Situation<'_>, report: Report, out: &mut Out<'_>) -> Report {
        let known = situation.reports.get(&situation.me());
        let report = Report { sequence: self.sequence, ..report };
        // An entry that was applied is no news: the beats carry indices.
        let news = known.is_none_or(|k| Report { applied: report.applied, ..k.clone() } != report);
        // A peer that has started anew knows no report.
        let starts = situation.view.peers.values().fold(0, |sum: Incarnation, peer| sum.wrapping_add(peer.incarnation));
        if std::mem::replace(&mut self.latest, (report.applied, starts)) != self.latest || news {
            self.latest_at = situation.now;
            self.due = self.due.min(situation.now + AGAIN);
        }
        let report = if news || situation.now >= self.due {
            self.sequence += 1;
            let is_idle = situation.now >= self.latest_at + AGAIN_WHEN_IDLE;
            self.due = situation.now + if is_idle { AGAIN_WHEN_IDLE } else { AGAIN };
            let report = Report { sequence: self.sequence, ..report };
            for to in situation.others() {
                out.push(Command::Send { to, message: Message::Report(report.clone()) });
            }
            report
        } else {
            report
        };
        out.wake_at(self.due);
        report
    }
}

/// What this machine has to say about itself and the others.
pub(super) fn own(situation: &Situation<'_>, promises: &Promises, transitions: &Transitions, leaving: bool) -> Report {
    let is_node = situation.settings.role == Role::Node;
    // Of two machines the one that is alone gives the other nothing before both are a pair again.
    let follows = situation.state.alone_but(situation.me()).is_some();
    Report {
        sequence: 0,
        incarnation: situation.incarnation(),
        silent: situation.silent_mask(),
        promising: promises.mask(),
        applied: situation.state.applied,
        ready: situation.started() && !leaving && !follows,
        front_up: !is_node || situation.view.front_up,
        spared: situation.view.spared.clone(),
        same_configuration: !situation.view.configuration_differs,
        unfit: if is_node { transitions.unfit(situation) } else { Vec::new() },
        unready: if is_node { transitions.unready(situation) } else { Vec::new() },
        vetoes: transitions.vetoes(situation),
        steers: situation.view.steers,
        routers: situation.view.routers.clone(),
        running: awaited(situation, transitions),
        protocol: Protocol::OWN,
        checks: if is_node { transitions.checks() } else { Vec::new() },
        flapping: if is_node { transitions.flapping() } else { Vec::new() },
        cannot_stop: if is_node { transitions.cannot_stop() } else { Vec::new() },
        disk_hangs: situation.view.disk_hangs,
        keys: situation.settings.keys.clone(),
        pairs_with: situation.settings.pairs_with,
        disconnected: situation.disconnected_mask(),
        cannot_fence: situation.view.cannot_fence | unpermitted(situation),
        kept_off: situation.view.kept_off,
        withholds_disputed_vips: situation.view.configuration_differs && situation.view.withholds_disputed_vips,
        // The core fills these in.
        warnings: Vec::new(),
        never_fences_early: false,
    }
}

/// The other node of a pair, if this one has no permission to fence it.
fn unpermitted(situation: &Situation<'_>) -> u16 {
    situation.pair().filter(|_| !situation.view.seat.may_fence).map_or(0, |pair| pair.other.bit())
}

/// The groups that run here and that others come after: nobody asks about the rest, and a report of them would be one more.
fn awaited(situation: &Situation<'_>, transitions: &Transitions) -> Vec<GroupId> {
    let constraints = situation.settings.groups.iter().map(|g| &g.constraints);
    let awaited: BTreeSet<&GroupId> = constraints.flat_map(|c| c.after.iter().chain(&c.prefer_after)).collect();
    transitions.running().filter(|id| awaited.contains(id)).cloned().collect()
}

/// Keeps the newest report of each voter, whatever order they arrive in.
pub(super) fn keep(reports: &mut BTreeMap<VoterId, Report>, from: VoterId, mut report: Report) {
    report.unfit.sort();
    let age = |r: &Report| (r.incarnation, r.sequence);
    if reports.get(&from).is_none_or(|known| age(known) < age(&report)) {
        reports.insert(from, report);
    }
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
            keep(&mut reports, from, report);
            assert_eq!(reports[&from], kept);
        }
    }
}
