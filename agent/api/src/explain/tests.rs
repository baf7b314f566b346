//! Tests that each state of a group is explained with its reason and the next command.

use super::*;
use crate::{
    fixture::{cluster_config, group, healthy},
    status::FenceStatus,
};

/// Returns the placement, the notes and the commands for `web`, one per line.
fn explanation_text(configure: impl FnOnce(&mut Group), change: impl FnOnce(&mut StatusReport)) -> String {
    let (mut web, mut status) = (group("web"), healthy());
    configure(&mut web);
    change(&mut status);
    let shared = cluster_config(vec![web]);
    crate::forecast::add_failbacks(&shared, &mut status);
    let e = explain(&shared, &status, "web").unwrap();
    let next = e.next.iter().map(Remedy::text);
    let lines: Vec<String> = std::iter::once(e.placement).chain(e.notes).chain(next).collect();
    lines.join("\n")
}

#[test]
fn healthy_group_has_no_notes_or_remedies() {
    assert_eq!(explanation_text(|_| (), |_| ()), "web is on v1");
    let status = healthy();
    let e = explain(&cluster_config(vec![group("web")]), &status, "web").unwrap();
    let against: Vec<_> = e.nodes.iter().map(|n| (&*n.node, n.obstacles.join(", "))).collect();
    assert_eq!(against, [("v1", String::new()), ("v2", String::new()), ("v3", Ineligibility::Arbiter.to_string())]);
    assert_eq!(e.headline(), "web is on v1. State: serving.");
    assert_eq!(explain(&cluster_config(vec![group("web")]), &status, "no"), None);
}

#[test]
fn unowned_group_lists_a_remedy_per_node() {
    let nowhere = explanation_text(
        |_| (),
        |s| {
            s.groups[0].owner = None;
            s.groups[0].candidates.clear();
            s.voters[1].standby = true;
            s.groups[0].obstacles.insert("v1".into(), vec![Ineligibility::Refuses]);
        },
    );
    let expected = "web has no owner because no node is eligible\n`baton group cleanup web`\n`baton online v2`";
    assert_eq!(nowhere, expected);
}

#[test]
fn admin_flags_fences_and_rounds_are_explained() {
    type Change = fn(&mut StatusReport);
    let cases: [(Change, &[&str]); 6] = [
        (
            |s| (s.groups[0].stopped, s.groups[0].owner) = (true, None),
            &["web has no owner (", "web was stopped by an operator", "`baton group start web`"],
        ),
        (|s| s.maintenance = true, &["the cluster is in maintenance", "`baton maintenance off`"]),
        (|s| s.voters[1].suspected = true, &["voting on whether v2 has failed"]),
        (|s| s.groups[0].moving_to = Some("v2".into()), &["will move to v2", "a move to v2 is in progress"]),
        (
            |s| s.groups[0].fence = Some(FenceStatus { node: "v2".into(), epoch: 1, waits_ns: None, why: None }),
            &["cannot start until its previous owner v2 is fenced", "`baton fence confirm v2 --group web`"],
        ),
        (
            |s| {
                s.quorum = false;
                s.voters.iter_mut().skip(1).for_each(|v| v.liveness = Liveness::Unreachable);
            },
            &["cannot move without a quorum", "1 of 3 members online", "`systemctl status baton` on v3"],
        ),
    ];
    for (change, expected) in cases {
        let text = explanation_text(|_| (), change);
        expected.iter().for_each(|w| assert!(text.contains(w), "no \"{w}\" in\n{text}"));
    }
}

#[test]
fn staying_on_a_less_preferred_node_is_explained() {
    let prefer = |score: i32, failback: bool| {
        move |g: &mut Group| {
            g.prefer.insert(VoterId(2), score);
            g.failback = failback;
        }
    };
    for (score, failback, why) in [
        (10, false, "v2 scores 10 more than v1, but `failback` is disabled"),
        (10, true, "which does not exceed the stickiness of 100"),
        (101, true, "so the group fails back after 5s"),
    ] {
        let text = explanation_text(prefer(score, failback), |_| ());
        assert!(text.contains(why), "no \"{why}\" in\n{text}");
    }

    let held = explanation_text(prefer(101, true), |status| status.maintenance = true);
    assert!(!held.contains("fails back"), "{held}");
}
