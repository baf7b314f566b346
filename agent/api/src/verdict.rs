//! The cluster in one sentence, and its warnings in the order in which a person should read them, each with the next step. The page,
//! `baton top` and alerts say the same.

use super::{
    remedy::{self, Remedy},
    status::{GroupStatus, Here, Life, StatusReport, VoterStatus},
};
use baton_cluster::{ids::Role, placement::Unfit, timing::majority};

#[cfg(test)]
mod tests;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients are not served, or too few voters are left to keep it so.
    Down,
    /// They are, and one more failure would change that, or something else needs a person.
    AtRisk,
    /// All is well.
    Well,
}

/// A warning, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// Whether something is down by it.
    pub severity: Severity,
    /// The warning, as `baton status` has it.
    pub text: String,
    /// The next command, where the text itself names none.
    pub next: Option<Remedy>,
}

impl GroupStatus {
    /// Whether clients are not served, although nobody ordered that. Of a group that another node owns the log is known, and what its
    /// owner says.
    pub fn is_down(&self, node: &str) -> bool {
        let served = match self.owner.as_deref() {
            None => false,
            Some(owner) if owner == node => self.fence.is_none() && self.here() == Here::Serves,
            Some(_) => self.fence.is_none() && self.hindrance().is_none(),
        };
        !served && !self.stopped
    }
}

impl StatusReport {
    /// The groups whose clients are not served, although nobody ordered that.
    pub fn down(&self) -> impl Iterator<Item = &GroupStatus> {
        self.groups.iter().filter(|g| !self.stopped && g.is_down(&self.node))
    }

    /// All of it in one sentence.
    pub fn verdict(&self) -> (Severity, String) {
        let (all, down) = (self.groups.len(), self.down().count());
        if self.is_cut_off() {
            // Kernels go on acknowledging for agents that have died.
            let serves = if self.lease.held { "goes on with what it has; nothing can move" } else { "serves nothing" };
            return (Severity::Down, format!("No quorum: {} hears too few voters, and {serves}", self.node));
        }
        if all == 0 {
            return (Severity::Well, "No groups are configured".to_owned());
        }
        if self.stopped {
            return (Severity::AtRisk, "An operator has stopped all groups".to_owned());
        }
        if down > 0 {
            let names: Vec<&str> = self.down().map(|g| &*g.name).take(3).collect();
            let more = if down > names.len() { ", …" } else { "" };
            let verb = if down == 1 { "is" } else { "are" };
            return (Severity::Down, format!("{down} of {} {verb} down: {}{more}", groups(all), names.join(", ")));
        }
        let stopped = self.groups.iter().filter(|g| g.stopped).count();
        let served = match (all, stopped) {
            (1, 0) => format!("{} is served", self.groups[0].name),
            (_, 0) => format!("All {all} groups are served"),
            _ => format!("{} of {} are served, and {stopped} stopped by an operator", all - stopped, groups(all)),
        };
        let at_stake = self.groups.iter().filter(|g| self.risks.iter().any(|r| r.groups.contains(&g.name))).count();
        match at_stake {
            0 if !self.quorum => (Severity::AtRisk, format!("{served}, but nobody leads: nothing can move")),
            0 if self.maintenance => (Severity::AtRisk, format!("{served}; in maintenance nothing fails over")),
            0 => (Severity::Well, format!("{served}, and any one machine may fail")),
            1 if all == 1 => (Severity::AtRisk, format!("{served}, but one more failure would stop it")),
            _ => {
                let which = if at_stake == all { "all".to_owned() } else { at_stake.to_string() };
                (Severity::AtRisk, format!("{served}, but one more failure would stop {which} of them"))
            }
        }
    }

    /// The warnings apart from the risks, the gravest first, each with its next step.
    pub fn concerns(&self) -> Vec<Concern> {
        let risks: Vec<String> = self.risks.iter().map(ToString::to_string).collect();
        let others = self.warnings.iter().filter(|warning| !risks.contains(warning));
        let mut found: Vec<Concern> = others
            .map(|warning| {
                let (severity, next) = self.judge(warning);
                Concern { severity, text: warning.clone(), next: next.filter(|_| !warning.contains('`')) }
            })
            .collect();
        found.sort_by_key(|concern| concern.severity);
        found
    }

    /// Whether this machine hears too few voters.
    fn is_cut_off(&self) -> bool {
        self.pair.is_none() && self.alive() < majority(self.voting())
    }

    /// By what a warning is about, since it names that.
    fn judge(&self, warning: &str) -> (Severity, Option<Remedy>) {
        let silence = if self.is_cut_off() { Severity::Down } else { Severity::AtRisk };
        let mut words = warning.split(|c: char| !(c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | '/')));
        let named = |name: &str| words.clone().any(|word| word.trim_end_matches('.') == name);
        if let Some(group) = self.down().find(|g| named(&g.name)) {
            let why = "says why, and what to do";
            return (Severity::Down, Some(Remedy::anywhere(format!("baton explain {}", group.name), why)));
        }
        if let Some(front) = self.fronts.iter().find(|f| !f.up && named(&f.device)) {
            let look = format!("ip -brief link show {}", front.device);
            return (Severity::AtRisk, Some(Remedy::on(&self.node, look, "cable, switch or driver")));
        }
        if let Some(voter) = self.voters.iter().find(|v| !v.me && named(&v.name)) {
            return (silence, Some(step_at(voter)));
        }
        let lost = self.role == Role::Node && !self.lease.held && words.any(|word| word == "lease");
        let severity = if lost { Severity::Down } else { silence };
        (severity, Some(Remedy::on(&self.node, "journalctl -u baton -n 50", "the agent's log says more")))
    }
}

/// Where to look first on another machine.
fn step_at(voter: &VoterStatus) -> Remedy {
    let why = match voter.life {
        Life::Silent | Life::NeverSeen => Unfit::Silent,
        Life::Wedged => Unfit::Wedged,
        Life::Alive if voter.front_up == Some(false) => Unfit::FrontDown,
        Life::Alive => Unfit::NoLease,
    };
    let look = || Remedy::on(&voter.name, "baton status", "shows what it sees");
    remedy::of(why, &voter.name, "").unwrap_or_else(look)
}

fn groups(count: usize) -> String {
    if count == 1 { "1 group".to_owned() } else { format!("{count} groups") }
}
