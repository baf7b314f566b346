//! Operators who flip switches at random, or give standing orders: maintenance, groups that are stopped, banned or lent.
//!
//! They come from a source of chance of their own, in one world of three; each switch is most often taken back after a while,
//! and what is still on when the faults stop is switched off then.

use baton_cluster::{
    entry::{AdminFlag, Directive, Scope},
    ids::{Role, VoterId},
    message::AdminRequest,
};

use super::{
    agent::Stimulus,
    random::Random,
    world::{Event, World},
};

/// In a thousand: how often it is a standing order.
const DIRECTIVE_PER_MILLE: u64 = 250;
/// In a thousand: how often a switch that is on is switched off, rather than another one on.
const CLEAR_PER_MILLE: u64 = 600;

impl World {
    /// Whether a seed has operators who flip switches, and their source of chance.
    pub fn admin_flags(seed: u64) -> Option<Random> {
        (seed % 3 == 1).then(|| Random::new(seed, 5))
    }

    /// Somebody flips a switch, and the next one is planned.
    pub fn change_admin_flag(&mut self) {
        let hold = self.timing.hold_ns();
        let nodes: Vec<VoterId> =
            self.voters.iter().filter(|(_, role)| *role == Role::Node).map(|(voter, _)| *voter).collect();
        let on: Vec<AdminFlag> =
            self.checker.newest().map_or_else(Vec::new, |state| state.admin_flags.iter().cloned().collect());
        let halted = self.checker.newest().is_some_and(|state| state.directives.cluster_stopped);
        let Some(random) = self.admin_flags.as_mut().filter(|_| !self.faults_ended) else {
            return;
        };
        let back = !on.is_empty() && random.per_mille(CLEAR_PER_MILLE);
        let group = self.group_ids[random.index(self.group_ids.len())].clone();
        let what = match random.below(8) {
            _ if back => on[random.index(on.len())].clone(),
            0 => AdminFlag::Maintenance(Scope::Cluster),
            1 | 2 => AdminFlag::Maintenance(Scope::Node(nodes[random.index(nodes.len())])),
            3 => AdminFlag::Maintenance(Scope::Group(group)),
            4 => AdminFlag::Unmanaged(group, "data".to_owned()),
            _ => AdminFlag::Stopped(group),
        };
        let order = match random.per_mille(DIRECTIVE_PER_MILLE) {
            true => {
                let group = self.group_ids[random.index(self.group_ids.len())].clone();
                let node = nodes[random.index(nodes.len())];
                // On a clock of seconds, in a world that lasts some.
                let until = self.now / 1_000_000_000 + random.below(3);
                AdminRequest::Directive(match random.below(8) {
                    0..3 => Directive::Ban { group, node, until: Some(until) },
                    3 => Directive::Ban { group, node, until: None },
                    4 | 5 => Directive::BeginTemporaryMove { group, until },
                    6 => Directive::Clear { group },
                    _ => Directive::StopCluster(!halted),
                })
            }
            false => AdminRequest::SetFlag { what, on: !back },
        };
        let at = random.index(self.machines.len());
        let next = self.now + random.spread(hold / 2, 8 * hold);
        self.trace_line(Some(at), || format!("! operator: {order:?}"));
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Request(order))));
        if next < self.plan.until {
            self.queue.push(next, Event::AdminFlag);
        }
    }
}
