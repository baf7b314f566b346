//! Tests that each problem is reported when it is present, and that a healthy cluster has none.

use super::*;
use crate::{
    fixture::{cluster_config, group, healthy, node_run, voter},
    risks,
    status::{AddressConflict, LeaseStatus, Liveness, PairStatus, ProbeStatus, VoterStatus},
};
use baton_migration::progress::{Progress, Side};
use baton_placement::Ineligibility;
use baton_telemetry::run::RunState;
use baton_types::{health::catalog, ids::Role};

type Change = fn(&mut StatusReport);

/// Returns a report with the risks that the agent adds.
fn report(change: impl FnOnce(&mut StatusReport)) -> StatusReport {
    let mut report = healthy();
    change(&mut report);
    report.risks = risks::risks(&cluster_config(vec![group("web")]), &report);
    report
}

fn health(change: impl FnOnce(&mut StatusReport)) -> Health {
    Health::evaluate(&report(change))
}

fn causes(health: &Health) -> Vec<&str> {
    health.problems.iter().map(|problem| &*problem.cause).collect()
}

fn isolate(report: &mut StatusReport) {
    report.voters.iter_mut().skip(1).for_each(|v| v.liveness = Liveness::Unreachable);
    report.quorum = false;
}

fn set_remote_owner(report: &mut StatusReport) {
    (report.groups[0].owner, report.groups[0].serving_here) = (Some("v2".into()), false);
}

#[test]
fn a_healthy_cluster_is_ok_on_the_owner_the_standby_and_the_arbiter() {
    let arbiter: Change = |r| {
        (r.role, r.lease, r.node) = (Role::Arbiter, LeaseStatus::default(), "v3".into());
        r.groups[0].serving_here = false;
    };
    for change in [(|_| ()) as Change, set_remote_owner, arbiter] {
        assert_eq!(report(change).warnings(), [""; 0]);
        let health = health(change);
        assert_eq!((health.level(), health.groups[0].state), (Level::Ok, GroupState::Serving));
        assert_eq!(health.summary, "1/1 groups serving, 3/3 members online. Tolerates 1 failure.");
    }
}

#[test]
fn each_problem_has_its_text_and_its_verdict() {
    use Level::{Degraded, Down, Ok};
    let cases: [(Change, &str, Level); 25] = [
        (|r| r.voters[2].liveness = Liveness::Unreachable, "v3 is unreachable", Degraded),
        (|r| r.voters[1].liveness = Liveness::Hung, "the agent on v2 is hung", Degraded),
        (isolate, "no quorum: 1 of 3 members online, 2 required", Down),
        (|r| r.quorum = false, "no leader is elected", Degraded),
        (
            |r| r.voters.push(voter(4, Role::Arbiter)),
            "even number of members (4) tolerates no more failures than 3",
            Ok,
        ),
        (|r| r.lease.enforced = false, "the lease is not enforced in the kernel", Degraded),
        (|r| r.lease.held = false, "v1 holds no lease", Degraded),
        (|r| r.lease.disturbed = 2, "the lease expired 2 times", Ok),
        (|r| r.voters[1].same_configuration = Some(false), "configuration mismatch with v2", Degraded),
        (|r| r.voters[1].interfaces_up = Some(false), "an interface is down on v2", Degraded),
        (|r| r.voters[1].links[0].up = false, "backplane links to v2 down: 1 of 2 (eth1)", Degraded),
        (|r| r.voters[1].links[1].fault = Some("loses 4.0%".into()), "backplane link eth2 to v2 loses 4.0%", Degraded),
        (|r| r.voters[2].disk_hangs = true, "the disk of v3 does not respond", Degraded),
        (|r| r.voters[2].connect_error = Some("wrong key".into()), "but is not connected: wrong key", Degraded),
        (|r| r.voters[1].standby = true, "Run `baton online v2`", Degraded),
        (|r| r.maintenance = true, "the cluster is in maintenance", Degraded),
        (|r| r.voters[1].maintenance = true, "`baton maintenance off --node v2`", Degraded),
        (|r| r.groups[0].maintenance = true, "`baton maintenance off --group web`", Degraded),
        (|r| r.groups[0].unmanaged.push("data".into()), "`baton resource manage web data`", Degraded),
        (|r| r.groups[0].owner = None, "web has no owner: no node is eligible", Down),
        (|r| r.groups[0].serving_here = false, "web is not served: ", Down),
        (|r| r.groups[0].vips[0].present = false, "VIP 192.0.2.10/24 is missing from eth0", Down),
        (|r| r.interfaces[0].up = false, "interface eth0 is down on v1", Down),
        (
            |r| r.findings.push(catalog::DATA_DIRECTORY.about(Subject::Cluster, "the disk is full")),
            "the disk is full",
            Degraded,
        ),
        (
            |r| r.findings.push(catalog::CONFIGURATION_ADVICE.about(Subject::Cluster, "consider a longer lease")),
            "consider a longer lease",
            Ok,
        ),
    ];
    for (change, text, level) in cases {
        let report = report(change);
        assert!(report.warnings().iter().any(|w| w.contains(text)), "no {text:?} in {:?}", report.warnings());
        let health = Health::evaluate(&report);
        assert_eq!(health.level(), level, "{text}: {health:?}");
        let critical = health.problems.iter().any(|problem| problem.severity == Severity::Critical);
        assert_eq!(critical, level == Down, "{text}: {health:?}");
        let untyped = health.problems.iter().filter(|problem| problem.kind == ProblemKind::Other);
        assert!(untyped.map(|problem| &problem.cause).all(|cause| cause == text), "{text}: {health:?}");
    }
}

/// Returns the code of each problem that affects the verdict, followed by those of its consequences.
fn codes(health: &Health) -> Vec<Vec<&str>> {
    let serious = health.problems.iter().filter(|problem| problem.severity > Severity::Info);
    serious.map(|problem| problem.with_consequences().map(|it| &*it.code).collect()).collect()
}

#[test]
fn a_dead_node_of_a_pair_is_one_problem() {
    let health = health(|r| {
        r.voters.truncate(2);
        r.voters[1].liveness = Liveness::Unreachable;
        r.groups[0].outdated = vec!["v2".into()];
        r.pair = Some(PairStatus { other: "v2".into(), alone: Some("v1".into()), ..PairStatus::default() });
    });
    assert_eq!(codes(&health), [["member_unreachable", "running_alone", "replica_outdated", "no_spare_vote"]]);
    let listed = &serde_json::to_value(&health).unwrap()["problems"][3];
    assert_eq!([&listed["kind"], &listed["severity"], &listed["caused_by"]], ["at_risk", "info", "member_unreachable"]);
}

#[test]
fn a_failing_check_on_the_standby_causes_the_risk_and_another_fault_stays_apart() {
    let health = health(|r| {
        r.groups[0].check_weights.insert("v2".into(), -2);
        let disk = catalog::DATA_DIRECTORY.on_machine("v2", "the disk is full");
        let check = catalog::weighted_check_failed("web", "v2", "nginx", 2, "exited with 1");
        r.conditions = vec![Problem::reported(disk, "v2"), Problem::reported(check, "v2")];
    });
    assert_eq!(codes(&health), [&["data_directory"][..], &["weighted_check_failed", "no_standby"]]);
    assert_eq!(health.level(), Level::Degraded);
}

#[test]
fn a_member_that_receives_the_findings_of_another_lists_the_same_problems() {
    let on_v1 = report(|r| {
        r.lease.enforced = false;
        r.voters[1].links[0].up = false;
        r.groups[0].vips[0].claimed_by =
            Some(AddressConflict { mac: "02:00:00:00:00:2a".into(), ago_ns: 1, is_previous_owner: false });
    });
    let on_v2 = health(|r| {
        (r.node, r.voters[0].me, r.voters[1].me, r.groups[0].serving_here) = ("v2".into(), false, true, false);
        r.conditions = local::findings(&on_v1).into_iter().map(|finding| Problem::reported(finding, "v1")).collect();
    });
    assert_eq!(on_v2.problems.len(), 3);
    assert_eq!(on_v2, Health::evaluate(&on_v1));
}

#[test]
fn an_accepted_risk_does_not_affect_the_verdict() {
    let health = health(|r| (r.lease.enforced, r.accepted_risks) = (false, ["lease_not_enforced".to_owned()].into()));
    assert_eq!((health.level(), health.problems.len(), health.accepted.len()), (Level::Ok, 0, 1));
}

#[test]
fn the_loss_of_quorum_is_one_problem_that_states_whether_clients_are_served() {
    let stopped = health(|r| {
        isolate(r);
        (r.lease.held, r.lease.lapsed, r.groups[0].serving_here) = (false, 1, false);
    });
    let cause = "no quorum: 1 of 3 members online, 2 required (missing: v2, v3); v1 serves no groups, to prevent \
                 split brain";
    assert_eq!(causes(&stopped), [cause]);
    assert!(stopped.problems[0].to_string().contains("v1 is isolated"));
    assert!(causes(&health(isolate))[0].contains("v1 keeps serving"));
    let firewall = health(|r| {
        isolate(r);
        r.voters[1].connect_error = Some("a firewall drops it".into());
    });
    assert_eq!(firewall.problems[0].consequences[0].cause, "v2 is unreachable: a firewall drops it");
}

#[test]
fn a_standby_does_not_report_the_group_of_a_failed_owner_as_served() {
    let state = |change: Change| {
        let health = health(|r| {
            set_remote_owner(r);
            change(r);
        });
        (health.groups[0].state, health.level())
    };
    assert_eq!(state(|r| r.voters[1].holds_lease = Some(false)), (GroupState::Down, Level::Down));
    let dead: Change =
        |r| (r.voters[1].liveness, r.voters[2].cannot_reach) = (Liveness::Unreachable, vec!["v2".into()]);
    assert_eq!(state(dead), (GroupState::Down, Level::Down));
    // The arbiter still reaches the owner, which then keeps its lease.
    assert_eq!(state(|r| r.voters[1].liveness = Liveness::Unreachable), (GroupState::Unknown, Level::Degraded));
    assert_eq!(state(isolate), (GroupState::Unknown, Level::Down));
    let failed: Change = |r| r.groups[0].add_runs(vec![node_run("v2", &[("db", "process", RunState::Failed)])]);
    assert_eq!(state(failed), (GroupState::Failed, Level::Down));
    let pair: Change = |r| {
        r.voters.truncate(2);
        r.voters[1].liveness = Liveness::Unreachable;
        r.pair = Some(PairStatus { other: "v2".into(), unreachable_ns: Some(1), ..PairStatus::default() });
    };
    assert_eq!(state(pair), (GroupState::Down, Level::Down));
}

#[test]
fn a_stopped_group_is_neither_ok_nor_an_outage() {
    let health = health(|r| (r.groups[0].stopped, r.groups[0].owner, r.groups[0].serving_here) = (true, None, false));
    assert_eq!((health.level(), health.groups[0].state), (Level::Degraded, GroupState::Stopped));
    assert_eq!(health.outages().count(), 0);
    assert_eq!(causes(&health), ["web was stopped by an operator"]);
}

#[test]
fn a_group_is_served_when_all_required_resources_run() {
    let of = |state, optional| {
        health(|r| {
            r.groups[0].runs = vec![node_run("v1", &[("db", "process", state)])];
            r.groups[0].runs[0].run.resources[0].optional = optional;
        })
    };
    assert_eq!(of(RunState::Running, false).groups[0].state, GroupState::Serving);
    assert_eq!(of(RunState::Starting, false).groups[0].state, GroupState::Starting);
    let (required, optional) = (of(RunState::Failed, false), of(RunState::Failed, true));
    assert_eq!((required.groups[0].state, required.level()), (GroupState::Failed, Level::Down));
    assert_eq!(causes(&required), ["web/db failed on v1: exit code 7"]);
    assert_eq!((optional.groups[0].state, optional.level()), (GroupState::Serving, Level::Degraded));
}

#[test]
fn an_unreachable_node_is_not_reported_as_draining() {
    let mut group = healthy().groups.remove(0);
    group.draining_on = Some("v2".into());
    assert_eq!(group.remarks(), ["draining on v2"]);
    group.obstacles.insert("v2".into(), vec![Ineligibility::Unreachable]);
    assert_eq!(group.remarks(), ["holding the connections of v2"]);
}

#[test]
fn a_blocked_group_names_the_node_and_the_reason() {
    let report = report(|r| {
        r.groups[0].runs = vec![node_run("v1", &[("data", "script", RunState::Blocked)])];
        r.groups[0].runs[0].run.blocked = Some("data is busy".into());
    });
    assert_eq!(report.groups[0].remarks(), ["blocked on v1"]);
    let health = Health::evaluate(&report);
    assert_eq!(health.groups[0].state, GroupState::Blocked);
    assert_eq!(causes(&health), ["web is blocked on v1: data is busy"]);
}

#[test]
fn a_failed_probe_and_an_address_conflict_are_reported() {
    let seen = |wrong: Vec<String>| Some(ProbeStatus { by: "v2".into(), ago_ns: 1, problems: wrong });
    assert_eq!(health(|r| r.groups[0].probe = seen(Vec::new())).level(), Level::Ok);
    let health = health(|r| {
        r.groups[0].probe = seen(vec!["192.0.2.10 does not respond".into()]);
        r.groups[0].vips[0].claimed_by =
            Some(AddressConflict { mac: "02:00:00:00:00:2a".into(), ago_ns: 1, is_previous_owner: false });
    });
    assert_eq!(health.groups[0].state, GroupState::Unreachable);
    let expected = [
        "clients may not reach web: v2 reports that 192.0.2.10 does not respond",
        "address conflict: MAC address 02:00:00:00:00:2a also claims VIP 192.0.2.10/24",
    ];
    assert_eq!(causes(&health), expected);
}

#[test]
fn groups_that_are_down_come_first() {
    let mut status = healthy();
    for name in ["a", "b", "c"] {
        status.groups.push(GroupStatus { name: name.into(), ..status.groups[0].clone() });
    }
    status.groups[1].maintenance = true;
    status.groups[2].owner = None;
    let groups = Health::evaluate(&status).worst_first(&status);
    let order: Vec<_> = groups.iter().map(|(health, g)| (health.verdict, &*g.name)).collect();
    assert_eq!(order, [(Level::Down, "b"), (Level::Degraded, "a"), (Level::Ok, "web"), (Level::Ok, "c")]);
}

#[test]
fn the_json_has_the_health_and_can_be_read_back() {
    let report = report(|r| r.groups[0].owner = None);
    let json = serde_json::to_value(&report).unwrap();
    assert_eq!((&json["node"], &json["health"]["verdict"]), (&"v1".into(), &"down".into()));
    assert_eq!(json["health"]["problems"][0]["kind"], "not_served");
    assert_eq!(json["health"]["problems"][0]["subject"], serde_json::json!({"type": "group", "name": "web"}));
    assert_eq!(serde_json::from_value::<StatusReport>(json).unwrap(), report);
}

#[test]
fn frequently_dropped_traffic_is_reported_with_its_likely_cause() {
    let dropped = [("forged", 900), ("other_cluster", 9), ("outdated", 100)].map(|(what, n)| (what.to_owned(), n));
    let found = report(|r| r.refused = dropped.into()).warnings();
    assert_eq!(found.len(), 1);
    assert!(
        found[0].starts_with("v1: dropped 900 heartbeats with an invalid signature") && found[0].contains("key_file")
    );
}

#[test]
fn flooded_heartbeats_are_ignored_while_a_member_is_down() {
    let is_reported = |life| {
        let health = health(|r| (r.refused, r.voters[1].liveness) = ([("stray".to_owned(), 948)].into(), life));
        health.problems.iter().any(|problem| problem.kind == ProblemKind::DroppedTraffic)
    };
    assert!(is_reported(Liveness::Alive));
    assert!(!is_reported(Liveness::Unreachable) && !is_reported(Liveness::NeverSeen));
}

#[test]
fn a_replaced_member_that_is_still_in_the_file_causes_one_note() {
    let report = report(|r| {
        let (life, same_configuration) = (Liveness::Unreachable, Some(false));
        let removed = VoterStatus { votes: false, liveness: life, same_configuration, ..voter(4, Role::Node) };
        r.voters.push(VoterStatus { kept_off: true, ..removed });
        r.refused.insert("stray".into(), 500);
    });
    assert_eq!(report.warnings().len(), 1, "{:?}", report.warnings());
    assert!(report.warnings()[0].starts_with("v4 is in the configuration but is not a member"));
    assert_eq!(Health::evaluate(&report).level(), Level::Ok);
}

#[test]
fn an_unreachable_member_is_not_shown_as_the_leader() {
    assert_eq!(healthy().live_leader(), Some("v2"));
    assert_eq!(report(isolate).live_leader(), None);
}

#[test]
fn haproxy_on_a_standby_is_shown_as_running() {
    let mut report = report(|r| r.groups[0].runs = vec![node_run("v2", &[("haproxy", "haproxy", RunState::Stopped)])]);
    let states = |report: &StatusReport| -> Vec<_> {
        ResourceTable::for_cluster(report, 9).rows.iter().map(|row| row.state_on("v2").1).collect()
    };
    assert_eq!(states(&report), ["running (standby)", "ready"]);
    report.groups[0].obstacles.insert("v2".into(), vec![Ineligibility::Unready]);
    assert_eq!(states(&report), ["not ready", "not ready"]);
}

#[test]
fn a_check_that_runs_on_every_node_shows_its_result_on_a_standby() {
    let state = |node_checks: &[&str], obstacles: Vec<Ineligibility>| {
        let mut group = healthy().groups.remove(0);
        group.node_checks = node_checks.iter().map(ToString::to_string).collect();
        group.obstacles.insert("v2".into(), obstacles);
        group.failing_checks.insert("v2".into(), vec!["alive".into()]);
        resource_state(&group, "v2", &node_run("v2", &[("alive", "check", RunState::Stopped)]).run.resources[0]).1
    };
    assert_eq!(state(&[], vec![]), "stopped");
    assert_eq!(state(&["alive"], vec![]), "passing");
    assert_eq!(state(&["alive"], vec![Ineligibility::CheckFailed]), "failing");
    assert_eq!(state(&["alive"], vec![Ineligibility::NotPrimary]), "not primary");
    assert_eq!(state(&["alive"], vec![Ineligibility::StartingOrStopping]), "unknown");
}

#[test]
fn a_withheld_vip_asks_for_a_reload_and_is_not_reported_as_missing() {
    let found = report(|r| (r.groups[0].vips[0].present, r.groups[0].vips[0].waits_for) = (false, Some(Vec::new())));
    assert_eq!(found.warnings().len(), 1, "{:?}", found.warnings());
    assert!(found.warnings()[0].ends_with("Run `baton reload` on v1"));
}

#[test]
fn a_routed_group_is_degraded_while_it_has_an_owner_and_no_spare_rank() {
    assert_eq!(health(|r| r.groups[0].spare_ranks = Some(1)).level(), Level::Ok);
    let exhausted = health(|r| r.groups[0].spare_ranks = Some(0));
    assert_eq!((exhausted.level(), exhausted.groups[0].state), (Level::Degraded, GroupState::Serving));
    assert_eq!(exhausted.problems.iter().map(|problem| problem.kind).collect::<Vec<_>>(), [ProblemKind::NoSpareRank]);
    let ownerless = health(|r| (r.groups[0].spare_ranks, r.groups[0].owner) = (Some(0), None));
    assert!(ownerless.problems.iter().all(|problem| problem.kind != ProblemKind::NoSpareRank));
}

#[test]
fn a_reload_and_a_rollout_are_no_problem_while_they_last() {
    let starting = |r: &mut StatusReport| {
        r.groups[0].candidates.clear();
        r.groups[0].obstacles.insert("v2".into(), vec![Ineligibility::StartingOrStopping]);
        (r.quorum, r.leader) = (false, None);
    };
    let differing = |r: &mut StatusReport| r.voters[1].same_configuration = Some(false);
    assert_eq!([health(starting).level(), health(differing).level()], [Level::Degraded; 2]);
    let reloading = health(|r| {
        starting(r);
        r.voters[1].reloading = true;
    });
    let installing = health(|r| {
        differing(r);
        let reloaded_first = catalog::RUNTIME_STATE_DIFFERS
            .about(&baton_types::ids::GroupId::new("web"), "HAProxy differs between the nodes");
        r.conditions = vec![Problem::reported(reloaded_first, "v2")];
        r.voters[0].installing = true;
    });
    assert_eq!([reloading.level(), installing.level()], [Level::Ok; 2]);
}

#[test]
fn a_standby_is_not_compared_with_an_owner_that_reloads() {
    let level = |reloading| {
        let health = health(|r| {
            r.groups[0].obstacles.insert("v2".into(), vec![Ineligibility::Unready]);
            r.voters[0].reloading = reloading;
        });
        health.level()
    };
    assert_eq!([level(true), level(false)], [Level::Ok, Level::Degraded]);
}

#[test]
fn a_cutover_holds_a_standby_without_a_warning_until_that_member_has_finished() {
    let level = |unfinished: &[&str], has_hold: bool| {
        let progress = Progress::initial(Side::Baton);
        let migration = serde_json::json!({
            "old_daemon": "keepalived", "trial": false, "progress": progress, "unfinished": unfinished,
            "probes": [], "blockers": [], "holders": {}, "since_wall_ns": 0, "events": [],
        });
        let health = health(|r| {
            r.groups[0].candidates.clear();
            r.groups[0].obstacles.insert("v2".into(), vec![Ineligibility::StartingOrStopping, Ineligibility::Unready]);
            r.conditions = vec![Problem::reported(catalog::NO_FORWARDING.on_machine("v2", "cannot forward"), "v2")];
            let hold = catalog::CUTOVER_HOLD.about(Subject::Group("web".into()), "takes no group").on("v2");
            r.conditions.extend(has_hold.then(|| Problem::reported(hold, "v2")));
            r.migration = serde_json::from_value(migration.clone()).unwrap();
        });
        health.level()
    };
    assert_eq!([level(&["v2"], false), level(&[], true), level(&[], false)], [Level::Ok, Level::Ok, Level::Degraded]);
}
