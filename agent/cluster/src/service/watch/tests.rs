//! Tests what members conclude from their own observations and from each other's reports.

mod unseen;

use super::*;
use crate::{
    command::GateRole,
    entry::{AdminFlag, Entry, MoveReason, VotersEntry},
    pair,
    reachability::{Evidence, Finding, Reachability},
    service::{Downtime, Resources, Standing},
    test_bench::{A, ARBITER, B, Bench, web},
};

/// A member of a cluster in which [`A`] has just started the group for the first time.
struct Member {
    bench: Bench,
    watch: Watch,
    local: LocalGroup,
}

static NO_HOSTS: BTreeMap<VoterId, Instant> = BTreeMap::new();

fn observation(bench: &Bench) -> Observation<'_> {
    Observation {
        now: Instant::from_nanos(bench.now),
        core: &bench.core,
        view: &bench.view,
        lease_end: Instant::from_nanos(bench.view.lease_end),
        lease_missed: Instant::default(),
        stall_ended: None,
        hosts_seen: &NO_HOSTS,
    }
}

impl Member {
    fn new(me: VoterId) -> Self {
        let mut member = Self::restarted(me);
        let first =
            ClusterEvent::OwnerChanged { group: web(), epoch: 1, from: None, to: Some(A), cause: Cause::Initial };
        member.watch.on_cluster_event(&first);
        member.observe_after(0);
        member
    }

    fn restarted(me: VoterId) -> Self {
        let bench = Bench::new(me);
        let mut watch = Watch::default();
        watch.configure(Instant::from_nanos(bench.now), [&web()]);
        let gate = GateRole::Owner { steer: None };
        Self { bench, watch, local: LocalGroup { gate, resources: Resources::Running, ..LocalGroup::default() } }
    }

    fn observe_after(&mut self, millis: u64) -> Service {
        self.bench.pass_ms(millis);
        self.bench.settle();
        self.watch.observe(&observation(&self.bench), |_, _| self.local.clone());
        self.watch.verdict(&web())
    }

    fn reports(&mut self) -> Vec<ServiceReport> {
        self.watch.take_reports(Instant::from_nanos(self.bench.now), 1)
    }

    fn hear(&mut self, reports: &[ServiceReport]) -> Service {
        let seen = observation(&self.bench);
        for report in reports {
            self.watch.on_report(&seen, seen.now, A, report);
        }
        self.observe_after(0)
    }

    fn downtimes(&mut self) -> Vec<Downtime> {
        let downtime = |(_, change)| if let Change::Recovered(_, it) = change { Some(it.downtime) } else { None };
        self.watch.take_changes().into_iter().filter_map(downtime).collect()
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn all_members_have_the_owners_verdict_and_figure_despite_repeated_and_reordered_reports() {
    let mut owner = Member::new(A);
    let mut arbiter = Member::new(ARBITER);
    owner.local.resources = Resources::Failed;
    assert_eq!(owner.observe_after(0), Service::Failed);
    let failure = owner.reports();
    assert_eq!(arbiter.hear(&failure), Service::Failed);

    owner.local.resources = Resources::Running;
    owner.observe_after(100);
    let recovery = owner.reports();
    for reports in [&recovery, &failure, &recovery] {
        assert_eq!(arbiter.hear(reports), Service::Serving);
    }
    assert_eq!(owner.downtimes(), [Downtime::SinceDetection(ms(100))]);
    assert_eq!(arbiter.downtimes(), [Downtime::SinceDetection(ms(100))]);
}

#[test]
fn a_restarted_owner_has_no_figure_and_a_later_agent_does_not_record_the_outage_again() {
    let mut owner = Member::restarted(A);
    owner.local.resources = Resources::Starting;
    owner.observe_after(0);
    owner.local.resources = Resources::Running;
    owner.observe_after(22);
    assert_eq!(owner.downtimes(), [Downtime::Unknown { at_least: ms(22), at_most: None }]);

    owner.observe_after(100);
    let mut arbiter = Member::restarted(ARBITER);
    assert_eq!(arbiter.hear(&owner.reports()), Service::Serving);
    assert_eq!(arbiter.downtimes(), []);
}

#[test]
fn an_owner_reports_its_stall_although_it_never_saw_its_lease_expire() {
    let mut owner = Member::new(A);
    owner.bench.view.stalls.total = 1_000 * MILLISECOND;
    owner.bench.view.stalls.last_end = owner.bench.now + 1_000 * MILLISECOND;
    assert_eq!(owner.observe_after(1_000), Service::Serving);
    assert_eq!(owner.downtimes(), [Downtime::Measured(ms(1_000) - observation(&owner.bench).lease())]);
}

#[test]
fn a_stall_is_judged_by_the_lease_before_it_and_not_by_the_one_that_it_has_caused() {
    let mut owner = Member::new(A);
    let short = observation(&owner.bench).lease();
    owner.bench.view.stalls.total = 500 * MILLISECOND;
    owner.bench.view.stalls.last_end = owner.bench.now + 500 * MILLISECOND;
    let what = VotersEntry::Lease(650 * MILLISECOND);
    owner.bench.apply(&Entry::Voters { last: owner.bench.core.state().change.index, what, reason: None });
    assert_eq!(owner.observe_after(500), Service::Serving);
    assert_eq!(owner.downtimes(), [Downtime::Measured(ms(500) - short)]);
}

#[test]
fn an_owner_that_has_hung_does_not_know_when_its_lease_expired() {
    let mut owner = Member::new(A);
    owner.bench.pass_ms(1_500);
    let moved_by_late_acknowledgment = Instant::from_nanos(owner.bench.now - 100 * MILLISECOND);
    let seen = Observation { lease_end: moved_by_late_acknowledgment, ..observation(&owner.bench) };
    owner.watch.observe(&seen, |_, _| owner.local.clone());
    assert_eq!(owner.observe_after(0), Service::Serving);
    assert_eq!(owner.downtimes(), [Downtime::Unknown { at_least: ms(100), at_most: Some(ms(1_500)) }]);
}

#[test]
fn a_killed_owner_serves_only_for_the_lease_that_it_has_applied() {
    let mut bench = Bench::new(B);
    let short = observation(&bench).lease();
    bench.sending.remove(&A);
    let killed = Instant::from_nanos(bench.view.peers[&A].last_seen);
    let served_for = |bench: &Bench| {
        let hosts_seen = BTreeMap::from([(A, Instant::from_nanos(bench.now))]);
        Observation { hosts_seen: &hosts_seen, ..observation(bench) }.last_sign_of_life(A).since(killed)
    };
    bench.pass_ms(800);
    let change = bench.core.state().applied + 1;
    for what in [VotersEntry::Lease(650 * MILLISECOND), VotersEntry::Settled] {
        bench.apply(&Entry::Voters { last: bench.core.state().change.index, what, reason: None });
        bench.view.peers.get_mut(&A).unwrap().gate_index = change - 1;
        assert_eq!(served_for(&bench), short);
        bench.view.peers.get_mut(&A).unwrap().gate_index = change;
        assert_eq!(served_for(&bench), ms(650));
    }
}

#[test]
fn a_standby_that_was_paused_before_it_took_over_has_only_an_upper_bound() {
    let mut standby = Member::new(B);
    standby.hear(&Member::new(A).reports());
    hand_over_to_b(&mut standby);
    standby.observe_after(2_000);
    assert_eq!(standby.downtimes(), [Downtime::Unknown { at_least: ms(0), at_most: Some(ms(2_000)) }]);
}

#[test]
fn a_report_does_not_outlast_the_crash_of_its_agent() {
    for (has_crashed, expected) in [(true, Service::Unknown), (false, Service::Serving)] {
        let mut arbiter = Member::new(ARBITER);
        assert_eq!(arbiter.hear(&Member::new(A).reports()), Service::Serving);
        arbiter.bench.peer(A).holds_lease = !has_crashed;
        arbiter.observe_after(1);
        arbiter.bench.apply(&Entry::Barrier { voter: A, incarnation: 2 });
        let owner = arbiter.bench.peer(A);
        (owner.incarnation, owner.holds_lease) = (2, true);
        assert_eq!(arbiter.observe_after(1), expected);
    }
}

#[test]
fn an_owner_reports_that_a_reload_has_removed_its_group() {
    let (mut owner, mut arbiter) = (Member::new(A), Member::new(ARBITER));
    assert_eq!(arbiter.hear(&owner.reports()), Service::Serving);
    owner.watch.take_changes();
    owner.watch.configure(Instant::from_nanos(owner.bench.now), []);
    owner.observe_after(1);
    assert_eq!(arbiter.hear(&owner.reports()), Service::Down);
    assert!(owner.watch.take_changes().is_empty());
    hand_over_to_b(&mut owner);
    owner.observe_after(1);
    assert!(owner.watch.removed.is_empty());
}

#[test]
fn a_restart_helpers_lease_does_not_prove_that_a_group_has_started() {
    let mut arbiter = Member::restarted(ARBITER);
    assert_eq!(arbiter.observe_after(0), Service::Serving);
    arbiter.bench.peer(A).leader = None;
    assert_eq!(arbiter.observe_after(1), Service::Unknown);
}

#[test]
fn a_start_is_not_taken_to_last_while_the_owner_reloads() {
    let (mut owner, mut arbiter) = (Member::restarted(A), Member::new(ARBITER));
    owner.local.resources = Resources::Starting;
    owner.observe_after(0);
    assert_eq!(arbiter.hear(&owner.reports()), Service::Starting);
    arbiter.bench.peer(A).leader = None;
    assert_eq!(arbiter.observe_after(1), Service::Unknown);
}

#[test]
fn a_start_after_a_stop_ends_an_outage_if_the_partner_may_have_served_in_between() {
    let mut node = Member { bench: pair::tests::bench_with(B, true), ..Member::restarted(B) };
    let stopped = |on| Entry::AdminFlag { what: AdminFlag::Stopped(web()), on };
    node.bench.apply_all(&[pair::tests::alone(B, A), stopped(true)]);
    assert_eq!(node.observe_after(1), Service::Stopped);
    node.bench.view.lease_end = 0;
    node.bench.apply(&stopped(false));
    assert_eq!([node.observe_after(1), node.observe_after(10)], [Service::Down; 2]);
    node.bench.view.lease_end = Nanos::MAX;
    let epoch = node.bench.core.state().groups[&web()].epoch;
    node.bench.apply(&Entry::Assign { group: web(), epoch, to: B, cause: Cause::Unreachable });
    assert_eq!(node.observe_after(1), Service::Serving);
    assert!(matches!(node.downtimes()[..], [Downtime::Unknown { .. }]));
}

#[test]
fn an_owner_that_forwards_to_a_restarted_target_does_not_serve() {
    let mut owner = Member::new(A);
    let reason = MoveReason::Requested;
    owner.bench.apply(&Entry::Prepare { group: web(), epoch: 1, to: B, to_incarnation: 1, reason, forced: false });
    owner.local.gate = GateRole::Drain { to: B };
    assert_eq!(owner.observe_after(1), Service::Serving);
    owner.bench.peer(B).incarnation = 2;
    assert_eq!(owner.observe_after(1), Service::Down);
}

#[test]
fn an_outage_is_not_counted_while_its_owner_reloads() {
    let (mut owner, mut arbiter) = (Member::new(A), Member::new(ARBITER));
    owner.local.resources = Resources::Failed;
    owner.observe_after(0);
    arbiter.hear(&owner.reports());
    arbiter.watch.take_changes();
    arbiter.bench.peer(A).leader = None;
    arbiter.observe_after(1);
    let changes = arbiter.watch.take_changes();
    assert!(matches!(changes[..], [(_, Change::Standing(Standing::Uncertain { .. }))]), "{changes:?}");
}

#[test]
fn an_unreachable_owner_is_down_only_if_no_other_member_reaches_it() {
    let mut arbiter = Member::new(ARBITER);
    arbiter.bench.sending.remove(&A);
    assert_eq!(arbiter.observe_after(100), Service::Unknown);
    arbiter.bench.report(B, |report| report.unreachable = A.bit());
    assert_eq!(arbiter.observe_after(0), Service::Down);
    arbiter.bench.sending.remove(&B);
    assert_eq!(arbiter.observe_after(100), Service::Unknown);
}

#[test]
fn the_outage_of_an_earlier_version_is_measured_from_its_reports() {
    let report = |service: &str| {
        let text = format!(r#"{{"group":"web","epoch":1,"service":{service},"for_ns":0}}"#);
        [serde_json::from_str::<ServiceReport>(&text).unwrap()]
    };
    let mut arbiter = Member::new(ARBITER);
    assert_eq!(arbiter.hear(&report(r#""up""#)), Service::Serving);
    assert_eq!(arbiter.hear(&report(r#"{"down":"web was stopped on a"}"#)), Service::Down);
    arbiter.observe_after(100);
    assert_eq!(arbiter.hear(&report(r#""up""#)), Service::Serving);
    assert_eq!(arbiter.downtimes(), [Downtime::Measured(ms(100))]);
}

#[test]
fn an_outage_that_the_owner_has_forgotten_is_recorded_by_the_others() {
    let mut owner = Member::new(A);
    let mut arbiter = Member::new(ARBITER);
    owner.local.gate = GateRole::Closed;
    owner.observe_after(0);
    arbiter.hear(&owner.reports());
    for _ in 0..5 {
        arbiter.observe_after(100);
    }
    let mut reloaded = Member::new(A);
    arbiter.hear(&reloaded.watch.take_reports(Instant::from_nanos(reloaded.bench.now), 2));
    assert_eq!(arbiter.downtimes(), [Downtime::Measured(ms(500))]);
}

fn hand_over_to_b(member: &mut Member) {
    let reason = Cause::Shutdown;
    let entry = Entry::ReleaseTo { group: web(), epoch: 1, node: A, incarnation: 1, reason, to: B, grace: false };
    member.bench.apply(&entry);
}

#[test]
fn the_loss_of_a_first_owner_whose_report_never_arrived_is_an_outage() {
    let mut standby = Member::new(B);
    standby.bench.peer(A).holds_lease = false;
    assert_eq!(standby.observe_after(0), Service::Down);
    hand_over_to_b(&mut standby);
    standby.observe_after(10);
    assert!(matches!(standby.downtimes()[..], [Downtime::Unknown { at_most: None, .. }]));
}

#[test]
fn an_owner_repeats_its_reports_for_a_member_whose_configuration_has_caught_up() {
    let mut owner = Member::new(A);
    owner.bench.report(B, |report| report.same_configuration = false);
    owner.observe_after(0);
    owner.reports();
    assert_eq!(owner.reports().len(), 0);
    owner.bench.report(B, |report| report.same_configuration = true);
    owner.observe_after(0);
    assert_eq!(owner.reports().len(), 1);
}

#[test]
fn a_group_that_a_reload_adds_late_is_not_taken_to_be_starting() {
    let mut standby = Member::new(B);
    standby.watch.configure(Instant::from_nanos(standby.bench.now), []);
    standby.observe_after(10);
    standby.bench.pass_ms(10);
    standby.watch.configure(Instant::from_nanos(standby.bench.now), [&web()]);
    assert_eq!(standby.observe_after(0), Service::Serving);
}

/// Returns an owner's reports of a closed gate, and of its recovery 100 ms later.
fn outage_and_recovery() -> [Vec<ServiceReport>; 2] {
    let mut owner = Member::new(A);
    let open = std::mem::replace(&mut owner.local.gate, GateRole::Closed);
    owner.observe_after(0);
    let outage = owner.reports();
    owner.local.gate = open;
    owner.observe_after(100);
    [outage, owner.reports()]
}

#[test]
fn a_node_whose_log_says_that_it_is_alone_ignores_reports_before_it_has_applied_that() {
    let mut node = Member::new(B);
    node.bench.view.tie_breaker.alone = Some(B);
    for reports in outage_and_recovery() {
        node.hear(&reports);
    }
    assert_eq!(node.downtimes(), []);
}

#[test]
fn a_former_owners_late_report_of_service_does_not_shorten_an_outage() {
    let [outage, recovery] = outage_and_recovery();
    let mut standby = Member::new(B);
    standby.local.resources = Resources::Starting;
    standby.hear(&outage);
    for _ in 0..5 {
        standby.observe_after(100);
    }
    hand_over_to_b(&mut standby);
    standby.observe_after(0);
    standby.hear(&recovery);
    standby.downtimes();
    standby.local.resources = Resources::Running;
    standby.observe_after(5);
    assert_eq!(standby.downtimes(), [Downtime::Unknown { at_least: ms(5), at_most: None }]);
}

#[test]
fn a_report_of_service_from_an_owner_without_a_lease_does_not_shorten_an_outage() {
    let [outage, recovery] = outage_and_recovery();
    let mut standby = Member::new(B);
    standby.local.resources = Resources::Starting;
    standby.hear(&outage);
    standby.bench.peer(A).holds_lease = false;
    standby.hear(&recovery);
    hand_over_to_b(&mut standby);
    standby.observe_after(0);
    standby.downtimes();
    standby.local.resources = Resources::Running;
    standby.observe_after(5);
    assert!(matches!(standby.downtimes()[..], [Downtime::Unknown { at_most: None, .. }]));
}

#[test]
fn a_stall_that_becomes_known_after_the_recovery_is_no_second_outage() {
    let mut owner = Member::restarted(A);
    owner.local.resources = Resources::Starting;
    owner.observe_after(0);
    owner.local.resources = Resources::Running;
    owner.observe_after(1_000);
    assert_eq!(owner.downtimes().len(), 1);
    owner.bench.view.stalls.total = 998 * MILLISECOND;
    owner.bench.view.stalls.last_end = owner.bench.now - 2 * MILLISECOND;
    assert_eq!(owner.observe_after(0), Service::Serving);
    assert_eq!(owner.downtimes(), []);
}

#[test]
fn a_report_proves_service_until_it_arrives() {
    let (mut owner, mut standby) = (Member::new(A), Member::restarted(B));
    owner.reports();
    owner.observe_after(200);
    standby.bench.pass_ms(200);
    let seen = observation(&standby.bench);
    owner.reports().iter().for_each(|report| standby.watch.on_report(&seen, seen.now, A, report));
    hand_over_to_b(&mut standby);
    standby.observe_after(10);
    assert_eq!(standby.downtimes(), [Downtime::Measured(ms(10))]);
}

#[test]
fn time_out_of_sight_is_not_measured_however_long_the_lease_is() {
    let mut standby = Member::new(B);
    for what in [VotersEntry::Lease(700 * MILLISECOND), VotersEntry::Settled] {
        standby.bench.apply(&Entry::Voters { last: standby.bench.core.state().change.index, what, reason: None });
    }
    standby.hear(&Member::new(A).reports());
    standby.bench.view.peers.get_mut(&A).unwrap().incarnation += 1;
    for _ in 0..13 {
        standby.observe_after(100);
    }
    hand_over_to_b(&mut standby);
    standby.observe_after(0);
    assert!(matches!(standby.downtimes()[..], [Downtime::Unknown { at_most: Some(_), .. }]));
}

#[test]
fn a_silent_interface_is_an_outage_only_if_clients_use_it() {
    for (is_secondary, expected) in [(true, Service::Serving), (false, Service::Unreachable)] {
        let mut owner = Member::new(A);
        let evidence = Evidence { is_secondary, ..Evidence::new(Finding::Silent, "eth1 is silent") };
        owner.bench.core.on_reachability(owner.bench.now, Reachability::new([(web(), evidence)].into()));
        assert_eq!(owner.observe_after(10), expected);
    }
}
