//! The lease duration that the partner in a network pair is known to wait for
//! (docs/internals/safety.md, rule 15).
//!
//! A node of such a pair takes over without a commit, so it may do so before it has applied a longer
//! lease. Its partner therefore may not use that lease as soon as it has applied it itself.

use crate::{adaptation::Limits, ids::Nanos, state::State, view::PeerView};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AgreedLease {
    agreed: Nanos,
    pending: Option<Pending>,
}

/// A lease that the partner has applied.
#[derive(Clone, Copy, Debug)]
struct Pending {
    lease_ns: Nanos,
    since: Nanos,
}

impl AgreedLease {
    pub(crate) fn observe(&mut self, now: Nanos, state: &State, partner: &PeerView) {
        self.agreed = self.agreed.min(state.lease_ns);
        if self.agreed == state.lease_ns || partner.gate_index < state.change.index || state.alone.is_some() {
            self.pending = None;
            return;
        }
        match self.pending {
            // The partner acknowledges nothing during a wait, so any wait for the old lease has ended.
            Some(pending) if pending.lease_ns == state.lease_ns => {
                if partner.lease_basis > pending.since {
                    self.agreed = state.lease_ns;
                }
            }
            _ => self.pending = Some(Pending { lease_ns: state.lease_ns, since: now }),
        }
    }

    /// Returns the longest lease that this node may use beyond its configuration. A partner that
    /// restarts assumes no more than the ceiling.
    pub(crate) fn limit(&self) -> Nanos {
        self.agreed.min(Limits::NETWORK_PAIR.ceiling)
    }
}
