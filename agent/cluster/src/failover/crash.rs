//! Evidence that a silent node has crashed, and was not merely paused (docs/internals/safety.md, rule 17).
//!
//! Evidence ends a grace period or a failover delay early. It never replaces a hold or a fence.

use crate::{
    ids::{MILLISECOND, Nanos, VoterId},
    schedule::ROUND_INTERVALS,
    step::context::Context,
    view::PeerView,
};

/// Two events are simultaneous if they are at most this many heartbeat intervals apart.
const SIMULTANEOUS_INTERVALS: u64 = 3;
/// A kernel that reports a panic sends its last heartbeat within this time.
const PANIC_TIME: Nanos = 1_000 * MILLISECOND;
/// A node that was silent for less than this would have kept its connections in a default grace period.
pub(crate) const BRIEF_SILENCE: Nanos = 3_000 * MILLISECOND;
/// Separate links can still share a cause, such as a card that resets its firmware. Their silence counts only
/// after this time.
pub(super) const TELLING_SILENCE: Nanos = 750 * MILLISECOND;
/// After a brief silence, the silence of the same node proves nothing for this long.
const DISTRUST: Nanos = 24 * 3_600_000 * MILLISECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashEvidence {
    /// An operator has powered the machine off.
    PoweredOff,
    /// The agent had announced that it was stopping.
    Shutdown,
    KernelPanic,
    /// The physically separate links of a machine that is not virtual fell silent at once.
    AllLinksSilent,
}

impl CrashEvidence {
    pub const fn describe(self) -> &'static str {
        match self {
            Self::PoweredOff => "an operator has powered it off",
            Self::Shutdown => "it was shutting down",
            Self::KernelPanic => "it has reported a kernel panic",
            Self::AllLinksSilent => "it is not virtual, and its separate links fell silent at once",
        }
    }
}

/// Returns why `node` will not come back with its connections, if there is a reason to think so.
pub(crate) fn evidence(ctx: &Context<'_>, node: VoterId) -> Option<CrashEvidence> {
    let peer = ctx.peer(node)?;
    if ctx.now < ctx.heartbeat_timeout_at(node) {
        return None;
    }
    if ctx.reports.values().any(|report| report.kept_off & node.bit() != 0) {
        return Some(CrashEvidence::PoweredOff);
    }
    if is_kernel_running(ctx, peer) || ctx.is_hidden(node) {
        return None;
    }
    if peer.panicked_at > 0 && peer.panicked_at.abs_diff(peer.last_seen) <= PANIC_TIME {
        return Some(CrashEvidence::KernelPanic);
    }
    let report = ctx.report(node)?;
    if report.stopped & node.bit() != 0 {
        return Some(CrashEvidence::Shutdown);
    }
    let has_lasted = ctx.now >= peer.last_seen + TELLING_SILENCE;
    if has_lasted && fell_silent_at_once(ctx, peer, report.separate_links) && is_silence_trusted(ctx, node, peer) {
        return Some(CrashEvidence::AllLinksSilent);
    }
    None
}

/// Whether the agent of `node` has exited. The next one stops every group before it starts any.
pub(crate) fn has_agent_exited(ctx: &Context<'_>, node: VoterId) -> bool {
    let Some(peer) = ctx.peer(node) else { return false };
    if ctx.is_reachable(node) {
        return ctx.state.incarnation(node).is_some_and(|on_record| peer.incarnation > on_record);
    }
    // A running agent also closes its connections, but only to members that it cannot hear.
    let has_hung_up = peer.hung_up_at + SIMULTANEOUS_INTERVALS * ctx.interval_ns() >= peer.last_seen;
    has_hung_up && is_kernel_running(ctx, peer)
}

/// Whether the peer's BPF programs have acknowledged heartbeats after its agent fell silent.
fn is_kernel_running(ctx: &Context<'_>, peer: &PeerView) -> bool {
    peer.lease_basis > peer.last_seen + SIMULTANEOUS_INTERVALS * ctx.interval_ns()
}

/// A link that was already down does not count, because the loss of the other one explains the silence.
fn fell_silent_at_once(ctx: &Context<'_>, peer: &PeerView, separate_links: u8) -> bool {
    let earliest = peer.last_seen.saturating_sub((SIMULTANEOUS_INTERVALS + ROUND_INTERVALS - 1) * ctx.interval_ns());
    let links = peer.last_seen_on_link.iter().enumerate();
    links.filter(|(link, seen)| separate_links >> link & 1 == 1 && **seen > earliest).count() >= 2
}

fn is_silence_trusted(ctx: &Context<'_>, node: VoterId, peer: &PeerView) -> bool {
    // If this member was cut off too, the fault was in the network, such as a switch that restarted.
    // A node of a pair also lacks its lease for a moment in every takeover.
    let takeover = if ctx.state.pair().is_some() { TELLING_SILENCE } else { 0 };
    let was_cut_off = ctx.detector.lacked_lease_at >= peer.last_seen + takeover;
    let has_misled = ctx.detector.history(node).briefly_silent_at.is_some_and(|at| ctx.now < at + DISTRUST);
    !was_cut_off && !has_misled
}
