//! The steps of a cutover and of a rollback.
//!
//! There is no coordinator whose failure could leave the work half done. Every member stores its own
//! progress, takes a step once all members have taken the previous one, and follows the newest attempt
//! that it hears of. A member whose step fails begins an attempt in the other direction.

#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_config::OldDaemon;
use baton_types::ids::{GroupId, VoterId};

/// The daemon that serves. Of two concurrent attempts, the one with the greater target prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    Baton,
    OldDaemon,
}

impl Side {
    /// The steps that lead to this side. Each can be repeated, and can follow any step of the other side.
    pub const fn steps(self) -> &'static [Step] {
        use Step::*;
        match self {
            Self::Baton => &[Check, Prepare, StopOnStandbys, StopOnOwners, StartBaton, Adopt, Verify],
            Self::OldDaemon => &[Check, Release, StartOnOwners, StartOnStandbys, Settle, Resume, Verify],
        }
    }

    /// The name of an attempt that has this side as its target.
    pub const fn operation(self) -> &'static str {
        match self {
            Self::Baton => "cutover",
            Self::OldDaemon => "rollback",
        }
    }

    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Baton => Self::OldDaemon,
            Self::OldDaemon => Self::Baton,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Check,
    Prepare,
    /// A standby that outlived its master would take the VIPs.
    StopOnStandbys,
    StopOnOwners,
    StartBaton,
    Adopt,
    Release,
    StartOnOwners,
    StartOnStandbys,
    Settle,
    Resume,
    Verify,
}

impl Step {
    /// Returns what the step does, as an imperative.
    pub fn describe(self, old: OldDaemon) -> String {
        match self {
            Self::Check => "check the members and probe the VIPs".to_owned(),
            Self::Prepare => format!("disable {old} at boot"),
            Self::StopOnStandbys => format!("stop {old} on the standbys"),
            Self::StopOnOwners => format!("stop {old} on the owners"),
            Self::StartBaton => "switch the agents from observing to serving".to_owned(),
            Self::Adopt => "adopt the groups".to_owned(),
            Self::Release => "switch the agents from serving to observing".to_owned(),
            Self::StartOnOwners => format!("start {old} on the owners"),
            Self::StartOnStandbys => format!("start {old} on the standbys"),
            Self::Settle => format!("wait until {old} has found the groups"),
            Self::Resume => format!("return {old} to normal operation"),
            Self::Verify => "verify that clients are served".to_owned(),
        }
    }

    /// Whether the members take turns, because the step restarts their agents.
    const fn is_taken_in_turns(self) -> bool {
        matches!(self, Self::StartBaton | Self::Release)
    }
}

/// One change of the daemon that serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub number: u64,
    pub target: Side,
    /// The node on which each running group stays.
    pub owners: BTreeMap<GroupId, VoterId>,
    /// The members in the order of their turns.
    pub members: Vec<VoterId>,
    /// Why the previous attempt has failed, if this one undoes it.
    pub failure: Option<String>,
    /// The owner whose loss this attempt reacts to. Nobody waits for it while it stays silent.
    #[serde(default)]
    pub lost_owner: Option<VoterId>,
}

impl Attempt {
    /// Identifies the attempt, and orders it among others.
    pub const fn rank(&self) -> (u64, Side) {
        (self.number, self.target)
    }
}

/// How far one member has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub attempt: Attempt,
    pub steps_done: usize,
    /// Whether a failure makes this member undo the attempt. Otherwise it repeats the step.
    pub may_undo: bool,
}

/// What is known about another member.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    pub progress: Option<&'a Progress>,
    /// Whether the member has not responded for so long that waiting for it would risk an outage.
    pub is_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Finished,
    Perform(Step),
    WaitFor(VoterId),
    /// The attempt cannot continue without this member.
    UndoBecauseOf(VoterId),
}

impl Progress {
    /// The state of a member that has seen no attempt. One that serves outranks one that starts a trial.
    pub fn initial(side: Side) -> Self {
        let number = u64::from(side == Side::Baton);
        let attempt = Attempt {
            number,
            target: side,
            owners: BTreeMap::new(),
            members: Vec::new(),
            failure: None,
            lost_owner: None,
        };
        Self { attempt, steps_done: side.steps().len(), may_undo: false }
    }

    /// The step that comes next, unless the attempt is finished.
    pub fn step(&self) -> Option<Step> {
        self.attempt.target.steps().get(self.steps_done).copied()
    }

    pub fn is_finished(&self) -> bool {
        self.step().is_none()
    }

    pub fn has_done(&self, attempt: &Attempt, steps: usize) -> bool {
        self.attempt.rank() == attempt.rank() && self.steps_done >= steps
    }

    /// Returns this member's new progress, if another member has a newer attempt.
    pub fn follow(&self, other: &Self) -> Option<Self> {
        if other.attempt.rank() <= self.attempt.rank() {
            return None;
        }
        // The others pass the first step without a member only if it is new or was lost. Such a member
        // must not undo what may have been serving for months.
        let is_late = other.steps_done > 1;
        Some(Self { attempt: other.attempt.clone(), steps_done: 0, may_undo: other.may_undo && !is_late })
    }

    /// Begins the attempt that undoes this one.
    #[must_use]
    pub fn undo(&self, failure: String) -> Self {
        let attempt = Attempt {
            number: self.attempt.number.saturating_add(1),
            target: self.attempt.target.other(),
            failure: Some(failure),
            lost_owner: None,
            // Clients may be waiting, so the owners take their turns first.
            members: self.attempt.members.iter().rev().copied().collect(),
            owners: self.attempt.owners.clone(),
        };
        Self { attempt, steps_done: 0, may_undo: false }
    }

    pub fn next<'a>(&self, me: VoterId, peers: impl Fn(VoterId) -> Peer<'a>) -> Next {
        let Some(step) = self.step() else { return Next::Finished };
        let mut next = Next::Perform(step);
        let mut has_earlier_turn = step.is_taken_in_turns();
        for &member in &self.attempt.members {
            if member == me {
                has_earlier_turn = false;
                continue;
            }
            let peer = peers(member);
            let needed = self.steps_done + usize::from(has_earlier_turn);
            if peer.progress.is_some_and(|progress| progress.has_done(&self.attempt, needed)) {
                continue;
            }
            // The old daemon can serve without the lost member, so a rollback goes on.
            if !peer.is_lost {
                next = Next::WaitFor(member);
            } else if self.may_undo && self.attempt.target == Side::Baton {
                return Next::UndoBecauseOf(member);
            }
        }
        next
    }
}
