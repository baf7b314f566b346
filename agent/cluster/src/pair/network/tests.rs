//! What the model does not cover: declarations, clocks, earlier versions, restarts and waivers.

use super::*;
use crate::{
    ids::{MILLISECOND, VoterId},
    view::PeerView,
};

const LEASE: Duration = Duration::from_millis(50);
const LOST_MS: u64 = 20_000;

const fn at_ms(since_boot: u64) -> HardwareInstant {
    HardwareInstant::from_nanos(since_boot * MILLISECOND)
}

fn declared(stance: Stance) -> Declaration {
    Declaration { stance, terms: Terms::default(), may_extend: false, waives: false, is_current: true }
}

fn paired(ms: u64) -> Situation {
    Situation {
        rest: 0,
        now: at_ms(ms),
        boot_time: ms * MILLISECOND,
        clock_gain: Duration::ZERO,
        lease: LEASE,
        longest_lease: LEASE,
        me: VoterId(1),
        other: VoterId(2),
        partner: Partner::Present,
        last_seen: ms * MILLISECOND,
        declaration: Some(declared(Stance::Idle)),
        acknowledged: ms * MILLISECOND,
        partner_is_alone: false,
        partner_is_old: false,
        partner_lacks_target: false,
        is_alone: false,
        owns_groups: false,
        last_delivery: 0,
        is_unfit: false,
        log: LogAccess::Shared,
        is_leaving: false,
        has_inherited_lease: false,
    }
}

fn gone(ms: u64) -> Situation {
    let partner = Partner::Gone { is_silent: true, assurance: declared(Stance::Serving).assurance(LEASE, false) };
    Situation { now: at_ms(ms), boot_time: ms * MILLISECOND, partner, declaration: None, ..paired(LOST_MS) }
}

fn alone(ms: u64) -> Situation {
    Situation { is_alone: true, owns_groups: true, ..gone(ms) }
}

fn reply(command: &NetworkCommand) -> Option<NetworkEvent> {
    match *command {
        NetworkCommand::AskTargets { at, .. } => Some(NetworkEvent::TargetAnswered { sent: at, by_ping: true }),
        NetworkCommand::Store(records) => Some(NetworkEvent::Stored(records.partner)),
        NetworkCommand::AskVips { .. } => Some(NetworkEvent::VipsAsked),
        NetworkCommand::Beacon(beacon) => beacon.stance.and(Some(NetworkEvent::BeaconSent)),
    }
}

/// Steps a node whose targets and disk respond.
fn step(node: &mut NetworkTieBreaker, at: &Situation) -> Decision {
    let decision = node.step(at);
    decision.commands.iter().filter_map(reply).for_each(|event| node.on_event(event));
    decision
}

fn with(partner: PartnerRecord) -> NetworkTieBreaker {
    NetworkTieBreaker::restore(Records { partner, ..Records::default() })
}

fn usual() -> NetworkTieBreaker {
    with(PartnerRecord { beacons_arrive: true, ..PartnerRecord::default() })
}

/// Returns how many milliseconds after the loss the node may take over.
fn takeover_ms(mut node: NetworkTieBreaker, from_ms: u64, situation: impl Fn(u64) -> Situation) -> Option<u64> {
    (from_ms..10_000).find(|ms| step(&mut node, &situation(LOST_MS + ms)).may_take_over)
}

#[test]
fn every_declaration_survives_its_encoding() {
    assert_eq!(Declaration::decode(0), None);
    for declaration in (0..1 << 10).filter_map(Declaration::decode) {
        assert!(declaration.encode() < 1 << 10);
        assert_eq!(Declaration::decode(declaration.encode()), Some(declaration));
        let beacon =
            Beacon { stance: Some(declaration.stance), is_reply: declaration.waives, merit: declaration.merit(true) };
        assert_eq!(Beacon::decode(beacon.encode()), beacon);
    }
}

#[test]
fn a_rival_that_gives_way_between_two_steps_is_noticed() {
    let mut node = usual();
    assert!(!(66..6_000).any(|ms| step(&mut node, &alone(LOST_MS + ms)).has_outlasted_rival));
    for stance in [Stance::Alone, Stance::Interrupted] {
        let beacon = Beacon { stance: Some(stance), is_reply: true, merit: None };
        node.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: true });
    }
    assert_eq!([6_000, 6_001].map(|ms| step(&mut node, &alone(LOST_MS + ms)).has_outlasted_rival), [true, false]);
}

#[test]
fn a_fast_clock_does_not_shorten_the_wait() {
    let fast = |ms: u64| {
        let gain = (ms - LOST_MS) * 226_000;
        Situation { boot_time: ms * MILLISECOND + gain, clock_gain: Duration::from_nanos(gain), ..gone(ms) }
    };
    assert_eq!(takeover_ms(usual(), 66, gone), Some(75));
    assert_eq!(takeover_ms(usual(), 54, fast), Some(71));
}

#[test]
fn a_partner_of_an_earlier_version_gets_its_longer_lease_and_its_whole_extension() {
    let node = with(serde_json::from_str(r#"{"is_old":true}"#).unwrap());
    let partner = Partner::Gone { is_silent: true, assurance: Assurance::of_old_version(LEASE) };
    let old = |ms| Situation { partner, ..gone(ms) };
    assert!((346..400).contains(&takeover_ms(node.clone(), 66, old).unwrap()));
    assert!(takeover_ms(node, 500, old).unwrap() > 500 + 3_050 * 13 / 10);
    let of_version_4 = Declaration::decode(Stance::Serving as u16 | 1 << 6).unwrap();
    assert_eq!(of_version_4.assurance(LEASE, false).allowance.as_millis(), 98);
    let terms = Terms::wanted(paired(0).lease, Duration::from_secs(1), true);
    assert!(terms.allowance(LEASE) <= Assurance::of_old_version(LEASE).allowance);
}

#[test]
fn a_longer_allowance_applies_only_after_the_partner_has_acknowledged_it() {
    let (mut lease, slow) = (OwnLease::default(), Terms { probe_level: 2 });
    let mut allowance_ms = |ms, terms| {
        lease.offer(&paired(ms), terms);
        lease.limit(&paired(ms), Stance::Idle, None, false).allowance / MILLISECOND
    };
    assert_eq!([1_000, 1_001, 1_100].map(|ms| allowance_ms(ms, slow)), [53, 53, 153]);
    assert_eq!(allowance_ms(1_101, Terms::default()), 53);
}

#[test]
fn a_lone_node_keeps_its_lease_through_the_restart_helper() {
    let mut node = usual();
    let limit = (66..6_000).map(|ms| step(&mut node, &alone(LOST_MS + ms)).limit).last().unwrap();
    let peer = PeerView { lease_basis: LOST_MS * MILLISECOND, last_seen: LOST_MS * MILLISECOND, ..PeerView::default() };
    let mut caretaker = Caretaker::new(VoterId(1), LEASE, limit, node.records);
    for ms in (26_000..40_000).step_by(10) {
        let (limit, commands) = caretaker.step(at_ms(ms), ms * MILLISECOND, &peer);
        commands.iter().filter_map(reply).for_each(|event| caretaker.on_event(event));
        assert!(limit.until(peer.lease_basis, false) > (ms + 250) * MILLISECOND, "{ms}");
    }
}

#[test]
fn a_restart_helper_without_a_lease_does_not_contradict_the_next_agent() {
    let mut node = usual();
    let limit = (66..2_000).map(|ms| step(&mut node, &alone(LOST_MS + ms)).limit).last().unwrap();
    let peer = PeerView { lease_basis: LOST_MS * MILLISECOND, last_seen: LOST_MS * MILLISECOND, ..PeerView::default() };
    let mut caretaker = Caretaker::new(VoterId(1), LEASE, limit, node.records);
    for ms in (30_000..33_000).step_by(10) {
        let beacon = Beacon { stance: Some(Stance::Idle), is_reply: false, merit: None };
        caretaker.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: true });
        let (limit, commands) = caretaker.step(at_ms(ms), ms * MILLISECOND, &peer);
        assert!(limit.until(peer.lease_basis, false) < ms * MILLISECOND);
        assert!(!commands.iter().any(|command| matches!(command, NetworkCommand::Beacon(_))), "{commands:?}");
    }
}

#[test]
fn an_extension_ends_when_the_node_could_not_object() {
    for (pause_ms, holds_lease) in [(290, true), (310, false)] {
        let mut node = usual();
        let limit = (66..2_000).map(|ms| step(&mut node, &alone(LOST_MS + ms)).limit).last().unwrap();
        let resumed = alone(LOST_MS + 2_000 + pause_ms);
        for limit in [limit, node.step(&resumed).limit] {
            assert_eq!(limit.until(resumed.acknowledged, false) > resumed.boot_time, holds_lease);
        }
    }
}

#[test]
fn an_owner_has_no_extension_before_its_first_beacon_has_left() {
    let owner = |ms| Situation { now: at_ms(ms), boot_time: ms * MILLISECOND, owns_groups: true, ..paired(LOST_MS) };
    let mut node = usual();
    let is_extended = |ms| {
        let limit = step(&mut node, &owner(LOST_MS + ms)).limit;
        limit.until(LOST_MS * MILLISECOND, false) > (LOST_MS + 100) * MILLISECOND
    };
    assert_eq!([22, 23, 31, 32, 33].map(is_extended), [false, false, false, false, true]);
}

#[test]
fn a_lone_node_keeps_its_lease_when_the_kernel_of_a_dead_agent_stops_acknowledging() {
    let mut node = usual();
    for ms in LOST_MS + 66..LOST_MS + 4_000 {
        let at = Situation { acknowledged: ms.min(LOST_MS + 2_222) * MILLISECOND, ..alone(ms) };
        assert!(step(&mut node, &at).limit.until(at.acknowledged, false) > at.boot_time, "{ms}");
    }
}

#[test]
fn no_takeover_follows_while_the_vips_cannot_be_asked() {
    let mut node = usual();
    for ms in 66..3_000 {
        let decision = node.step(&gone(LOST_MS + ms));
        let events = decision.commands.iter().filter_map(reply);
        events.filter(|event| *event != NetworkEvent::VipsAsked).for_each(|event| node.on_event(event));
        assert!(!decision.may_take_over);
    }
    assert!(takeover_ms(node, 3_000, gone).unwrap() < 3_100);
}

#[test]
fn a_waiver_is_on_the_disk_before_it_is_declared_and_prevents_a_takeover() {
    let leaving = |ms| Situation { is_leaving: true, partner_lacks_target: true, ..paired(ms) };
    let mut node = usual();
    assert!(!step(&mut node, &leaving(1_000)).limit.declaration.waives);
    let waiver = step(&mut node, &leaving(1_001)).limit.declaration;
    assert_eq!(takeover_ms(with(node.records.partner), 66, gone), None);

    let mut survivor = usual();
    survivor.step(&Situation { declaration: Some(waiver), is_alone: true, ..paired(LOST_MS) });
    for ms in (LOST_MS + 30..LOST_MS + 9_000).step_by(50) {
        assert!(survivor.step(&alone(ms)).limit.until(LOST_MS * MILLISECOND, false) > ms * MILLISECOND);
    }
    for rejoined in [&mut node, &mut survivor] {
        rejoined.step(&paired(40_000));
        assert!(!rejoined.has_waived() && !rejoined.is_partner_off());
    }
}

#[test]
fn a_node_with_a_hung_disk_withdraws_only_if_that_helps() {
    for (owns_groups, is_unfit, partner, withdraws) in [
        (true, false, Stance::Idle, false),
        (true, true, Stance::Idle, true),
        (true, true, Stance::Unfit, false),
        (false, true, Stance::Serving, true),
    ] {
        let declaration = Some(declared(partner));
        let at = Situation { log: LogAccess::DiskHangs, owns_groups, is_unfit, declaration, ..paired(1_000) };
        let limit = usual().step(&at).limit;
        assert_eq!(limit.until(at.acknowledged, false) <= at.boot_time, withdraws, "{at:?}");
    }
}

#[test]
fn the_node_with_precedence_yields_to_a_rival_that_does_not_hear_it() {
    let mut node = usual();
    (66..1_000).for_each(|ms| drop(step(&mut node, &alone(LOST_MS + ms))));
    let beacon = Beacon { stance: Some(Stance::Alone), is_reply: false, merit: None };
    let yields_at = (1_000..3_000).find(|ms| {
        if ms % 500 == 0 {
            node.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: true });
        }
        step(&mut node, &alone(LOST_MS + ms)).limit.declaration.stance != Stance::Alone
    });
    assert_eq!(yields_at, Some(1_500));
}

#[test]
fn a_node_that_boots_alone_accepts_a_distant_target() {
    let (mut node, mut in_flight) = (usual(), Vec::<(u64, NetworkEvent)>::new());
    let partner = Partner::Gone { is_silent: true, assurance: Assurance::UNKNOWN };
    let takes_over = (LOST_MS..LOST_MS + 6_000).any(|ms| {
        in_flight.extract_if(.., |(due, _)| *due <= ms).for_each(|(_, answer)| node.on_event(answer));
        let decision = node.step(&Situation { partner, acknowledged: 0, ..gone(ms) });
        in_flight.extend(decision.commands.iter().filter_map(reply).map(|answer| (ms + 200, answer)));
        decision.may_take_over
    });
    assert!(takes_over);
}

#[test]
fn an_answer_from_before_a_pause_begins_no_wait() {
    let mut node = usual();
    node.on_event(NetworkEvent::TargetAnswered { sent: at_ms(LOST_MS + 66), by_ping: true });
    node.step(&gone(LOST_MS + 2_000));
    assert!(takeover_ms(node, 3_000, gone).unwrap() >= 3_390);
}

#[test]
fn a_wait_does_not_outlast_a_pause_in_which_the_partner_could_have_taken_over() {
    for (pause, expected) in [(100, 1..20), (778, 390..420)] {
        let mut node = usual();
        assert!(!(66..70).any(|ms| step(&mut node, &gone(LOST_MS + ms)).may_take_over));
        let waited = takeover_ms(node, 70 + pause, gone).unwrap() - 69 - pause;
        assert!(expected.contains(&waited), "{waited} ms after a pause of {pause} ms");
    }
}

#[test]
fn an_objection_counts_even_if_an_older_beacon_follows_it() {
    let mut node = usual();
    assert!(!(66..70).any(|ms| step(&mut node, &gone(LOST_MS + ms)).may_take_over));
    for stance in [Stance::Alone, Stance::Withdrawn] {
        let beacon = Beacon { stance: Some(stance), is_reply: false, merit: None };
        node.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: true });
    }
    assert!(takeover_ms(node, 70, gone).unwrap() >= 70 + 390);
}

#[test]
fn the_promised_time_includes_the_probe_time_that_the_owner_has_declared() {
    let mut standby = crate::pair::tests::bench_with(VoterId(2), true);
    let terms = Terms { probe_level: 4 };
    standby.peer(VoterId(1)).declaration = Some(Declaration { terms, ..declared(Stance::Serving) });
    standby.settle();
    let wait = with_margin(terms.allowance(Duration::from_nanos(standby.core.lease_ns())));
    assert_eq!(Duration::from_nanos(standby.core.failover_time()), wait);
}

#[test]
fn a_heartbeat_that_was_held_up_does_not_erase_the_news_of_a_takeover() {
    let mut node = usual();
    for stance in [Stance::Alone, Stance::Idle] {
        let beacon = Beacon { stance: Some(stance), is_reply: false, merit: None };
        node.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: true });
    }
    step(&mut node, &Situation { owns_groups: true, ..paired(LOST_MS) });
    assert!(takeover_ms(node, 66, |ms| Situation { owns_groups: true, ..gone(ms) }).unwrap() >= 66 + 390);
}

#[test]
fn only_a_request_that_follows_the_loss_extends_the_lease() {
    for (sent_ms, is_extended) in [(LOST_MS - 5, false), (LOST_MS + 21, true)] {
        let mut node = usual();
        step(&mut node, &paired(LOST_MS - 1_000));
        node.events.clear();
        node.on_event(NetworkEvent::TargetAnswered { sent: at_ms(sent_ms), by_ping: true });
        let at = Situation { now: at_ms(LOST_MS + 40), boot_time: (LOST_MS + 40) * MILLISECOND, ..paired(LOST_MS) };
        let limit = node.step(&at).limit.until(at.acknowledged, false);
        assert_eq!(limit > (LOST_MS + 100) * MILLISECOND, is_extended);
    }
}

#[test]
fn a_slow_answer_to_a_request_from_before_the_loss_begins_no_wait() {
    let mut node = usual();
    node.step(&gone(LOST_MS + 66));
    node.on_event(NetworkEvent::TargetAnswered { sent: at_ms(LOST_MS - 10), by_ping: true });
    for ms in 67..500 {
        let decision = node.step(&gone(LOST_MS + ms));
        assert!(!decision.may_take_over, "after {ms} ms");
        // The node is cut off, so no further request is answered.
        let local = decision.commands.iter().filter(|command| !matches!(command, NetworkCommand::AskTargets { .. }));
        local.filter_map(reply).for_each(|event| node.on_event(event));
    }
}
