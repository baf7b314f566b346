//! The start of a node whose log says that it is alone (docs/internals/safety.md, rule 12).
//!
//! An operator may have declared this node lost and let the other one continue. So the node neither
//! stands for election nor commits its start before it has checked that no other machine serves.

use super::{ClientSide, observations::Observations};
use crate::{ids::VoterId, step::context::Context};

/// The progress of that check in this run of the agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoneStart {
    /// The node is not starting alone, or has passed the check.
    #[default]
    Clear,
    /// The first probe is in progress.
    Probing,
    /// No probe target responds, so a silent VIP proves nothing.
    CutOff,
    /// Another machine has answered for a VIP. It may be running groups even after it stops
    /// answering.
    Contested,
}

impl LoneStart {
    /// Returns the state after the latest observations.
    fn next(self, observations: &Observations) -> Self {
        match observations.client_probe {
            Some(probe) if probe.found_vip() => Self::Contested,
            Some(_) if observations.other_is_off => Self::Clear,
            _ if self == Self::Contested => self,
            None => Self::Probing,
            Some(probe) if probe.client_side == ClientSide::Unreachable => Self::CutOff,
            Some(_) => Self::Clear,
        }
    }
}

/// What the check depends on, besides the probes and the other node's power.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// Whether the agent has committed its start, or has adopted open gates from its predecessor.
    is_running: bool,
    is_alone_in_log: bool,
    has_contact: bool,
    /// Whether the other node's heartbeats arrive, and say that it is the leader.
    other_leads: bool,
}

impl Facts {
    pub fn of(ctx: &Context<'_>, other: VoterId) -> Self {
        Self {
            is_running: ctx.started() || !ctx.settings.adopted.is_empty(),
            is_alone_in_log: ctx.view.tie_breaker.alone == Some(ctx.me()),
            has_contact: ctx.has_contact(other),
            other_leads: ctx.is_reachable(other) && ctx.peer(other).is_some_and(|peer| peer.leader == Some(other)),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outcome {
    #[default]
    Undecided,
    /// The other node does not run alone. The check is not repeated in this run of the agent.
    Passed,
    /// The other node has continued without this one, whose log is therefore obsolete.
    Overruled,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StartCheck {
    state: LoneStart,
    outcome: Outcome,
}

impl StartCheck {
    pub fn observe(&mut self, facts: Facts, observations: &Observations) {
        let passed = Self { state: LoneStart::Clear, outcome: Outcome::Passed };
        *self = if self.outcome == Outcome::Passed || facts.is_running {
            passed
        } else if !facts.is_alone_in_log {
            Self { state: LoneStart::Clear, outcome: Outcome::Undecided }
        } else if self.state == LoneStart::Contested && facts.other_leads {
            Self { state: LoneStart::Contested, outcome: Outcome::Overruled }
        } else if facts.has_contact {
            passed
        } else {
            match self.state.next(observations) {
                LoneStart::Clear => passed,
                state => Self { state, outcome: Outcome::Undecided },
            }
        };
    }

    /// Records that the other node is known to be off. The next observation clears the state.
    pub fn pass(&mut self) {
        self.outcome = Outcome::Passed;
    }

    /// Replaces [`Self::observe`] if the network is the tie-breaker. The lease limit keeps the nodes
    /// apart then, and only a reloaded agent waits for a probe.
    pub fn set_awaits_probe(&mut self, awaits_probe: bool) {
        self.state = if awaits_probe { LoneStart::Probing } else { LoneStart::Clear };
    }

    pub const fn state(&self) -> LoneStart {
        self.state
    }

    pub fn is_overruled(&self) -> bool {
        self.outcome == Outcome::Overruled
    }
}

#[cfg(test)]
mod tests {
    use super::{LoneStart::*, *};
    use crate::pair::{
        ClientProbe,
        tests::{SERVED, UNSERVED},
    };

    const BOOTED_ALONE: Facts =
        Facts { is_running: false, is_alone_in_log: true, has_contact: false, other_leads: false };
    const NO_ANSWER: ClientProbe = ClientProbe { client_side: ClientSide::Unreachable, ..UNSERVED };

    fn seen(probe: Option<ClientProbe>) -> Observations {
        let mut observations = Observations::default();
        observations.client_probe = probe;
        observations
    }

    #[test]
    fn probes_and_the_power_state_move_the_check_on() {
        for (from, probe, if_powered, if_off) in [
            (Clear, None, Probing, Probing),
            (Probing, Some(UNSERVED), Clear, Clear),
            (Probing, Some(NO_ANSWER), CutOff, Clear),
            (Probing, Some(SERVED), Contested, Contested),
            (CutOff, Some(UNSERVED), Clear, Clear),
            (CutOff, Some(SERVED), Contested, Contested),
            (Contested, Some(UNSERVED), Contested, Clear),
        ] {
            let mut observations = seen(probe);
            assert_eq!(from.next(&observations), if_powered, "{from:?} {probe:?}");
            observations.other_is_off = true;
            assert_eq!(from.next(&observations), if_off, "{from:?} {probe:?}");
        }
    }

    #[test]
    fn only_a_check_that_has_passed_is_not_repeated() {
        for (facts, probe, later) in [
            (BOOTED_ALONE, Some(UNSERVED), Clear),
            (Facts { is_running: true, ..BOOTED_ALONE }, None, Clear),
            (Facts { has_contact: true, ..BOOTED_ALONE }, None, Clear),
            (Facts { is_alone_in_log: false, ..BOOTED_ALONE }, None, Contested),
        ] {
            let mut check = StartCheck::default();
            check.observe(facts, &seen(probe));
            assert_eq!(check.state(), Clear);
            check.observe(BOOTED_ALONE, &seen(Some(SERVED)));
            assert_eq!(check.state(), later, "{facts:?}");
        }
    }

    #[test]
    fn a_contested_start_ends_with_a_confirmation_or_is_overruled_by_a_leader() {
        let mut check = StartCheck::default();
        check.observe(BOOTED_ALONE, &seen(Some(SERVED)));
        let mut confirmed = check.clone();
        confirmed.pass();
        confirmed.observe(BOOTED_ALONE, &seen(None));
        assert_eq!(confirmed.state(), Clear);
        check.observe(Facts { has_contact: true, other_leads: true, ..BOOTED_ALONE }, &seen(None));
        assert!(check.is_overruled());
    }
}
