//! The groups, worst first, and their resources. In a large cluster, healthy groups are only listed
//! by owner.

use super::verdict::class;
use crate::{
    health::{GroupHealth, GroupState, Health, Level, ResourceTable},
    html::Html,
    status::{GroupStatus, StatusReport},
};
use baton_telemetry::record::describe_cause;

/// The number of rows in each table.
const ROWS_MAX: usize = 40;
/// The number of VIPs that are shown for one group.
const VIPS_MAX: usize = 4;

type Group<'a> = (GroupHealth, &'a GroupStatus);

pub(super) fn render(report: &StatusReport, health: &Health) -> Html {
    let mut out = Html::default();
    let groups = health.worst_first(report);
    let notable = |(health, group): &Group<'_>| health.state != GroupState::Serving || !group.remarks().is_empty();
    let (mut rows, mut rest) = (Vec::new(), Vec::new());
    for group in &groups {
        let in_table = rows.len() < ROWS_MAX && (groups.len() <= ROWS_MAX || notable(group));
        if in_table { rows.push(group) } else { rest.push(group) }
    }
    out.raw("<h2>Groups <span>").number(groups.len()).raw("</span></h2>");
    if !rows.is_empty() {
        out.raw("<table><tr><th>Group<th>State<th>Owner<th>Standby<th>VIPs<th>Reason for placement</tr>");
        rows.into_iter().for_each(|(health, group)| row(&mut out, health, group));
        out.raw("</table>");
    }
    by_owner(&mut out, &rest);
    out
}

fn row(out: &mut Html, health: &GroupHealth, g: &GroupStatus) {
    out.raw("<tr class=\"").raw(class(health.verdict)).raw("\"><th>").text(&g.name);
    let level = if health.state == GroupState::Serving { Level::Ok } else { health.verdict };
    out.raw("<td><b class=\"").raw(class(level)).raw("\">").raw(health.state.as_str()).raw("</b>");
    for remark in g.remarks() {
        out.raw(" <em>").text(&remark).raw("</em>");
    }
    out.raw("<td>").text(g.owner.as_deref().unwrap_or("none"));
    let standby = if g.candidates.is_empty() { "none".to_owned() } else { g.candidates.join(", ") };
    out.raw("<td>").text(&standby).raw("<td>");
    for (number, vip) in g.vips.iter().take(VIPS_MAX).enumerate() {
        out.raw(if number > 0 { "<br>" } else { "" }).text(&vip.address);
    }
    if g.vips.len() > VIPS_MAX {
        out.raw("<br>and ").number(g.vips.len() - VIPS_MAX).raw(" more");
    }
    out.raw("<td>");
    // The cause of an outage is in the banner.
    if let Some(cause) = g.cause
        && g.owner.is_some()
    {
        out.text(describe_cause(cause, g.reason));
    }
    out.raw("</tr>");
}

fn by_owner(out: &mut Html, rest: &[&Group<'_>]) {
    let mut owners: Vec<Option<&str>> = rest.iter().map(|(_, g)| g.owner.as_deref()).collect();
    owners.sort_unstable();
    owners.dedup();
    for owner in owners {
        let owned = || rest.iter().filter(|(_, g)| g.owner.as_deref() == owner);
        out.raw("<h3>").text(owner.unwrap_or("No owner")).raw(" <span>").number(owned().count()).raw("</span></h3>");
        out.raw("<ul class=\"many\">");
        for (health, _) in owned() {
            match health.verdict {
                Level::Ok => out.raw("<li>"),
                level => out.raw("<li class=\"").raw(class(level)).raw("\">"),
            };
            out.text(&health.name);
        }
        out.raw("</ul>");
    }
}

/// The state of resources, health checks and HAProxy backends on each node.
pub(super) fn resources(report: &StatusReport) -> Html {
    let mut out = Html::default();
    let ResourceTable { nodes, rows, omitted } = ResourceTable::for_cluster(report, ROWS_MAX);
    out.raw("<h2>Resources and health checks</h2>");
    if !rows.is_empty() {
        out.raw("<table><tr><th>Resource<th>Kind");
        for node in &nodes {
            out.raw("<th>").text(node);
        }
        for row in &rows {
            out.raw("<tr><th>").text(&row.path).raw("<td><em>").text(&row.kind).raw("</em>");
            for (level, state) in nodes.iter().map(|node| row.state_on(node)) {
                match (level, state) {
                    (Level::Ok, "-" | "stopped") => out.raw("<td><em>").raw(state).raw("</em>"),
                    _ => out.raw("<td><b class=\"").raw(class(level)).raw("\">").raw(state).raw("</b>"),
                };
            }
        }
        out.raw("</table>");
    }
    if omitted > 0 {
        out.raw("<p class=\"key\">").number(omitted).raw(" not shown. Run <code>baton group show GROUP</code>.</p>");
    } else if rows.is_empty() {
        out.raw("<p class=\"key\">No node has reported any resources.</p>");
    }
    out
}
