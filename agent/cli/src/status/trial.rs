//! The parts of `baton status` that describe a trial or a cutover.

use super::grid::{self, Cell};
use crate::terminal::Terminal;
use baton_api::{health::Level, status::StatusReport};
use baton_config::{OldDaemon, duration};
use baton_migration::{
    MigrationStatus,
    history::{EventKind, TrialEvent},
};
use baton_telemetry::timestamp::format_millis;

/// The number of events that are shown without `--verbose`.
const EVENTS_MAX: usize = 8;

/// Compares the two daemons, now and since the start of the trial.
pub(super) fn render(status: &StatusReport, trial: &MigrationStatus, verbose: bool, terminal: Terminal) -> String {
    let old = trial.old_daemon;
    let mut rows = Vec::new();
    for group in &status.groups {
        let holders = match trial.holders.get(&group.name).map(Vec::as_slice) {
            None => Cell::plain("none seen"),
            Some([only]) => Cell::plain(only),
            Some(several) => Cell::with_level((Level::Down, &several.join(" and "))),
        };
        rows.push(vec![Cell::plain(&group.name), holders, Cell::plain(group.owner.as_deref().unwrap_or("none"))]);
    }
    let mut lines =
        vec![grid::render(&["GROUP", "HAS THE VIPS", "BATON WOULD CHOOSE"], &rows, terminal), String::new()];

    let count = |is_kind: fn(&EventKind) -> bool| trial.events.iter().filter(|event| is_kind(&event.kind)).count();
    lines.extend([
        format!("Since {}:", format_millis(trial.since_wall_ns)),
        format!("  Failovers that {old} made: {}", count(|it| matches!(it, EventKind::OldDaemonFailover { .. }))),
        format!(
            "  Failovers that Baton would have made: {}",
            count(|it| matches!(it, EventKind::BatonFailover { .. }))
        ),
        format!("  Times that two nodes had the same VIP: {}", count(|it| matches!(it, EventKind::TwoHolders { .. }))),
    ]);
    let hidden = if verbose { 0 } else { trial.events.len().saturating_sub(EVENTS_MAX) };
    if hidden > 0 {
        lines.push(format!("- {hidden} earlier events; add `--verbose` to see them"));
    }
    lines.extend(trial.events[hidden..].iter().map(|event| terminal.wrap(&describe(event, old), 2)));
    lines.join("\n")
}

fn describe(TrialEvent { wall_ns, group, kind }: &TrialEvent, old: OldDaemon) -> String {
    let text = match kind {
        EventKind::BatonFailover { from, to, cause } => {
            format!("Baton would have moved {group} from {from} to {to}, because {cause}")
        }
        EventKind::OldDaemonFailover { from, to } => format!("{old} on {to} took {group} from {from}"),
        EventKind::TwoHolders { nodes: [first, second], lasted_ns } => {
            format!("both {first} and {second} had the VIPs of {group} for {}", duration::rough(*lasted_ns))
        }
    };
    format!("- {} {text}", format_millis(*wall_ns))
}

/// Says whether a cutover would work, or how far it has come. The text is empty after a successful one.
pub(super) fn cutover(migration: &MigrationStatus, terminal: Terminal) -> String {
    let attempt = &migration.progress.attempt;
    let mut lines = Vec::new();
    if let Some(step) = migration.progress.step() {
        let action = step.describe(migration.old_daemon);
        lines.push(format!("A {} is in progress. Its current step is to {action}.", attempt.target.operation()));
    } else if !migration.trial {
        return String::new();
    } else if migration.blockers.is_empty() {
        lines.push("Cutover: ready. To let Baton take over, run `baton cutover`.".to_owned());
    } else {
        lines.push("Cutover: not ready".to_owned());
        lines.extend(migration.blockers.iter().map(|blocker| format!("- {}", blocker.text)));
    }
    if let Some(failure) = &attempt.failure {
        lines.push(format!("The last {} has failed, because {failure}.", attempt.target.other().operation()));
    }
    lines.iter().map(|line| terminal.wrap(line, 2)).collect::<Vec<_>>().join("\n")
}
