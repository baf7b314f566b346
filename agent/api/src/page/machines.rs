//! The cluster drawn: the machines hang between the network of the clients, above, and the links of the backplane, below. Both run
//! through all machines, and go on in the next line where the window is narrow.

use super::html::Html;
use crate::{
    machine::Margin,
    status::{Life, LinkStatus, StatusReport, VoterStatus},
    verdict::Severity,
};
use baton_cluster::ids::{Nanos, Role};

/// Groups that are named in their owner's box; of more the number is told.
const NAMED: usize = 6;

pub(super) fn render(report: &StatusReport) -> Html {
    let mut out = Html::default();
    out.raw("<h2>Machines</h2><div class=\"rack\">");
    let links = report.voters.iter().map(|v| v.links.len()).max().unwrap_or(0);
    report.voters.iter().for_each(|v| machine(&mut out, report, v, links));
    out.raw("</div><p class=\"key\">Above: the clients' network. Below: the backplane, each link with its round trips from ");
    out.text(&report.node).raw(" (median, 99 %) and the heartbeats that were lost.</p>");
    out
}

fn machine(out: &mut Html, report: &StatusReport, v: &VoterStatus, links: usize) {
    let (severity, word) = v.condition();
    let state = match severity {
        Severity::Down => "lost",
        Severity::AtRisk => "odd",
        Severity::Well => "fit",
    };
    out.raw("<article class=\"").raw(state).raw(if v.me { " me" } else { "" }).raw("\">");
    front(out, report, v);
    out.raw("<div class=\"box\"><h3>").text(&v.name).raw("</h3><p>");
    out.raw(if v.role == Role::Arbiter { "arbiter" } else { "node" });
    out.raw(if v.me { ", this page" } else { "" });
    if !word.is_empty() {
        out.raw(" <b>").raw(word).raw("</b>");
    }
    out.raw("</p>");
    margin(out, report, v);
    owned(out, report, v);
    out.raw("</div><ol>");
    for number in 0..links {
        match v.links.get(number) {
            Some(l) => link(out, l),
            // This machine's own end.
            None => {
                let device = report.voters.iter().find_map(|v| v.links.get(number)).map_or("", |l| &*l.device);
                out.raw("<li>").text(device).raw("</li>");
            }
        }
    }
    out.raw("</ol></article>");
}

/// Its way to the clients: open while it serves, cut where the link is down, none on an arbiter.
fn front(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let owns = report.groups.iter().any(|g| g.owner.as_ref() == Some(&v.name));
    let class = match (v.role, v.front_up) {
        (Role::Arbiter, _) => "none",
        _ if v.life != Life::Alive => "cut",
        (_, Some(false)) => "cut",
        _ if owns && v.holds_lease == Some(true) => "open",
        _ => "shut",
    };
    out.raw("<i class=\"front ").raw(class).raw("\">");
    out.raw(match class {
        "open" => "serves",
        "shut" => "gate shut",
        "cut" if v.front_up == Some(false) => "front down",
        _ => "",
    });
    out.raw("</i>");
}

/// The lease as a margin.
fn margin(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let Margin { held, left_ns: left, heard_ns: age } = report.margin(v);
    let arbiter = v.role == Role::Arbiter;
    out.raw(if held { "<div class=\"margin\">" } else { "<div class=\"margin gone\">" });
    out.raw("<i style=\"width:").share(left, report.lease_ns).raw("\"></i></div><p class=\"lease\">");
    match (arbiter, held) {
        (true, _) => {}
        (false, true) if v.me => {
            out.raw("lease: ").time(left).raw(" left");
        }
        (false, true) => {
            out.raw("holds a lease");
        }
        (false, false) => {
            out.raw("no lease");
        }
    }
    if let Some(age) = age.filter(|age| *age > 0) {
        out.raw(if arbiter { "heard " } else { ", heard " }).time(rounded(age)).raw(" ago");
    }
    out.raw("</p>");
}

/// An age to whole seconds where it is long.
fn rounded(age: Nanos) -> Nanos {
    if age > 1_000_000_000 { age / 1_000_000_000 * 1_000_000_000 } else { age }
}

fn owned(out: &mut Html, report: &StatusReport, v: &VoterStatus) {
    let mut groups = report.groups.iter().filter(|g| g.owner.as_ref() == Some(&v.name));
    out.raw("<ul>");
    for group in groups.by_ref().take(NAMED) {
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
        (false, ..) => {
            out.raw("<b>down</b>");
        }
        (true, Some(median), Some(high)) => {
            out.about(median).raw(", ").about(high);
        }
        _ => {
            out.raw("up");
        }
    }
    let sent = l.lost.saturating_add(l.received);
    if l.lost.saturating_mul(2_000) >= sent && l.lost > 0 {
        out.raw(" <span>").share(l.lost, sent).raw(" lost</span>");
    }
    out.raw("</li>");
}
