//! The text of `baton status`, and a status report for the tests of this crate.

use serde_json::{Value, json};

use super::{render, text::format_rounded};
use crate::terminal::Terminal;
use baton_api::status::{Liveness, StatusReport, VipStatus};

fn voter(id: u8, name: &str, role: &str) -> Value {
    let link = json!({"address": "10.0.0.1", "device": "eth1", "hook": "tcx", "up": true, "last_seen_ns": 1,
        "rtt_p50_ns": 64_000, "rtt_p99_ns": 90_000, "received": 1_000, "lost": 0});
    json!({"id": id, "name": name, "role": role, "me": id == 1, "life": "alive", "last_seen_ns": 10_000_000,
        "incarnation": 1, "holds_lease": role == "node", "standby": false, "same_configuration": true,
        "front_up": (role == "node").then_some(true), "links": [link]})
}

fn group(number: usize) -> Value {
    let vip = json!({"address": format!("192.0.2.{number}/24"), "device": "eth0", "present": true});
    let run = |node: &str, state: &str| {
        json!({"node": node, "resources": [{"name": "haproxy", "kind": "haproxy", "state": state, "since": 0,
            "failures": 0}]})
    };
    json!({"name": format!("g{number}"), "owner": "lb1", "epoch": 1, "cause": "silent", "moving_to": null,
        "serving_here": true, "why": "no node is eligible", "vips": [vip], "candidates": ["lb2"],
        "since_ns": 7_500_000_000_000_u64, "runs": [run("lb1", "running"), run("lb2", "stopped")]})
}

/// Two healthy nodes and an arbiter with this number of groups.
pub(crate) fn status(groups: usize) -> StatusReport {
    let voters = [voter(1, "lb1", "node"), voter(2, "lb2", "node"), voter(3, "arb", "arbiter")];
    let groups: Vec<Value> = (0..groups).map(group).collect();
    let status = json!({"cluster": "lab", "node": "lb1", "id": 1, "role": "node", "version": "0.2.0",
        "commit": "1a2b3c4d5e", "incarnation": 1, "uptime_ns": 0, "interval_ns": 10_000_000, "lease_ns": 50_000_000,
        "quorum": true, "leader": "arb", "term": 1, "applied": 1, "gate_index": 1,
        "lease": {"held": true, "remaining_ns": 40_000_000, "enforced": true, "lapsed": 0}, "voters": voters,
        "groups": groups, "fronts": [], "warnings": []});
    serde_json::from_value(status).expect("a valid status")
}

#[test]
fn a_healthy_cluster_starts_with_ok_and_hides_internals() {
    let expected = "\
Health: OK   Quorum: 3/3   Cluster: lab   Seen from: lb1
1/1 groups serving, 3/3 members online. Tolerates 1 failure.

GROUP  STATE    OWNER  SINCE      STANDBY  VIPS
g0     serving  lb1    2h 5m ago  lb2      192.0.2.0/24";
    assert_eq!(render(&status(1), false, Terminal::PLAIN), expected);
    let verbose = render(&status(1), true, Terminal::PLAIN);
    for text in
        ["EPOCH", "running (standby)", "1/1 links up", "leader arb, term 1, applied index 1", "64us/90us", "0 of 1000"]
    {
        assert!(verbose.contains(text), "no {text} in\n{verbose}");
    }
}

#[test]
fn without_a_quorum_the_cause_comes_first_and_outdated_state_is_hidden() {
    let mut status = status(1);
    status.voters.iter_mut().skip(1).for_each(|member| member.liveness = Liveness::Unreachable);
    (status.quorum, status.lease.held, status.groups[0].serving_here) = (false, false, false);
    let text = render(&status, false, Terminal::PLAIN);
    let start = "Health: DOWN   Quorum: lost, 1/3   Cluster: lab   Seen from: lb1\n\
                 g0 is not served. 0/1 groups serving, 1/3 members online.\n\ncritical: no quorum: ";
    assert!(text.starts_with(start), "{text}");
    assert!(text.contains("\n  - lb2 is unreachable\n") && !text.contains("warning"), "{text}");
    assert!(render(&status, true, Terminal::PLAIN).contains("unreachable  unknown"));
}

#[test]
fn long_names_many_ipv6_vips_and_warnings_fit_80_columns() {
    for name_length in [3, 12, 30, 63] {
        let mut status = status(2);
        status.cluster = "c".repeat(name_length);
        let name = |letter: &str| letter.repeat(name_length);
        status.voters.iter_mut().zip(["x", "y", "z"]).for_each(|(member, letter)| member.name = name(letter));
        (status.node, status.leader) = (name("x"), Some(name("z")));
        status.voters[2].liveness = Liveness::Unreachable;
        status.voters[1].links[0].address = "2001:db8:1111:2222:3333:4444:5555:6666".into();
        let group = &mut status.groups[0];
        (group.name, group.owner, group.candidates) = (name("g"), Some(name("x")), vec![name("y")]);
        let address = |number| format!("2001:db8:1111:2222:3333:4444:5555:{number:04x}/128");
        group.vips = (0..20).map(|number| VipStatus { address: address(number), ..group.vips[0].clone() }).collect();
        status
            .findings
            .push(baton_types::health::catalog::RESOURCE_WARNING.on_machine("lb1", "a long warning ".repeat(20)));
        for verbose in [false, true] {
            let text = render(&status, verbose, Terminal::PLAIN);
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(text.contains(&address(5)) && text.contains(&name("g")), "{text}");
            assert_eq!(text.contains(&address(19)), verbose, "{text}");
        }
    }
}

#[test]
fn short_durations_are_rounded() {
    assert_eq!(format_rounded(1_234_567), "1.234ms");
    assert_eq!(format_rounded(45_678_901), "45ms");
}
