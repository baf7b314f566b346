//! The text of `baton status`.

use super::grid::{self, Cell, paint};
use crate::{table::role, terminal::Terminal};
use baton_api::{
    health::{self, GroupState, Health, Level, Problem, ResourceTable, Severity},
    status::{GroupStatus, LinkStatus, StatusReport, VoterStatus},
};
use baton_config::duration::{self, age};
use baton_host::wrap;
use baton_placement::Ineligibility;
use baton_protocol::reachability::Verdict;
use baton_telemetry::record::describe_cause;
use baton_types::ids::{Nanos, Role};
use std::collections::{BTreeMap, BTreeSet};

/// The number of VIPs per group that are shown without `--verbose`.
const VIPS_MAX: usize = 6;
/// The number of groups with the same failover delay that are named.
const DELAYED_MAX: usize = 4;
/// The number of consequences per problem that are shown without `--verbose`.
pub(crate) const CONSEQUENCES_MAX: usize = 4;

/// Renders the status so that it fits the terminal's width.
pub(crate) fn render(status: &StatusReport, verbose: bool, terminal: Terminal) -> String {
    let health = Health::evaluate(status);
    let view = View { status, verbose, terminal };
    let (causes, others): (Vec<_>, Vec<_>) = health.problems.iter().partition(|p| p.severity == Severity::Critical);
    let groups = match status.trial() {
        Some(trial) => super::trial::render(status, trial, verbose, terminal),
        None => view.groups(&health),
    };
    let cutover = status.migration.as_ref().map(|it| super::trial::cutover(it, terminal)).unwrap_or_default();
    let mut sections =
        vec![view.header(&health), view.problems(&causes), groups, cutover, view.failover(), view.bgp_sessions()];
    if verbose {
        sections.extend([view.resources(), view.members(), view.reachability(), view.links(), view.internals()]);
        sections.push(view.accepted(&health));
    }
    if status.trial().is_some() && others.iter().any(|problem| problem.severity > Severity::Info) {
        sections.push("If Baton were serving, it would report:".to_owned());
    }
    sections.push(view.problems(&others));
    sections.retain(|section| !section.is_empty());
    sections.join("\n\n")
}

struct View<'a> {
    status: &'a StatusReport,
    verbose: bool,
    terminal: Terminal,
}

impl View<'_> {
    fn wrap(&self, text: &str) -> String {
        self.terminal.wrap(&text.replace(['\n', '\t'], " "), 2)
    }

    fn table(&self, titles: &[&str], rows: &[Vec<Cell>]) -> String {
        if rows.is_empty() { String::new() } else { grid::render(titles, rows, self.terminal) }
    }

    fn header(&self, health: &Health) -> String {
        let status = self.status;
        let lost = if status.quorum { "" } else { "lost, " };
        let mut fields = [
            format!("Health: {}", health.level().as_str()),
            format!("Quorum: {lost}{}/{}", status.online_count(), status.voter_count()),
            format!("Cluster: {}", status.cluster),
            format!("Seen from: {}", status.node),
        ];
        fields.iter_mut().for_each(|field| field.push_str("   "));
        let fields = wrap::fill(fields.iter().map(String::as_str), self.terminal.width, 0);
        let text = format!("{fields}\n{}", self.terminal.wrap(&health.summary, 0));
        self.highlight(&text, health.level().as_str(), health.level())
    }

    fn failover(&self) -> String {
        let Some(timing) = &self.status.lease.failover else { return String::new() };
        if self.status.pair.as_ref().is_some_and(|pair| pair.beacons_lost) {
            return self.wrap("Failover: only when nothing answers for the VIPs, because the beacons do not arrive");
        }
        let mut text = format!("Failover: after {} ({})", duration::brief(timing.time_ns), timing.detail);
        let mut by_delay: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (group, delay) in &timing.delays_ns {
            by_delay.entry(*delay).or_default().push(group);
        }
        for (delay, groups) in by_delay {
            let names = if groups.len() > DELAYED_MAX { format!("{} groups", groups.len()) } else { groups.join(", ") };
            text += &format!("; {names} after {}", duration::brief(delay));
        }
        self.wrap(&text)
    }

    /// Colors the first occurrence of a word. This comes last, because escape sequences have no
    /// width.
    fn highlight(&self, text: &str, word: &str, level: Level) -> String {
        text.replacen(word, &paint(self.terminal, word, Some(level)), 1)
    }

    fn problems(&self, problems: &[&Problem]) -> String {
        let mut lines: Vec<String> = problems.iter().map(|problem| self.problem(problem)).collect();
        let acceptable = problems.iter().filter(|problem| problem.declaration().can_be_accepted);
        let mut codes: BTreeSet<&str> = acceptable.map(|problem| &*problem.code).collect();
        if !codes.is_empty() {
            codes.extend(self.status.accepted_risks.iter().map(String::as_str));
            let codes = Vec::from_iter(codes);
            lines.push(self.wrap(&format!("To acknowledge, set in [cluster]: `accepted_risks = {codes:?}`")));
        }
        lines.join("\n")
    }

    fn problem(&self, problem: &Problem) -> String {
        let label = problem.severity.label();
        let mut text = format!("{label}: {}", problem.cause);
        if let Some(lasted) = problem.age_ns {
            text += &format!(" (for {})", age(lasted));
        }
        if let Some(next) = &problem.next {
            text += &format!(". {next}");
        }
        text = self.wrap(&text);
        if problem.severity > Severity::Info {
            text = self.highlight(&text, label, problem.severity.into());
        }
        let indented = Terminal { width: self.terminal.width.saturating_sub(2), ..self.terminal };
        for consequence in problem.consequence_lines(if self.verbose { usize::MAX } else { CONSEQUENCES_MAX }) {
            for line in indented.wrap(&format!("- {}", consequence.replace(['\n', '\t'], " ")), 2).lines() {
                text += &format!("\n  {line}");
            }
        }
        text
    }

    fn accepted(&self, health: &Health) -> String {
        let lines = health.accepted.iter().map(|problem| self.wrap(&format!("accepted risk: {}", problem.cause)));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn reachability(&self) -> String {
        let mut rows = BTreeMap::<_, Vec<String>>::new();
        for group in &self.status.groups {
            for (node, found) in &group.reachability {
                rows.entry((node, found.state, &found.reason)).or_default().push(group.name.clone());
            }
        }
        let rows = rows.into_iter().map(|((node, state, reason), groups)| {
            let state = match state {
                Verdict::Reachable => Cell::with_level((Level::Ok, "reachable")),
                Verdict::Unverified => Cell::plain("unverified"),
                Verdict::Unreachable => Cell::with_level((Level::Down, "unreachable")),
            };
            vec![Cell::plain(node), state, Cell::plain(health::join_names(&groups, VIPS_MAX)), Cell::plain(reason)]
        });
        self.table(&["NODE", "FOR CLIENTS", "GROUPS", "EVIDENCE"], &rows.collect::<Vec<_>>())
    }

    fn bgp_sessions(&self) -> String {
        let row = |session: &baton_telemetry::run::BgpSession| {
            let families = [(session.ipv4, "IPv4"), (session.ipv6, "IPv6")];
            let families: Vec<_> = families.iter().filter(|(is_up, _)| *is_up).map(|(_, name)| *name).collect();
            let level = if families.is_empty() { Level::Degraded } else { Level::Ok };
            vec![
                Cell::plain(&session.name),
                Cell::plain(&session.neighbor),
                Cell::with_level((level, &session.state)),
                Cell::plain(families.join(", ")),
            ]
        };
        self.table(
            &["BGP SESSION", "NEIGHBOR", "STATE", "FAMILIES"],
            &self.status.bgp_sessions.iter().map(row).collect::<Vec<_>>(),
        )
    }

    fn groups(&self, health: &Health) -> String {
        let has_remarks = self.status.groups.iter().any(|group| !group.remarks().is_empty());
        let mut titles = vec!["GROUP", "STATE", "OWNER", "SINCE", "STANDBY", "VIPS"];
        if self.verbose {
            titles.extend(["EPOCH", "LAST MOVED BECAUSE"]);
        }
        if has_remarks {
            titles.push("REMARKS");
        }
        let mut rows = Vec::new();
        for (health, group) in health.worst_first(self.status) {
            let level = if health.state == GroupState::Serving { Level::Ok } else { health.verdict };
            let mut row = vec![
                Cell::plain(&group.name),
                Cell::with_level((level, health.state.as_str())),
                Cell::plain(group.owner.as_deref().unwrap_or("none")),
                Cell::plain(since(group)),
                Cell::plain(standbys(group)),
                Cell::plain(self.vips(group)),
            ];
            if self.verbose {
                row.push(Cell::plain(group.epoch.to_string()));
                row.push(Cell::plain(group.cause.map_or("-", |cause| describe_cause(cause, group.reason))));
            }
            if has_remarks {
                row.push(Cell::plain(group.remarks().join(", ")));
            }
            rows.push(row);
        }
        self.table(&titles, &rows)
    }

    fn vips(&self, group: &GroupStatus) -> String {
        let vips = group.vips.iter().map(|vip| match &*vip.device {
            device if self.verbose && !device.is_empty() => format!("{} ({device})", vip.address),
            _ => vip.address.clone(),
        });
        health::join_names(&vips.collect::<Vec<_>>(), if self.verbose { usize::MAX } else { VIPS_MAX })
    }

    fn resources(&self) -> String {
        let ResourceTable { nodes, rows, .. } = ResourceTable::for_cluster(self.status, usize::MAX);
        let titles: Vec<&str> = ["RESOURCE", "KIND"].into_iter().chain(nodes.iter().map(String::as_str)).collect();
        let rows = rows.iter().map(|row| {
            let states = nodes.iter().map(|node| match row.state_on(node) {
                (Level::Ok, state @ ("-" | "stopped")) => Cell::plain(state),
                state => Cell::with_level(state),
            });
            [Cell::plain(&row.path), Cell::plain(&row.kind)].into_iter().chain(states).collect()
        });
        self.table(&titles, &rows.collect::<Vec<_>>())
    }

    fn members(&self) -> String {
        let row = |member: &VoterStatus| {
            let lease = match member.holds_lease {
                _ if member.role == Role::Arbiter => "-",
                // The last report of an unreachable member is outdated.
                Some(true) if !member.is_unreachable() => "held",
                Some(false) if !member.is_unreachable() => "none",
                _ => "unknown",
            };
            let interfaces = match member.interfaces_up {
                _ if member.is_unreachable() => Cell::plain("-"),
                Some(true) => Cell::plain("up"),
                Some(false) => Cell::with_level((Level::Down, "down")),
                None => Cell::plain("-"),
            };
            let up = member.links.iter().filter(|link| link.up).count();
            let backplane = match member.last_seen_ns {
                _ if member.me => "-".to_owned(),
                Some(ago) if member.is_unreachable() => format!("last seen {} ago", age(ago)),
                _ if member.forwarding.as_deref() == Some("tunnel") => {
                    format!("{up}/{} links up, forwarding through the tunnel", member.links.len())
                }
                _ => format!("{up}/{} links up", member.links.len()),
            };
            vec![
                Cell::plain(if member.me { format!("{} (local)", member.name) } else { member.name.clone() }),
                Cell::plain(role(member.role)),
                Cell::with_level(member.condition()),
                Cell::plain(lease),
                interfaces,
                Cell::plain(backplane),
            ]
        };
        let rows: Vec<_> = self.status.voters.iter().map(row).collect();
        self.table(&["MEMBER", "ROLE", "STATE", "LEASE", "INTERFACES", "BACKPLANE"], &rows)
    }

    fn links(&self) -> String {
        let row = |(member, link): (&VoterStatus, &LinkStatus)| {
            let round_trip = match (link.rtt_p50_ns, link.rtt_p99_ns) {
                (Some(p50), Some(p99)) => format!("{}/{}", format_rounded(p50), format_rounded(p99)),
                _ => "-".to_owned(),
            };
            vec![
                Cell::plain(&member.name),
                Cell::plain(&link.device),
                Cell::plain(&link.address),
                Cell::with_level(if link.up { (Level::Ok, "up") } else { (Level::Down, "down") }),
                Cell::plain(&link.hook),
                Cell::plain(round_trip),
                Cell::plain(format!("{} of {}", link.lost, link.lost.saturating_add(link.received))),
            ]
        };
        let links = self.status.voters.iter().flat_map(|member| member.links.iter().map(move |link| (member, link)));
        let titles = ["PEER", "LINK", "ADDRESS", "STATE", "HOOK", "RTT P50/P99", "TOTAL LOST"];
        self.table(&titles, &links.map(row).collect::<Vec<_>>())
    }

    fn internals(&self) -> String {
        let StatusReport { id, incarnation, term, applied, gate_index, lease, .. } = self.status;
        let leader = self.status.live_leader().unwrap_or("none");
        let enforced = match lease.gate.as_deref() {
            _ if !lease.enforced => "not enforced",
            None | Some("ebpf") => "eBPF",
            Some(other) => other,
        };
        let mut lines = vec![
            format!("Agent: Baton {}, up {}", self.status.full_version(), age(self.status.uptime_ns)),
            format!("Member: ID {id}, incarnation {incarnation}"),
            format!("Raft: leader {leader}, term {term}, applied index {applied}, gate index {gate_index}"),
            format!(
                "Lease: {} of {} remaining ({enforced}), heartbeat every {}",
                format_rounded(lease.remaining_ns),
                duration::show(self.status.lease_ns),
                duration::show(self.status.interval_ns)
            ),
        ];
        lines.extend(self.status.interfaces.iter().map(|interface| {
            format!(
                "Interface: {} {} (gate: {})",
                interface.device,
                if interface.up { "up" } else { "down" },
                interface.gate
            )
        }));
        lines.iter().map(|line| self.wrap(line)).collect::<Vec<_>>().join("\n")
    }
}

/// How long the owner has had the group.
fn since(group: &GroupStatus) -> String {
    match group.since_ns {
        _ if group.owner.is_none() => "-".to_owned(),
        Some(lasted) => format!("{} ago", age(lasted)),
        None => "unknown".to_owned(),
    }
}

/// The nodes that could take over, including those that would do so only as a last resort.
fn standbys(group: &GroupStatus) -> String {
    let mut names = Vec::new();
    for node in &group.candidates {
        let is_degraded = group.check_weights.get(node).is_some_and(|score| *score < 0);
        names.push(if is_degraded { format!("{node} (check fails)") } else { node.clone() });
    }
    for (node, obstacles) in &group.obstacles {
        if *obstacles == [Ineligibility::Unready] && group.owner.as_ref() != Some(node) {
            names.push(format!("{node} (not ready)"));
        }
    }
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// A duration rounded down to microseconds, or to milliseconds above 10 ms.
pub(super) fn format_rounded(nanos: Nanos) -> String {
    let grain = if nanos < 10_000_000 { 1_000 } else { 1_000_000 };
    duration::show_truncated(nanos, grain)
}
