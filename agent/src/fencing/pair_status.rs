//! Describes the state of two-node fencing to operators.

use crate::node::Snapshot;
use baton_api::status::{PairBlocker, PairStatus};
use baton_cluster::pair::{ConfirmationRefused, FenceAttempt, LoneStart};

/// Returns the pair's part of the status, if this is a two-node cluster.
pub fn report(snapshot: &Snapshot) -> Option<PairStatus> {
    let (pair, now) = (snapshot.core.pair_status()?, snapshot.now());
    let answered = pair.client_probe.is_some_and(|probe| probe.vip_answered == Some(true));
    let waits = pair.contact_lost_at.is_some() && pair.fence_at.is_none() && pair.attempt == FenceAttempt::None;
    let is_alone = pair.alone.is_some_and(|(node, _)| node == snapshot.me());
    let blocked_by = match pair.lone_start {
        LoneStart::Contested if answered => Some(PairBlocker::VipAnswered),
        LoneStart::Contested => Some(PairBlocker::VipWasAnswered),
        LoneStart::CutOff => Some(PairBlocker::CutOff),
        _ if !waits || is_alone => None,
        _ if answered => Some(PairBlocker::VipAnswered),
        _ => (pair.maintenance && pair.may_fence).then_some(PairBlocker::Maintenance),
    };
    Some(PairStatus {
        blocked_by,
        may_fence_early: pair.may_fence_early,
        fence_in_ns: pair.fence_at.map(|at| at.saturating_sub(now)),
        other: snapshot.name(pair.other),
        alone: pair.alone.map(|(node, _)| snapshot.name(node)),
        left: pair.alone.is_some_and(|(_, left)| left),
        unreachable_ns: pair.contact_lost_at.map(|since| now.saturating_sub(since)),
        fencing: pair.attempt != FenceAttempt::None,
        failed: pair.failed,
        may_fence: pair.may_fence,
    })
}

/// Explains why the confirmation that node `name` is off was not accepted.
pub fn describe_refusal(refused: ConfirmationRefused, name: &str) -> String {
    match refused {
        ConfirmationRefused::Alive => {
            format!("{name} is still sending heartbeats; to move its groups, run `baton standby {name}`")
        }
        ConfirmationRefused::Serving => format!(
            "another machine answers for a VIP, so {name} may be running; power it off with \
             `baton fence off {name} --force`, and confirm again"
        ),
        ConfirmationRefused::Alone => "this node is already running alone".to_owned(),
        ConfirmationRefused::Behind => format!(
            "{name} may have continued alone and have newer state: start {name}. If it is lost, discard that \
             state with `baton fence confirm {name} --forget`, and keep it off until the backplane works"
        ),
    }
}
