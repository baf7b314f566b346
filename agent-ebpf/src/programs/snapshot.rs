//! Reads a group's role, the lease and the clock as they were at one instant.
//!
//! A CPU can stall between any two instructions, while the agent runs on another one. Separate
//! reads could then combine a role that has ended with a later lease or a later time
//! (docs/internals/safety.md, "Reading the role and the lease").

use aya_ebpf::helpers::generated::bpf_ktime_get_boot_ns;
use baton_ebpf::layout::{Control, GateGroup, ROLE_CLOSED, gate_role};

/// The state of a gate at the instant `now`.
#[derive(Clone, Copy)]
pub struct GateSnapshot {
    pub word: u64,
    pub lease_end: u64,
    pub now: u64,
}

impl GateSnapshot {
    /// Reads the gate, and does so again if its word has changed meanwhile. After a second change,
    /// the snapshot has no lease, so the packet is blocked.
    #[inline(always)]
    pub fn take(group: &GateGroup, control: &Control) -> Self {
        let first = Self::read(group, control);
        if group.word.load() == first.word {
            return first;
        }
        let second = Self::read(group, control);
        if group.word.load() == second.word {
            return second;
        }
        Self { lease_end: 0, ..second }
    }

    /// Like [`Self::take`] for a caller that has read `word`, but without a second attempt. Returns the time,
    /// or 0 if the word has changed or the lease has expired.
    #[inline(always)]
    pub fn time_within_lease(group: &GateGroup, control: &Control, word: u64) -> u64 {
        let gate = Self::complete(control, word);
        if gate.has_lease() && group.word.load() == word { gate.now } else { 0 }
    }

    #[inline(always)]
    fn read(group: &GateGroup, control: &Control) -> Self {
        Self::complete(control, group.word.load())
    }

    /// The clock comes last, so that a stall can only make the lease appear expired. The helper
    /// also contains the read barrier that orders these loads before the caller's next one.
    #[inline(always)]
    fn complete(control: &Control, word: u64) -> Self {
        let lease_end = control.lease_end.load();
        // SAFETY: the helper takes no arguments.
        let now = unsafe { bpf_ktime_get_boot_ns() };
        Self { word, lease_end, now }
    }

    #[inline(always)]
    pub fn role(self) -> u64 {
        gate_role(self.word)
    }

    #[inline(always)]
    pub fn has_lease(self) -> bool {
        self.now < self.lease_end
    }

    /// Whether this node has both a role and the lease.
    #[inline(always)]
    pub fn is_open(self) -> bool {
        self.role() != ROLE_CLOSED && self.has_lease()
    }
}
