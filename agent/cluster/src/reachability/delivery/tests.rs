use super::*;
use crate::reachability::testing::{arp_group, at, bgp_group};

/// Returns an ownership that began at 0, with the times of the last client's packet and the last ping.
fn watch(client: Option<u64>, echo: Option<u64>) -> DeliveryWatch {
    let mut watch = DeliveryWatch::new(at(0));
    watch.observe(at(0), Traffic { client_at: client.map(at), echo_at: echo.map(at), is_answered: true, forwarded: 0 });
    watch
}

fn passed(pings: Pings) -> ProbeSummary {
    ProbeSummary { pings, ..ProbeSummary::default() }
}

fn failed(pings: Pings, count: u32) -> ProbeSummary {
    ProbeSummary { failure: Some(ProbeFailure { reason: "why".into(), count, asked_at: at(29_000) }), ..passed(pings) }
}

#[test]
fn a_routed_vip_is_awaited_until_traffic_arrives_or_the_time_is_over() {
    let group = bgp_group();
    let quiet = passed(Pings::Unknown);
    assert_eq!(watch(None, None).verdict(at(1_999), &group, &quiet), Delivery::Awaited);
    assert_eq!(watch(None, None).verdict(at(2_000), &group, &quiet), Delivery::Unknown);
    assert_eq!(watch(None, Some(5)).verdict(at(9), &group, &passed(Pings::Answered)), Delivery::PingsArrive);
    let with_client = watch(Some(5), None);
    assert_eq!(with_client.verdict(at(9), &group, &quiet), Delivery::ClientsArrive);
    assert_eq!(with_client.verdict(at(10_005), &group, &quiet), Delivery::Unknown);
    assert_eq!(with_client.verdict(at(9), &group, &ProbeSummary { awaits_first: true, ..quiet }), Delivery::Awaited);
}

#[test]
fn traffic_that_only_the_previous_owner_forwards_is_misdirected() {
    let mut watch = watch(None, None);
    watch.observe(at(1_900), Traffic { forwarded: 1, ..Traffic::default() });
    let probe = passed(Pings::Answered);
    assert_eq!(watch.verdict(at(1_999), &bgp_group(), &probe), Delivery::Awaited);
    assert_eq!(watch.verdict(at(2_000), &bgp_group(), &probe), Delivery::Misdirected);
    assert_eq!(watch.verdict(at(2_000), &arp_group(), &probe), Delivery::NothingToConfirm);
    let no_arp = ProbeSummary { answers_arp: Some(false), ..probe.clone() };
    assert_eq!(watch.verdict(at(2_000), &arp_group(), &no_arp), Delivery::Misdirected);
    watch.restart_wait(at(2_000));
    assert_eq!(watch.verdict(at(2_000), &bgp_group(), &probe), Delivery::Awaited);
}

#[test]
fn a_failed_probe_is_a_loss_only_if_the_gate_agrees() {
    let lost = Delivery::Lost("why");
    let unanswered = Delivery::Unanswered("why");
    for (case, watch, probe, expected) in [
        ("clients stop with the pings", watch(Some(25_000), Some(25_000)), failed(Pings::Missed, 2), lost),
        ("nothing has ever arrived", watch(None, None), failed(Pings::Missed, 2), lost),
        ("only local clients arrive", watch(Some(30_000), None), failed(Pings::NoRoute, 2), lost),
        ("one failure", watch(None, None), failed(Pings::Missed, 1), unanswered),
        ("clients arrive", watch(Some(30_000), Some(25_000)), failed(Pings::Missed, 2), unanswered),
        ("a local firewall", watch(Some(25_000), Some(29_001)), failed(Pings::Missed, 2), unanswered),
        ("an idle VIP", watch(Some(1_000), Some(25_000)), failed(Pings::Missed, 2), unanswered),
        ("an unused VIP", watch(None, Some(25_000)), failed(Pings::Missed, 2), unanswered),
        ("only ARP fails", watch(None, None), failed(Pings::Unknown, 2), unanswered),
        ("no gate", DeliveryWatch::new(at(0)), failed(Pings::NoRoute, 2), unanswered),
    ] {
        assert_eq!(watch.verdict(at(30_000), &arp_group(), &probe), expected, "{case}");
    }
}

#[test]
fn an_external_load_balancer_is_never_overdue() {
    let group = GroupLayout { announcement: Announcement::External, ..arp_group() };
    assert_eq!(watch(None, None).verdict(at(900_000), &group, &failed(Pings::Missed, 9)), Delivery::Unanswered("why"));
}

#[test]
fn clients_prove_a_route_only_until_a_ping_could_have() {
    let watch = watch(Some(900), Some(100));
    assert!(watch.continues(at(2_000), at(500), &passed(Pings::Unknown)));
    assert_eq!([1_999, 2_000].map(|now| watch.continues(at(now), at(500), &passed(Pings::Answered))), [true, false]);
    assert!(!watch.continues(at(1_000), at(950), &passed(Pings::Answered)), "the clients have stopped too");
    assert!(!watch.continues(at(1_000), at(500), &failed(Pings::Missed, 1)));
    assert!(!watch.continues(at(1_000), at(500), &failed(Pings::Unknown, 1)));
    let clients = [1_299, 1_300, 2_400].map(|now| watch.clients(at(now)));
    assert_eq!(clients, [Clients::ServedNow, Clients::ServedRecently, Clients::Absent]);
}

#[test]
fn behind_a_provider_an_answered_ping_counts_only_if_the_gate_has_seen_it() {
    let group = GroupLayout { provider_interval: Some(Duration::from_secs(10)), ..arp_group() };
    let probe = ProbeSummary { asked_at: at(14_000), ..passed(Pings::Answered) };
    assert_eq!(watch(None, Some(14_001)).verdict(at(15_000), &group, &probe), Delivery::PingsArrive);
    assert_eq!(watch(None, None).verdict(at(14_999), &group, &probe), Delivery::Awaited);
    assert_eq!(watch(None, Some(9_000)).verdict(at(15_000), &group, &probe), Delivery::AnsweredElsewhere);
    // The pings may arrive on an interface without the gate.
    assert_eq!(watch(Some(9_000), None).verdict(at(15_000), &group, &probe), Delivery::ClientsArrive);
}

#[test]
fn the_traffic_of_a_busy_vip_must_follow_a_new_owner() {
    let group = GroupLayout { provider_interval: Some(Duration::from_secs(10)), ..arp_group() };
    let quiet = passed(Pings::Unknown);
    let after_busy_owner = |client| DeliveryWatch { expects_clients: true, ..watch(client, None) };
    assert_eq!(after_busy_owner(None).verdict(at(14_999), &group, &quiet), Delivery::Awaited);
    assert_eq!(after_busy_owner(None).verdict(at(15_000), &group, &quiet), Delivery::LeftBehind);
    assert_eq!(after_busy_owner(Some(5)).verdict(at(15_000), &group, &quiet), Delivery::Unknown);
    assert_eq!(watch(None, None).verdict(at(15_000), &group, &quiet), Delivery::Unknown);
}

#[test]
fn occasional_clients_do_not_make_a_vip_busy() {
    for (interval, is_busy) in [(500, true), (2_000, false)] {
        let mut watch = watch(None, None);
        for now in (0..=10_000).step_by(250) {
            watch.observe(at(now), Traffic { client_at: Some(at(now - now % interval)), ..Traffic::default() });
        }
        assert_eq!([10_000, 11_500].map(|now| watch.is_busy(at(now))), [is_busy, false]);
    }
}

#[test]
fn pings_make_a_vip_busy_only_if_no_member_can_have_sent_them() {
    for has_member_pings in [false, true] {
        let mut watch = DeliveryWatch { has_member_pings, ..watch(None, None) };
        for now in (0..=3_000).step_by(250) {
            watch.observe(at(now), Traffic { echo_at: Some(at(now)), ..Traffic::default() });
        }
        assert_eq!(watch.is_busy(at(3_000)), !has_member_pings);
    }
}
