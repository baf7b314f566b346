//! Warns about scores and weights that can never move a group.

use crate::{
    model::Group,
    parse::{diagnostic::Diagnostics, raw::RawGroup},
};

/// Checks a group that has no errors.
pub(crate) fn check(raw: &RawGroup, group: &Group, m: &mut Diagnostics<'_>) {
    let name = &group.id;
    let stickiness = i64::from(group.stickiness);
    let scores = || group.nodes.iter().map(|node| i64::from(group.prefer.get(node).copied().unwrap_or(0)));
    // The lead that the best node can have over the worst one.
    let lead = scores().max().unwrap_or(0) - scores().min().unwrap_or(0)
        + group.constraints.prefer_with.values().map(|score| score.abs()).sum::<i64>();
    let weights: i64 = group.tracks.iter().map(|track| track.weight).sum();
    if let Some(delay) = raw.failback_delay.as_ref()
        && !group.failback
    {
        let message = format!("`failback_delay` has no effect in group \"{name}\", because `failback` is not enabled");
        m.warning(&delay.span, message, "add `failback = true`, or remove `failback_delay`");
    }
    if let Some(failback) =
        raw.failback.as_ref().filter(|f| f.value && group.nodes.len() > 1 && lead + weights <= stickiness)
    {
        let message = format!(
            "group \"{name}\" never fails back, because its preferred node leads by only {lead} and `stickiness` is \
             {stickiness}"
        );
        m.warning(
            &failback.span,
            message,
            "make the difference in `prefer` larger than `stickiness`, or set `stickiness = 0`",
        );
    }
    let reach = if group.failback { weights + lead } else { weights };
    if let Some(track) = raw.tracks.first()
        && reach <= stickiness
    {
        let message = format!(
            "the weighted checks never move group \"{name}\", because their total weight is {weights} and \
             `stickiness` is {stickiness}"
        );
        let help = "to let a check move the group, set its `weight` higher than `stickiness`; the current weights \
            matter only when the group has no owner";
        m.warning(&track.span, message, help);
    }
}
