//! Runs the gate on one CPU while another changes the role and the lease. Interrupts and cache
//! misses stall the program between its reads. With a single CPU, these races cannot occur.

use std::{
    hint,
    sync::atomic::{Ordering, fence},
    thread,
    time::{Duration, Instant},
};

use baton_ebpf::{
    layout::{ROLE_CLOSED, ROLE_OWNER, gate_word},
    word::Word,
};
use baton_host::clock;
use baton_kernel::{Tables, test_run::GATE_INGRESS};
use baton_types::gate::GateRole;

use crate::support::{
    packets::{Family, echo},
    steered::{HOUR, Node, SLOT},
};

const RACE_TIME: Duration = Duration::from_secs(3);
const PACKET_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `round` with increasing epochs, while packets arrive without a pause.
fn race(node: &Node, round: impl Fn(&Tables, u64) + Sync) {
    let tables = node.0.tables();
    let packet = echo(Family::V4);
    thread::scope(|scope| {
        let agent = scope.spawn(|| {
            let began = Instant::now();
            for epoch in (100..).take_while(|_| began.elapsed() < RACE_TIME) {
                round(&tables, epoch);
            }
        });
        while !agent.is_finished() {
            node.0.run(GATE_INGRESS, &packet, 10_000).expect("test run");
        }
    });
    assert!(node.counters().dropped_ingress > 0, "no packet reached the gate");
}

fn publish(word: &Word, value: u64) {
    word.store(value);
    fence(Ordering::SeqCst);
}

fn spin_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PACKET_TIMEOUT, "no packet reached the gate");
        hint::spin_loop();
    }
}

/// A node that was concluded lost closes its gate, and only then obtains a lease again.
#[test]
fn a_role_that_has_ended_is_never_combined_with_a_later_lease() {
    let node = Node::new(GateRole::Closed);
    let lease_end = clock::now() + HOUR;
    race(&node, |tables, epoch| {
        let word = &tables.gates().row(SLOT).expect("the slot").word;
        let lease = &tables.control().lease_end;
        publish(lease, 0);
        publish(word, gate_word(epoch, ROLE_OWNER, 0));
        publish(word, gate_word(epoch, ROLE_CLOSED, 0));
        publish(lease, lease_end);
    });
    assert!(!node.has_tenure(), "a packet passed, although the node never had both the role and the lease");
}

#[test]
fn a_tenure_lies_within_the_time_in_which_the_gate_was_open() {
    race(&Node::new(GateRole::Closed), |tables, epoch| {
        let group = tables.gates().row(SLOT).expect("the slot");
        tables.gates().set(SLOT, epoch, GateRole::Closed);
        let opened = clock::now();
        publish(&group.word, gate_word(epoch, ROLE_OWNER, 0));
        spin_until(|| tables.tenures().get(SLOT, epoch).is_some());
        publish(&group.word, gate_word(epoch, ROLE_CLOSED, 0));
        let closed = clock::now();

        // The next drop shows that the last packet that passed has been recorded.
        let dropped = group.dropped_ingress.load();
        spin_until(|| group.dropped_ingress.load() > dropped);
        let tenure = tables.tenures().get(SLOT, epoch).expect("a packet passed");
        assert!(tenure.first_flow >= opened, "epoch {epoch} begins {} ns early", opened - tenure.first_flow);
        assert!(tenure.last_flow <= closed, "epoch {epoch} ends {} ns late", tenure.last_flow - closed);
    });
}
