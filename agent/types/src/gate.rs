//! What the core tells the gate, and what ends a VIP without it.

use std::time::Duration;

use crate::{
    ids::{Incarnation, Nanos, VoterId},
    timing::majority,
};

const VIP_LIFETIME_MIN: Duration = Duration::from_secs(8);
/// Renewing one of thousands of addresses takes up to a millisecond, so their lifetime grows with their number.
const VIPS_PER_SECOND: usize = 8;

/// Returns for how long the kernel keeps a VIP that the agent does not renew, in a cluster with this many.
pub fn vip_lifetime(vips: usize) -> Duration {
    Duration::from_secs((vips / VIPS_PER_SECOND) as u64).max(VIP_LIFETIME_MIN)
}

/// The voters whose acknowledgments count for this machine's lease, and the lease duration
/// (docs/internals/safety.md, rules 1 and 9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Electorate {
    /// The voters as a mask of [`VoterId::bit`]s, including this machine. An empty mask grants no
    /// lease.
    pub voters: u16,
    pub lease_ns: Nanos,
    /// By voter ID, the lowest incarnation whose acknowledgments count. It is 0 unless the voter's
    /// machine was replaced.
    pub first_incarnations: [Incarnation; VoterId::MAX as usize + 1],
}

impl Electorate {
    /// Returns an electorate in which no machine was replaced.
    pub const fn new(voters: u16, lease_ns: Nanos) -> Self {
        Self { voters, lease_ns, first_incarnations: [0; VoterId::MAX as usize + 1] }
    }

    /// Returns how many other voters form a majority together with this machine, or `None` if there
    /// are no voters.
    pub fn others_needed(&self) -> Option<usize> {
        let voters = usize::try_from(self.voters.count_ones()).unwrap_or(0);
        (voters > 0).then(|| majority(voters) - 1)
    }
}

/// What the gate does with a group's packets (docs/internals/safety.md). In every role except
/// `Closed`, each packet also needs a valid lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GateRole {
    /// Nothing passes.
    #[default]
    Closed,
    /// This node owns the group, and accepts new flows.
    Owner {
        /// The node that is still draining after the last planned move. Packets of unknown flows
        /// are steered to it.
        steer: Option<VoterId>,
    },
    /// This node has diverted the group. It serves its existing flows, and forwards new ones.
    Drain {
        /// The new owner.
        to: VoterId,
    },
    /// This node is the target of a move. It accepts new flows only from the owner, which forwards
    /// them once it has stopped accepting any itself.
    Receive {
        /// The owner.
        from: VoterId,
    },
}
