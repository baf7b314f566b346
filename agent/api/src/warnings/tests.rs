//! The warnings: each comes when it is true, and none when all is well.

use super::*;
use crate::{
    fixture::{healthy, voter},
    status::{ClaimStatus, Here, LeaseStatus, SeenStatus},
};
use baton_telemetry::run::{GroupRun, ResourceState};

fn warnings(change: impl FnOnce(&mut StatusReport)) -> Vec<String> {
    let mut report = healthy();
    change(&mut report);
    report.find_warnings();
    report.warnings
}

#[test]
fn a_healthy_cluster_has_no_warning() {
    assert_eq!(warnings(|_| ()), [""; 0]);
}

#[test]
fn without_a_quorum_it_says_whether_clients_are_still_served() {
    let lonely = |r: &mut StatusReport| r.voters.iter_mut().skip(1).for_each(|v| v.life = Life::Silent);
    let ended = |r: &mut StatusReport| {
        lonely(r);
        (r.lease.held, r.groups[0].serving_here) = (false, false);
    };
    assert!(warnings(ended)[0].contains("nothing is served from here and nothing moves"));
    let found = warnings(lonely);
    assert!(found[0].contains("what is served here goes on") && !found[0].contains("nothing is served"), "{found:?}");
}

#[test]
fn each_trouble_is_named() {
    type Change = fn(&mut StatusReport);
    let cases: [(Change, &str); 16] = [
        (|r| r.voters[2].life = Life::Silent, "v3 is silent"),
        (|r| r.voters[1].life = Life::Wedged, "the agent on v2 makes no progress"),
        (
            |r| r.voters.iter_mut().skip(1).for_each(|v| v.life = Life::NeverSeen),
            "no quorum: 1 of 3 voters are alive and 2 are needed",
        ),
        (|r| r.quorum = false, "no leader is known"),
        (|r| r.voters.push(voter(4, Role::Arbiter)), "an even number of voters (4) survives no more deaths than 3"),
        (|r| r.lease.enforced = false, "the lease is not enforced in the kernel"),
        (|r| r.lease.held = false, "this node holds no lease"),
        (|r| r.lease.disturbed = 2, "the lease lapsed 2 times"),
        (|r| r.voters[1].same_configuration = Some(false), "the configuration of v2 differs"),
        (|r| r.voters[1].front_up = Some(false), "a front link of v2 is down"),
        (|r| r.voters[1].links[0].up = false, "1 of 2 backplane links to v2 are down"),
        (
            |r| r.voters[1].links[1].fault = Some("loses 4.0 % of the heartbeats".to_owned()),
            "the backplane link eth2 to v2 loses 4.0 % of the heartbeats",
        ),
        (|r| r.voters[2].disk_hangs = true, "the log of v3 waits for its disk"),
        (|r| r.voters[1].standby = true, "v2 is on standby; `baton online v2` ends it"),
        (|r| r.groups[0].owner = None, "web has no owner: it waits"),
        (|r| r.groups[0].vips[0].present = false, "192.0.2.10/24 does not stand on eth0"),
    ];
    for (change, words) in cases {
        let found = warnings(change);
        assert!(found.iter().any(|w| w.contains(words)), "no \"{words}\" in {found:?}");
    }
    assert!(warnings(|r| r.fronts[0].up = false).contains(&"the front link eth0 is down".to_owned()));
    assert!(
        warnings(|r| r.groups[0].serving_here = false)
            .contains(&"web is owned here, but not served: it waits".to_owned())
    );
}

#[test]
fn who_hears_nobody_is_told_to_look_at_itself_first() {
    let found = warnings(|r| {
        r.voters.iter_mut().skip(1).for_each(|v| v.life = Life::Silent);
        r.lease.lapsed = 1;
    });
    assert!(found.iter().any(|w| w.contains("it is this machine that is cut off")), "{found:?}");
    assert!(!found.iter().any(|w| w.contains("the lease lapsed")), "the lease is not to blame: {found:?}");
}

#[test]
fn what_keeps_a_voter_away_is_named() {
    let found = warnings(|r| {
        (r.voters[1].life, r.voters[1].hindrance) = (Life::Silent, Some("a firewall drops it".to_owned()));
        r.voters[2].hindrance = Some("another cluster key".to_owned());
    });
    for words in ["v2 is silent: a firewall drops it", "v3 is heard, and not connected: another cluster key"] {
        assert!(found.iter().any(|w| w == words), "no \"{words}\" in {found:?}");
    }
}

#[test]
fn an_arbiter_needs_no_lease() {
    let change = |r: &mut StatusReport| {
        r.role = Role::Arbiter;
        r.lease = LeaseStatus::default();
        r.node = "v3".into();
        r.groups[0].serving_here = false;
    };
    assert_eq!(warnings(change), [""; 0]);
}

#[test]
fn asking_twice_adds_nothing() {
    let mut report = healthy();
    report.lease.disturbed = 1;
    report.find_warnings();
    report.find_warnings();
    assert_eq!(report.warnings.len(), 1);
}

#[test]
fn switches_and_failures_are_seen_at_once() {
    let one = |change: fn(&mut StatusReport), words: &str| {
        let found = warnings(change);
        assert!(found.iter().any(|w| w.contains(words)), "no \"{words}\" in {found:?}");
    };
    one(|r| r.maintenance = true, "the cluster is in maintenance");
    one(|r| r.voters[1].maintenance = true, "`baton maintenance off --node v2` ends it");
    one(|r| r.groups[0].maintenance = true, "`baton maintenance off --group web` ends it");
    one(|r| r.groups[0].stopped = true, "`baton group start web` starts it");
    one(|r| r.groups[0].unmanaged.push("data".into()), "`baton resource manage web data` ends that");
    let of = |state, last_error: Option<&str>| ResourceState {
        name: "data".into(),
        kind: "script".into(),
        holds: None,
        state,
        optional: false,
        since: 0,
        failures: 1,
        last_error: last_error.map(Into::into),
    };
    let run = |blocked: Option<&str>, resource| NodeRun {
        node: "v2".into(),
        run: GroupRun { epoch: Some(3), blocked: blocked.map(Into::into), resources: vec![resource] },
    };
    let mut report = healthy();
    report.groups[0].runs = vec![run(Some("data is busy"), of(RunState::Blocked, None))];
    assert_eq!(report.groups[0].remarks(), ["BLOCKED on v2"]);
    report.find_warnings();
    assert_eq!(report.warnings, ["web is blocked on v2: data is busy"]);
    let mut report = healthy();
    report.groups[0].runs = vec![run(None, of(RunState::Failed, Some("exit status 7")))];
    report.find_warnings();
    assert_eq!(report.warnings, ["data of web has failed on v2: exit status 7"]);

    let mut report = healthy();
    (report.groups[0].stopped, report.groups[0].owner, report.groups[0].serving_here) = (true, None, false);
    report.find_warnings();
    assert_eq!(report.warnings.len(), 1, "what was ordered is no outage: {:?}", report.warnings);
}

#[test]
fn what_the_front_says_about_the_vips_is_warned_of() {
    let found = warnings(|report| {
        let group = &mut report.groups[0];
        let wrong = vec!["nobody answers for 192.0.2.10".into()];
        group.seen = Some(SeenStatus { by: "v2".into(), ago_ns: 1, wrong });
        group.vips[0].claimed_by = Some(ClaimStatus { mac: "02:00:00:00:00:2a".into(), ago_ns: 1 });
    });
    assert_eq!(
        found,
        [
            "clients may not reach web: v2 finds that nobody answers for 192.0.2.10",
            "the machine with Ethernet address 02:00:00:00:00:2a claims 192.0.2.10/24, which is served here: find it"
        ]
    );
}

#[test]
fn a_group_serves_once_all_that_it_needs_runs() {
    let here = |state, optional| {
        let mut group = healthy().groups.remove(0);
        let resource = ResourceState {
            name: "db".into(),
            kind: "process".into(),
            holds: None,
            state,
            optional,
            since: 0,
            failures: 0,
            last_error: None,
        };
        let run = GroupRun { epoch: None, blocked: None, resources: vec![resource] };
        group.runs = vec![NodeRun { node: group.owner.clone().expect("an owner"), run }];
        group.here()
    };
    assert_eq!(here(RunState::Running, false), Here::Serves);
    assert_eq!(here(RunState::Starting, false), Here::Starts);
    assert_eq!(here(RunState::Failed, false), Here::Failed);
    assert_eq!(here(RunState::Failed, true), Here::Serves);
}

#[test]
fn what_clients_do_not_reach_is_not_served() {
    let here = |change: fn(&mut GroupStatus)| {
        let mut group = healthy().groups.remove(0);
        change(&mut group);
        group.here()
    };
    let seen = |wrong: &[&str]| {
        Some(SeenStatus { by: "v2".into(), ago_ns: 1, wrong: wrong.iter().map(|w| (*w).to_owned()).collect() })
    };
    assert_eq!(here(|_| ()), Here::Serves);
    assert_eq!(here(|group| group.serving_here = false), Here::Nothing);
    assert_eq!(here(|group| group.vips[0].present = false), Here::Unreached);
    let mut group = healthy().groups.remove(0);
    for (wrong, found) in [(&[][..], Here::Serves), (&["nobody answers for 192.0.2.10"], Here::Unreached)] {
        group.seen = seen(wrong);
        assert_eq!(group.here(), found);
    }
}
