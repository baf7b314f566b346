//! A gate that passes everything, so that only the VIP's presence decides whether its machine answers
//! (docs/internals/safety.md, "Without the gate").

use baton_cluster::{command::GateRole, health::catalog, time::nanos};
use baton_node::Input;

use crate::{
    agent::Stimulus,
    clock::Instant,
    mutation::Mutation,
    world::{Event, World},
};

/// The time in which a node whose core hangs loses its lease, and stops renewing its VIPs.
const HANG_NS: u64 = 2_000_000_000;

/// The failed gate of the first group on one machine.
pub struct GateFailure {
    position: usize,
    since: Instant,
    /// When the kernel removes the VIP, if the machine has it.
    vip_until: Option<Instant>,
}

impl World {
    /// The agent's test finds the failure as soon as the agent runs.
    pub fn fail_gate(&mut self, position: usize) {
        self.gate_failure = Some(GateFailure { position, since: self.now, vip_until: None });
        self.observe_gate_failure();
        self.report_gate(position, true);
    }

    pub fn repair_gate(&mut self) {
        if let Some(failure) = self.gate_failure.take() {
            self.report_gate(failure.position, false);
        }
    }

    fn report_gate(&mut self, position: usize, has_failed: bool) {
        let name = self.machines[position].id.to_string();
        let conditions = has_failed.then(|| catalog::GATE_FAILED.on_machine(&name, "the gate does not work"));
        let input = Input::Conditions("gate".to_owned(), Vec::from_iter(conditions));
        self.queue.push(self.now, Event::Deliver(position, Box::new(Stimulus::Input(input))));
    }

    /// Renews or removes the VIP, and checks that two machines answer for no longer than its lifetime.
    pub fn observe_gate_failure(&mut self) {
        let Some(&GateFailure { position, since, mut vip_until }) = self.gate_failure.as_ref() else { return };
        let lifetime = nanos(baton_cluster::command::vip_lifetime(1));
        let machine = &self.machines[position];
        let is_hung = machine.hung && machine.role(0, self.now) == GateRole::Closed;
        if machine.agent.is_some() && !machine.paused && !machine.stalled && !is_hung {
            let is_permanent = self.mutation == Some(Mutation::PermanentVips);
            vip_until =
                self.running(position, 0).map(|_| if is_permanent { Instant::MAX } else { self.now + lifetime });
        }
        self.gate_failure = Some(GateFailure { position, since, vip_until });

        let answers = machine.powered && vip_until.is_some_and(|until| self.now < until);
        let mut others = self.machines.iter().filter(|other| other.id != machine.id);
        if answers
            && self.now > since + HANG_NS + lifetime
            && let Some(owner) = others.find(|other| matches!(other.role(0, self.now), GateRole::Owner { .. }))
        {
            let description =
                format!("two owners: {} serves, and {} still has the VIP but no gate", owner.id, machine.id);
            self.checker.record_violation(self.now, description);
        }
    }
}
