//! Renders the members as boxes between the client network (above) and the backplane links (below).
//! In a narrow window, the boxes and their lines wrap.

use crate::{
    health::Level,
    html::Html,
    status::{LeaseMargin, LinkStatus, Liveness, StatusReport, VoterStatus},
};
use baton_types::ids::{Nanos, Role};

/// The number of groups that are listed in their owner's box. The rest are only counted.
const LISTED_MAX: usize = 6;

pub(super) fn render(report: &StatusReport) -> Html {
    let mut out = Html::default();
    out.raw("<h2>Members</h2><div class=\"rack\">");
    let links = report.voters.iter().map(|v| v.links.len()).max().unwrap_or(0);
    report.voters.iter().for_each(|v| member(&mut out, report, v, links));
    out.raw("</div><p class=\"key\">Top line: client network. Bottom lines: backplane links, with the ");
    out.raw("round-trip time from ");
    out.text(&report.node).raw(" (median, 99th percentile).</p>");
    out
}

fn member(out: &mut Html, report: &StatusReport, v: &VoterStatus, links: usize) {
    let (level, label) = v.condition();
    let state = match level {
        Level::Down => "lost",
        Level::Degraded => "odd",
        Level::Ok => "fit",
    };
    out.raw("<article class=\"").raw(state).raw(if v.me { " me" } else { "" }).raw("\">");
    client_interface(out, report, v);
    out.raw("<div class=\"box\"><h3>").text(&v.name).raw("</h3><p>");
    out.raw(if v.role == Role::Arbiter { "arbiter" } else { "node" });
    out.raw(if v.me { " (local)" } else { "" });
    out.raw(" <b>").raw(label).raw("</b></p>");
    lease_bar(out, report, v);
    owned_groups(out, report, v);
    out.raw("</div><ol>");
    for number in 0..links {
        match v.links.get(number) {
            Some(l) => link(out, l),
            // The local member has no link to itself, so show its interface name.
            None => {
                let device = report.voters.iter().find_map(|v| v.links.get(number)).map_or("", |l| &*l.device);
                out.raw("<li>").text(device).raw("</li>");
            }
        }
    }
    out.raw("</ol></article>");
}

/// Draws the connection to the client network: open while the member serves, cut if the link is
/// down, and absent on an arbiter.
fn client_interface(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let owns = report.groups.iter().any(|g| g.owner.as_ref() == Some(&v.name));
    let class = match (v.role, v.interfaces_up) {
        (Role::Arbiter, _) => "none",
        _ if v.liveness != Liveness::Alive => "cut",
        (_, Some(false)) => "cut",
        _ if owns && v.holds_lease == Some(true) => "open",
        _ => "shut",
    };
    out.raw("<i class=\"front ").raw(class).raw("\">");
    out.raw(match class {
        "open" => "owner",
        "shut" if !owns => "standby",
        "cut" if v.liveness == Liveness::Alive => "interface down",
        _ => "",
    });
    out.raw("</i>");
}

/// Draws the remaining lease as a bar.
fn lease_bar(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let LeaseMargin { held, remaining_ns: left, heartbeat_age_ns: age } = report.lease_margin(v);
    let arbiter = v.role == Role::Arbiter;
    out.raw(if held { "<div class=\"margin\">" } else { "<div class=\"margin gone\">" });
    out.raw("<i style=\"width:").percent(left, report.lease_ns).raw("\"></i></div><p class=\"lease\">");
    match (arbiter, held) {
        (true, _) => {}
        (false, true) if v.me => {
            out.raw("lease: ").duration(left).raw(" left");
        }
        (false, true) => {
            out.raw("lease held");
        }
        (false, false) => {
            out.raw(if v.is_unreachable() { "lease unknown" } else { "no lease" });
        }
    }
    if let Some(age) = age.filter(|age| *age > 0) {
        out.raw(if arbiter { "last seen " } else { ", last seen " }).duration(rounded(age)).raw(" ago");
    }
    out.raw("</p>");
}

/// Rounds an age above one second down to whole seconds.
fn rounded(age: Nanos) -> Nanos {
    if age > 1_000_000_000 { age / 1_000_000_000 * 1_000_000_000 } else { age }
}

fn owned_groups(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let mut groups = report.groups.iter().filter(|g| g.owner.as_ref() == Some(&v.name));
    out.raw("<ul>");
    for group in groups.by_ref().take(LISTED_MAX) {
        out.raw("<li>").text(&group.name).raw("</li>");
    }
    match groups.count() {
        0 => {}
        more => {
            out.raw("<li class=\"more\">and ").number(more).raw(" more</li>");
        }
    }
    out.raw("</ul>");
}

fn link(out: &mut Html, l: &LinkStatus) {
    let class = match (l.up, &l.fault) {
        (false, _) => "cut",
        (true, Some(_)) => "bad",
        (true, None) => "up",
    };
    out.raw("<li class=\"").raw(class).raw("\" title=\"").text(&l.address).raw("\">");
    match (l.up, l.rtt_p50_ns, l.rtt_p99_ns) {
        (true, ..) if l.fault.is_some() => {}
        (false, ..) => {
            out.raw("<b>down</b>");
        }
        (true, Some(median), Some(high)) => {
            out.rounded_duration(median).raw(", ").rounded_duration(high);
        }
        _ => {
            out.raw("up");
        }
    }
    // The fault covers the last few seconds. The counters include losses that are long over.
    if let Some(fault) = l.fault.as_ref()
        && l.up
    {
        out.raw("<span title=\"").text(fault).raw("\">degraded</span>");
    }
    out.raw("</li>");
}
