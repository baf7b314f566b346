//! Tests the construction and the text of notices.

use super::*;
use baton_protocol::entry::{AbortReason, DrainSummary};

#[test]
fn labels_are_the_names_in_json() {
    for what in NoticeKind::ALL {
        assert_eq!(serde_json::to_value(what).unwrap(), what.as_str());
    }
}

#[test]
fn a_failure_names_the_resource_the_action_and_the_whole_message() {
    let group = GroupId::new("db");
    let notice = Notice::failed(&group, "data", "start", "/dev/x is missing; attach the disk");
    let notice = Notice { seq: 7, recorded_by: "lb1".into(), ..notice };
    assert_eq!(
        notice.render(),
        "lb1#7 1970-01-01 00:00:00.000Z db/data failed on lb1 (start): /dev/x is missing; attach the disk"
    );
    let line = serde_json::to_string(&notice).unwrap();
    assert_eq!(serde_json::from_str::<Notice>(&line).unwrap(), notice);
}

#[test]
fn drains_and_aborted_moves_produce_notices() {
    let (group, node, epoch) = (GroupId::new("web"), VoterId(1), 3);
    let line = |fact: ClusterEvent| Notice::from_move(&fact, |v| format!("lb{v}")).map(|notice| notice.line());
    let summary = DrainSummary { kept: 5, reset: 1, forwarded: 2, packets: 9, lasted_ns: 1_234_567_890 };
    let drained = |summary| ClusterEvent::Drained { group: group.clone(), epoch, node, summary };
    assert_eq!(
        line(drained(Some(summary))).unwrap(),
        "drain of web on lb1 is complete: duration=1.234s open=5 reset=1 forwarded=2"
    );
    assert!(line(drained(None)).unwrap().contains("the node failed"));
    let abandoned = ClusterEvent::Abandoned { group: group.clone(), epoch, to: node, why: AbortReason::TimedOut };
    assert!(line(abandoned).unwrap().starts_with("the move of web to lb1 was aborted: "));
    assert_eq!(line(ClusterEvent::Unreachable(node)), None);
}

#[test]
fn admin_flag_notices_name_their_target() {
    let of = |flag, on| Notice::from_admin_flag(&flag, on, |v| format!("lb{v}")).sentence();
    let db = || GroupId::new("db");
    assert_eq!(of(AdminFlag::Maintenance(Scope::Cluster), true), "an operator put the cluster into maintenance");
    assert_eq!(of(AdminFlag::Maintenance(Scope::Node(VoterId(2))), false), "maintenance of lb2 ended");
    assert_eq!(of(AdminFlag::Maintenance(Scope::Group(db())), true), "an operator put db into maintenance");
    assert_eq!(of(AdminFlag::Stopped(db()), true), "an operator stopped db");
    assert_eq!(of(AdminFlag::Unmanaged(db(), "data".into()), true), "an operator set db/data to unmanaged");
    assert_eq!(Notice::standby("lb1".into(), true).sentence(), "an operator put lb1 in standby mode");
}

#[test]
fn directive_notices_name_the_group_and_node() {
    let line = |what| Notice::from_directive(&what, |v| format!("lb{v}")).line();
    let (group, node) = (GroupId::new("db"), VoterId(2));
    let ban = Directive::Ban { group: group.clone(), node, until: None };
    assert_eq!(line(ban), "placement rule added for db: banned from lb2");
    assert_eq!(line(Directive::Unban { group, node }), "placement rule removed for db: no longer banned from lb2");
    assert_eq!(line(Directive::StopCluster(true)), "an operator stopped all groups");
}
