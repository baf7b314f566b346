//! The tables of `baton group`, `explain`, `member` and `key`. They are colored and wrapped only on
//! a terminal.

use std::fmt::Write as _;

use comfy_table::{Attribute, Cell, Color, Table};

use super::terminal::{self, Terminal};
use baton_api::{
    explain::Explanation,
    health::{GroupHealth, GroupState, Health, Level},
    status::{GroupStatus, NodeRun, StatusReport},
};
use baton_config::duration::age;
use baton_host::clock;
use baton_telemetry::{record::describe_cause, run::RunState};
use baton_types::ids::Role;

/// The verbose status for a support bundle. Lines are not wrapped, so that secrets in them can
/// still be redacted.
pub(super) fn render(s: &StatusReport) -> String {
    super::status::render(s, true, Terminal { width: usize::MAX, color: false })
}

/// The groups, one line each.
pub(super) fn group_list(s: &StatusReport) -> String {
    let mut table = table_with_header(&["GROUP", "STATE", "OWNER", "EPOCH", "RESOURCES", "REMARKS"]);
    for (g, health) in s.groups.iter().zip(Health::evaluate(s).groups) {
        let mut remarks = g.remarks();
        if s.maintenance {
            remarks.push("the cluster is in maintenance".to_owned());
        }
        table.add_row(vec![
            Cell::new(&g.name),
            group_state(&health),
            Cell::new(g.owner.as_deref().unwrap_or("none")),
            Cell::new(g.epoch),
            Cell::new(running_count(g)),
            Cell::new(remarks.join(", ")),
        ]);
    }
    table.trim_fmt()
}

fn group_state(health: &GroupHealth) -> Cell {
    level_cell((if health.state == GroupState::Serving { Level::Ok } else { health.verdict }, health.state.as_str()))
}

/// How many resources of a group are running on its owner, if that is known.
fn running_count(g: &GroupStatus) -> String {
    let Some(run) = g.runs.iter().find(|r| Some(&r.node) == g.owner.as_ref()) else { return "-".to_owned() };
    let running = run.run.resources.iter().filter(|r| r.state == RunState::Running).count();
    format!("{running}/{} running", run.run.resources.len())
}

/// One group with its resources.
pub(super) fn group_details(s: &StatusReport, g: &GroupStatus) -> String {
    let health = Health::evaluate(s);
    let state = health.group(&g.name).map_or(GroupState::Unknown, |group| group.state).as_str();
    let mut lines =
        vec![format!("{}: {state}, owner {}, epoch {}", g.name, g.owner.as_deref().unwrap_or("none"), g.epoch)];
    if let Some(cause) = g.cause
        && g.owner.is_some()
    {
        lines.push(format!("Reason for placement: {}", describe_cause(cause, g.reason)));
    }
    let vips: Vec<&str> = g.vips.iter().map(|v| v.address.as_str()).collect();
    let lists = [("VIPs", vips.join(", ")), ("Standby", g.candidates.join(", ")), ("Remarks", g.remarks().join(", "))];
    lines.extend(lists.iter().filter(|(_, list)| !list.is_empty()).map(|(title, list)| format!("{title}: {list}")));
    lines.extend(health.problems_of(&g.name).map(|problem| format!("{}: {problem}", problem.severity.label())));
    let risks = s.risks.iter().filter(|risk| risk.groups.contains(&g.name));
    lines.extend(risks.map(|risk| format!("warning: {risk}")));
    let mut out = lines.iter().map(|line| wrap(line)).collect::<Vec<_>>().join("\n");
    for NodeRun { node, run } in &g.runs {
        // The time stamps are from the node's own clock.
        let is_local = *node == s.node;
        let mut table = table_with_header(&["RESOURCE", "KIND", "STATE", "SINCE", "FAILURES", "LAST ERROR"]);
        for r in &run.resources {
            let since =
                if is_local && r.since != 0 { age(clock::now().saturating_sub(r.since)) } else { "-".to_owned() };
            let state = match baton_api::health::resource_state(g, node, r) {
                (Level::Ok, "stopped") => Cell::new("stopped"),
                state => level_cell(state),
            };
            table.add_row(vec![
                Cell::new(&r.name),
                Cell::new(&r.kind),
                state,
                Cell::new(since),
                Cell::new(r.failures),
                Cell::new(r.last_error.as_deref().unwrap_or("-")),
            ]);
        }
        // Writing to a String cannot fail.
        _ = write!(out, "\n\nOn {node}{}:\n{}", if is_local { " (local)" } else { "" }, table.trim_fmt());
    }
    if let Some(owner) = g.owner.as_ref().filter(|owner| **owner != s.node && g.runs.iter().all(|r| r.node != **owner))
    {
        let hint = format!("{owner} did not report its resources. Run `baton group show {}` on {owner}.", g.name);
        _ = write!(out, "\n\n{}", wrap(&hint));
    }
    out
}

/// The placement of a group, the eligibility of each member, the problems and the next steps.
pub(super) fn explanation(e: &Explanation) -> String {
    let mut table = table_with_header(&["MEMBER", "SCORE", "ELIGIBLE"]);
    for c in &e.nodes {
        let text = c.eligibility(e.owner.as_deref());
        let eligible = if c.obstacles.is_empty() { level_cell((Level::Ok, &text)) } else { Cell::new(text) };
        table.add_row(vec![Cell::new(&c.node), Cell::new(c.score), eligible]);
    }
    let mut out = format!("{}\n\n{}", wrap(&e.headline()), table.trim_fmt());
    // Writing to a String cannot fail.
    if !e.notes.is_empty() {
        out.push('\n');
        e.notes.iter().for_each(|note| _ = write!(out, "\n{}", wrap(&format!("- {note}"))));
    }
    if !e.next.is_empty() {
        out.push_str("\n\nNext steps:");
        e.next.iter().for_each(|step| _ = write!(out, "\n{}", wrap(&format!("- {} ({})", step.text(), step.why))));
    }
    out
}

fn wrap(text: &str) -> String {
    Terminal::of_stdout().map_or_else(|| text.to_owned(), |terminal| terminal.wrap(text, 2))
}

/// Lists the configured members and whether each one votes.
pub(super) fn voter_list(s: &StatusReport) -> String {
    let mut table = table_with_header(&["ID", "MEMBER", "ROLE", "VOTES", "STATE"]);
    for v in &s.voters {
        let votes = level_cell(if v.votes { (Level::Ok, "yes") } else { (Level::Degraded, "no") });
        table.add_row(vec![
            Cell::new(v.id),
            Cell::new(&v.name),
            Cell::new(role(v.role)),
            votes,
            level_cell(v.condition()),
        ]);
    }
    let mut out = table.trim_fmt();
    out.push('\n');
    if s.changing {
        out.push_str("The last change has not taken effect on all members yet.\n");
    }
    out
}

/// The fingerprints of the keys that each member signs with and accepts.
pub(super) fn keys(s: &StatusReport) -> String {
    let mut table = table_with_header(&["MEMBER", "SIGNS WITH", "ALSO ACCEPTS"]);
    for v in &s.voters {
        let key = |number| Cell::new(v.keys.get(number).map_or("-", String::as_str));
        table.add_row(vec![Cell::new(&v.name), key(0), key(1)]);
    }
    table.trim_fmt() + "\n"
}

pub(super) fn table_with_header(titles: &[&str]) -> Table {
    let mut table = terminal::table();
    table.set_header(titles.iter().map(|t| Cell::new(t).add_attribute(Attribute::Bold)));
    table
}

fn level_cell((level, text): (Level, &str)) -> Cell {
    match level {
        Level::Ok => Cell::new(text).fg(Color::Green),
        Level::Degraded => Cell::new(text).fg(Color::Yellow),
        Level::Down => Cell::new(text).fg(Color::Red).add_attribute(Attribute::Bold),
    }
}

/// The name of a role.
pub(super) const fn role(role: Role) -> &'static str {
    match role {
        Role::Node => "node",
        Role::Arbiter => "arbiter",
    }
}
