//! Times in which clients may have been served unseen: lossless moves, adoptions and hangs.

use super::*;
use crate::{
    settings::Settings,
    transition::tests::{diverted, prepared},
};

#[test]
fn a_move_is_lossless_only_if_the_group_was_seen_to_be_served() {
    for was_served in [true, false] {
        let mut target = Member::restarted(B);
        target.hear(&if was_served { Member::new(A).reports() } else { Vec::new() });
        target.bench.apply_all(&prepared(true));
        target.bench.apply(&diverted(true));
        target.observe_after(10);
        assert_eq!(target.downtimes()[0] == Downtime::NONE, was_served);
    }
}

#[test]
fn a_lapse_during_an_adoption_does_not_make_the_rest_of_it_an_outage() {
    let mut owner = Member::restarted(A);
    let adopted = BTreeMap::from([(web(), (1, owner.local.gate))]);
    owner.bench = Bench::formed(Settings { adopted, ..owner.bench.core.settings().clone() });
    owner.local.resources = Resources::Starting;
    let lease_end = std::mem::replace(&mut owner.bench.view.lease_end, 0);
    owner.observe_after(0);
    owner.bench.view.lease_end = lease_end;
    owner.observe_after(5);
    owner.observe_after(200);
    assert_eq!(owner.reports().last().map(|report| report.service.clone()), Some(ServiceState::Off));
    owner.local.resources = Resources::Running;
    owner.observe_after(0);
    assert_eq!(owner.downtimes(), [Downtime::Unknown { at_least: ms(5), at_most: None }]);
}

#[test]
fn a_lease_that_is_recomputed_after_a_hang_says_nothing_about_the_hang() {
    let mut owner = Member::new(A);
    let recomputed = Instant::from_nanos(owner.bench.now + 10 * MILLISECOND);
    owner.bench.pass_ms(600);
    let what = VotersEntry::Lease(20 * MILLISECOND);
    owner.bench.apply(&Entry::Voters { last: owner.bench.core.state().change.index, what, reason: None });
    owner
        .watch
        .observe(&Observation { lease_end: recomputed, ..observation(&owner.bench) }, |_, _| owner.local.clone());
    assert_eq!(owner.observe_after(0), Service::Serving);
    assert_eq!(owner.downtimes(), [Downtime::Unknown { at_least: ms(0), at_most: Some(ms(600)) }]);
}

#[test]
fn a_lapse_during_a_hang_is_reported_although_the_lease_has_returned_at_once() {
    let mut owner = Member::new(A);
    owner.watch.on_cluster_event(&ClusterEvent::LeaseExpired);
    assert_eq!(owner.observe_after(900), Service::Serving);
    assert_eq!(owner.downtimes(), [Downtime::Unknown { at_least: ms(0), at_most: Some(ms(900)) }]);
}
