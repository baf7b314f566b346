//! The start of a node whose log says that it is alone (docs/internals/safety.md, rule 12).
//!
//! An operator may have declared this node lost and let the other one continue. So the node neither
//! stands for election nor commits its start before it has checked that no other machine serves.

use super::{ClientSide, observations::Observations};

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
    pub(super) fn next(self, observations: &Observations) -> Self {
        match observations.client_probe {
            Some(probe) if probe.vip_answered == Some(true) => Self::Contested,
            Some(_) if observations.other_is_off => Self::Clear,
            _ if self == Self::Contested => self,
            None => Self::Probing,
            Some(probe) if probe.client_side == ClientSide::Unreachable => Self::CutOff,
            Some(_) => Self::Clear,
        }
    }
}
