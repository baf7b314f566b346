//! The warnings that follow from a status, and how it is summed up in a few words.

use super::{
    refused_traffic,
    status::{GroupStatus, Life, NodeRun, StatusReport, VoterStatus},
};
use baton_cluster::{ids::Role, timing::majority};
use baton_telemetry::{run::RunState, wall};

impl GroupStatus {
    /// What operators switched, what waits for a fence, and what has failed.
    pub(super) fn switch_warnings(&self) -> Vec<String> {
        let name = &self.name;
        let mut found: Vec<String> =
            self.blocked().map(|(node, why)| format!("{name} is blocked on {node}: {why}")).collect();
        if let Some(fence) = &self.fence {
            let node = &fence.node;
            let why = fence.why.as_ref().map_or_else(String::new, |why| format!(": {why}"));
            found.push(format!("{name} is not started before {node}, which had it, is fenced{why}"));
        }
        found.extend(self.outdated.iter().map(|node| {
            format!("{node} cannot take {name} over: its replica of the storage lacks writes until it has caught up")
        }));
        if self.stopped {
            found.push(format!("{name} was stopped by an operator; `baton group start {name}` starts it"));
        }
        if self.maintenance {
            found.push(format!(
                "{name} is in maintenance: it is not moved, and what fails of it is only reported; `baton maintenance off --group \
                 {name}` ends it"
            ));
        }
        found.extend(self.bans.iter().map(|(node, until)| {
            let until = until.map_or_else(String::new, |until| format!(" until {}", wall::minute(until)));
            format!("{name} is banned from {node}{until}; `baton clear {name}` ends that")
        }));
        found.extend(self.lent.iter().map(|(home, until)| {
            format!("{name} goes back to {home} at {}; `baton clear {name}` lets it stay", wall::minute(*until))
        }));
        found.extend(self.unmanaged.iter().map(|r| {
            format!(
                "{r} of {name} is unmanaged: nobody starts or stops it; `baton resource manage {name} {r}` ends that"
            )
        }));
        for NodeRun { node, run } in &self.runs {
            found.extend(run.resources.iter().filter(|r| r.state == RunState::Failed).map(|r| {
                let why = r.last_error.as_deref().unwrap_or("see the log there");
                format!("{} of {name} has failed on {node}: {why}", r.name)
            }));
        }
        found
    }

    /// Where it can be neither stopped nor given up, and why.
    pub fn blocked(&self) -> impl Iterator<Item = (&str, &str)> {
        self.runs.iter().filter_map(|r| Some((&*r.node, r.run.blocked.as_deref()?)))
    }

    /// What an operator shall see first, in a few words each.
    pub fn remarks(&self) -> Vec<String> {
        let mut found: Vec<String> = self.blocked().map(|(node, _)| format!("BLOCKED on {node}")).collect();
        found.extend(self.fence.iter().map(|fence| format!("waits for the fence of {}", fence.node)));
        found.extend(self.draining_on.iter().map(|node| format!("open connections on {node}")));
        if self.stopped {
            found.push("stopped".to_owned());
        }
        if self.maintenance {
            found.push("maintenance".to_owned());
        }
        found.extend(self.unmanaged.iter().map(|resource| format!("{resource} unmanaged")));
        found
    }
}

impl VoterStatus {
    /// Why it cannot be connected, to follow on a sentence.
    fn because(&self) -> String {
        self.hindrance.as_ref().map_or_else(String::new, |why| format!(": {why}"))
    }
}

impl StatusReport {
    /// The group of a name.
    pub fn group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|g| g.name == name)
    }

    /// How many voters are alive, this machine included.
    pub fn alive(&self) -> usize {
        self.voters.iter().filter(|v| v.votes && v.life == Life::Alive).count()
    }

    /// How many machines vote.
    pub fn voting(&self) -> usize {
        self.voters.iter().filter(|v| v.votes).count()
    }

    /// Adds the warnings that follow from the report itself. Call it once, last.
    pub fn find_warnings(&mut self) {
        let found = [
            self.quorum_warnings(),
            self.lease_warnings(),
            self.voter_warnings(),
            self.group_warnings(),
            self.front_warnings(),
            refused_traffic::warnings(&self.refused),
        ];
        for warning in found.into_iter().flatten() {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    fn quorum_warnings(&self) -> Vec<String> {
        if let Some(pair) = &self.pair {
            return pair.warnings(&self.node);
        }
        let (all, alive, need) = (self.voting(), self.alive(), majority(self.voting()));
        let mut found = Vec::new();
        if alive < need {
            let missing = self.voters.iter().filter(|v| v.votes && v.life != Life::Alive);
            let missing: Vec<&str> = missing.map(|v| &*v.name).collect();
            // Who hears nobody cannot tell whether the others are down: it is more often this machine that is cut off.
            let (names, more) = (missing.join(", "), need - alive);
            let first = if alive == 1 && all > 2 {
                format!(
                    "This machine hears nobody. Look first whether the others run and see one another (`baton status` there): if they do, it \
                     is this machine that is cut off, so mend its backplane or its firewall. If not, bring back {more} of {names}"
                )
            } else {
                format!("To go on, bring back {more} of {names}")
            };
            // Kernels go on acknowledging for agents that have ended.
            let serves = self.lease.held && self.groups.iter().any(|g| g.serving_here);
            let (effect, then) = if serves {
                (
                    "what is served here goes on while the kernels of the others acknowledge its lease, and nothing moves",
                    "",
                )
            } else {
                (
                    "nothing is served from here and nothing moves, so that no two nodes serve",
                    "; the service then comes back by itself",
                )
            };
            found.push(format!(
                "no quorum: {alive} of {all} voters are alive and {need} are needed; {effect}. {first}: start the machine, or there \
                 `systemctl start baton`{then}"
            ));
        } else if !self.quorum {
            found.push("no leader is known: nothing can move until one is elected".into());
        }
        if all.is_multiple_of(2) {
            found.push(format!(
                "an even number of voters ({all}) survives no more deaths than {}",
                all.saturating_sub(1)
            ));
        }
        found
    }

    fn lease_warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.role == Role::Node && !self.lease.enforced {
            found
                .push("the lease is not enforced in the kernel: if this agent hangs, this node goes on serving".into());
        }
        if self.role == Role::Node && !self.lease.held {
            found.push("this node holds no lease, so it passes no packet of any VIP".into());
        }
        if self.lease.disturbed > 0 {
            found.push(format!(
                "the lease lapsed {} while the other voters were heard: this machine stood still, or heartbeats were lost; the log says \
                 which, and `baton doctor` proposes a lease that outlasts it",
                if self.lease.disturbed == 1 { "once".to_owned() } else { format!("{} times", self.lease.disturbed) }
            ));
        }
        found
    }

    fn voter_warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.voters.iter().any(|v| v.me && v.keys.len() > 1) {
            found.push(
                "two cluster keys are accepted while the key changes: `baton key list` says what comes next".to_owned(),
            );
        }
        for v in self.voters.iter().filter(|v| !v.me) {
            match v.life {
                Life::Alive => (),
                Life::NeverSeen => found.push(format!("{} was never heard{}", v.name, v.because())),
                Life::Silent => found.push(format!("{} is silent{}", v.name, v.because())),
                Life::Wedged => found.push(format!("the agent on {} makes no progress", v.name)),
            }
            if v.life == Life::Alive && v.hindrance.is_some() {
                found.push(format!("{} is heard, and not connected{}", v.name, v.because()));
            }
            if v.life != Life::Alive && v.kept_off {
                found.push(format!("an operator keeps {0} off; `baton fence on {0}` powers it on", v.name));
            }
            if v.life == Life::Alive && v.disk_hangs {
                found.push(format!("the log of {} waits for its disk: it agrees to no takeover and no move", v.name));
            }
            if v.same_configuration == Some(false) {
                let keys =
                    if v.differs_in.is_empty() { String::new() } else { format!(" in {}", v.differs_in.join("; ")) };
                found.push(format!(
                    "the configuration of {} differs from the one here{keys}: make the files equal except for [this], then run \
                     `systemctl reload baton`. A node that differs from the majority is the last choice for a failover",
                    v.name
                ));
            }
            if v.life == Life::Alive && v.front_up == Some(false) {
                found.push(format!("a front link of {} is down, so it cannot take over what needs that link", v.name));
            }
            let down = v.links.iter().filter(|l| !l.up).count();
            if v.life == Life::Alive && down > 0 {
                found.push(format!("{down} of {} backplane links to {} are down", v.links.len(), v.name));
            }
            found.extend(v.links.iter().filter(|l| l.up).filter_map(|l| {
                let fault = l.fault.as_ref()?;
                Some(format!(
                    "the backplane link {} to {} {fault}: look at its cables, ports and switch, and at what else it carries",
                    l.device, v.name
                ))
            }));
        }
        found.extend(self.voters.iter().filter(|v| !v.votes).map(|v| {
            format!(
                "{} does not vote: `baton voter add {}` lets it, or take it out of the configuration",
                v.name, v.name
            )
        }));
        found.extend(self.voters.iter().filter(|v| v.maintenance).map(|v| {
            format!(
                "{} is in maintenance: nothing moves from or to it; `baton maintenance off --node {}` ends it",
                v.name, v.name
            )
        }));
        found.extend(
            self.voters
                .iter()
                .filter(|v| v.standby)
                .map(|v| format!("{} is on standby; `baton online {}` ends it", v.name, v.name)),
        );
        found
    }

    fn group_warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.stopped {
            found.push(
                "an operator stopped the whole cluster; `baton cluster start` starts its groups again".to_owned(),
            );
        }
        if self.maintenance {
            found.push(
                "the cluster is in maintenance: nothing moves, and what fails is only reported; `baton maintenance off` ends it"
                    .to_owned(),
            );
        }
        for g in &self.groups {
            found.extend(g.switch_warnings());
            found.extend(g.check_warnings(&self.node));
            found.extend(g.veto_warnings());
            found.extend(g.flapping_warnings());
            match &g.owner {
                None if g.stopped || self.stopped => (),
                None => found.push(format!("{} has no owner: {}", g.name, g.why)),
                Some(owner) if *owner == self.node && !g.serving_here => {
                    found.push(format!("{} is owned here, but not served: {}", g.name, g.why))
                }
                Some(_) => (),
            }
            if g.serving_here {
                let absent = g
                    .vips
                    .iter()
                    .filter(|v| !v.present)
                    .map(|v| format!("{} does not stand on {}", v.address, v.device));
                found.extend(absent);
                found.extend(g.wire_warnings());
            }
        }
        found
    }

    fn front_warnings(&self) -> Vec<String> {
        let down = self.fronts.iter().filter(|f| !f.up);
        down.map(|f| format!("the front link {} is down", f.device)).collect()
    }
}

#[cfg(test)]
mod tests;
