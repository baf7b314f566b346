//! Random operator changes to admin flags and directives: maintenance, stopped groups, bans and
//! temporary moves.
//!
//! They occur in one seed of three, and use a separate random stream. Most flags are cleared after
//! a while, and the rest when the faults end.

use baton_cluster::{
    entry::{AdminFlag, Directive, Scope},
    ids::{Role, VoterId},
    message::AdminRequest,
    time::WallTime,
};

use super::{
    agent::Stimulus,
    random::Random,
    world::{Event, World},
};

/// The probability that a request is a directive.
const DIRECTIVE_PER_MILLE: u64 = 250;
/// The probability that a request clears a flag instead of setting one.
const CLEAR_PER_MILLE: u64 = 600;

impl World {
    /// Returns the random stream of the flag changes, if this seed has them.
    pub fn admin_flags(seed: u64) -> Option<Random> {
        (seed % 3 == 1).then(|| Random::new(seed, 5))
    }

    /// Submits one request, and schedules the next.
    pub fn change_admin_flag(&mut self) {
        let hold = self.timing.hold_ns();
        let nodes: Vec<VoterId> =
            self.voters.iter().filter(|(_, role)| *role == Role::Node).map(|(voter, _)| *voter).collect();
        let on: Vec<AdminFlag> =
            self.checker.newest().map_or_else(Vec::new, |state| state.admin_flags.iter().cloned().collect());
        let cluster_stopped = self.checker.newest().is_some_and(|state| state.directives.cluster_stopped);
        let Some(random) = self.admin_flags.as_mut().filter(|_| !self.faults_ended) else {
            return;
        };
        let clears = !on.is_empty() && random.per_mille(CLEAR_PER_MILLE);
        let group = self.group_ids[random.index(self.group_ids.len())].clone();
        let what = match random.below(8) {
            _ if clears => on[random.index(on.len())].clone(),
            0 => AdminFlag::Maintenance(Scope::Cluster),
            1 | 2 => AdminFlag::Maintenance(Scope::Node(nodes[random.index(nodes.len())])),
            3 => AdminFlag::Maintenance(Scope::Group(group)),
            4 => AdminFlag::Unmanaged(group, "data".to_owned()),
            _ => AdminFlag::Stopped(group),
        };
        let request = match random.per_mille(DIRECTIVE_PER_MILLE) {
            true => {
                let group = self.group_ids[random.index(self.group_ids.len())].clone();
                let node = nodes[random.index(nodes.len())];
                // Expiry times are in seconds, and a run lasts only a few.
                let until = WallTime::from_unix_seconds(self.now / 1_000_000_000 + random.below(3));
                AdminRequest::Directive(match random.below(8) {
                    0..3 => Directive::Ban { group, node, until: Some(until) },
                    3 => Directive::Ban { group, node, until: None },
                    4 | 5 => Directive::BeginTemporaryMove { group, until },
                    6 => Directive::Clear { group },
                    _ => Directive::StopCluster(!cluster_stopped),
                })
            }
            false => AdminRequest::SetFlag { what, on: !clears },
        };
        let at = random.index(self.machines.len());
        let next = self.now + random.spread(hold / 2, 8 * hold);
        self.trace_line(Some(at), || format!("! operator: {request:?}"));
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Request(request))));
        if next < self.plan.until {
            self.queue.push(next, Event::AdminFlag);
        }
    }
}
