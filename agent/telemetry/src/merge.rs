//! Merges the histories of several members into one, in which each event appears once.

use std::collections::BTreeMap;

use super::{downtime, event::Event, notice::NoticeKind};

/// Copies of one notice are at most this far apart, in nanoseconds. This allows for some clock
/// skew.
const DUPLICATE_WINDOW_NS: u64 = 5_000_000_000;

/// Returns the events in order of time, without the copies that other members recorded.
///
/// For a failover, the new owner's record is kept, because only that one contains the start of the
/// resources.
pub fn merge(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| (!is_first_hand(event), event.wall_ns()));
    // Each event, and the members that recorded it.
    let mut merged: Vec<(Event, Vec<String>)> = Vec::new();
    let mut by_key: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for event in events {
        let member = event.recorded_by().to_owned();
        let candidates = dedup_key(&event).map(|dedup_key| by_key.entry(dedup_key).or_default());
        let distance = |index: &usize| merged[*index].0.wall_ns().abs_diff(event.wall_ns());
        // A member that was cut off records a failover only when it returns.
        let has_id = event.failover().is_some_and(|record| record.group.is_some());
        let is_copy =
            |index: &usize| !merged[*index].1.contains(&member) && (has_id || distance(index) <= DUPLICATE_WINDOW_NS);
        match candidates.as_ref().and_then(|all| all.iter().copied().filter(is_copy).min_by_key(distance)) {
            Some(index) => {
                let (kept, members) = &mut merged[index];
                members.push(member);
                complete(kept, event);
            }
            None => {
                if let Some(candidates) = candidates {
                    candidates.push(merged.len());
                }
                merged.push((event, vec![member]));
            }
        }
    }
    let mut events: Vec<Event> = merged.into_iter().map(|(event, _)| event).collect();
    events.sort_by_key(|event| (event.wall_ns(), event.seq()));
    events
}

/// Adds what only another member's copy of an event knows.
fn complete(kept: &mut Event, copy: Event) {
    let (Event::Failover(kept), Event::Failover(copy)) = (kept, copy) else { return };
    // An earlier version records a figure even if it has not seen the whole outage, so only bounds are
    // taken over.
    if let (Some(known), Some(other)) = (kept.downtime(), copy.downtime())
        && copy.downtime_bounds.is_some()
        && !kept.ongoing
        && !copy.ongoing
    {
        (kept.downtime_ns, kept.downtime_bounds) = downtime::to_fields(known.completed_by(other));
    }
    kept.old_owner = kept.old_owner.max(copy.old_owner);
    kept.error = kept.error.take().or(copy.error);
    kept.operator = kept.operator.take().or(copy.operator);
}

/// Whether the member that recorded the event is the one that knows most about it.
fn is_first_hand(event: &Event) -> bool {
    let subject = match event {
        Event::Failover(record) => record.to.as_ref().or(record.from.as_ref()),
        Event::Notice(notice) => notice.node.as_ref(),
    };
    subject.is_some_and(|subject| subject == event.recorded_by())
}

/// Returns a key that all copies of the event share, or `None` if only one member records it.
fn dedup_key(event: &Event) -> Option<String> {
    match event {
        Event::Failover(record) => Some(record.id().unwrap_or_else(|| format!("vote {:?}", record.from))),
        Event::Notice(notice) if notice.kind == NoticeKind::OutageEnded => Some(format!("outage {:?}", notice.group)),
        Event::Notice(notice) => (notice.kind.is_cluster_wide())
            .then(|| format!("{:?}", (notice.kind, &notice.group, &notice.resource, &notice.node))),
    }
}

#[cfg(test)]
mod tests {
    use baton_types::ids::GroupId;

    use super::*;
    use crate::{notice::Notice, record::FailoverRecord};

    fn failover(by: &str, epoch: u64, wall_ns: u64, error: Option<&str>) -> Event {
        let line = format!(
            r#"{{"seq":1,"recorded_by":"{by}","group":"web","epoch":{epoch},"cause":"resource","from":"lb1",
            "to":"lb2","wall_ns":{wall_ns},"total_ns":1,"phases":[]}}"#
        );
        FailoverRecord { error: error.map(Into::into), ..serde_json::from_str(&line).unwrap() }.into()
    }

    fn notice(by: &str, what: NoticeKind, wall_ns: u64) -> Event {
        Notice { recorded_by: by.into(), wall_ns, ..Notice::for_group(what, &GroupId::new("web"), "") }.into()
    }

    #[test]
    fn a_failover_appears_once_as_the_new_owner_recorded_it() {
        let merged = merge(vec![
            failover("lb1", 8, 100 * DUPLICATE_WINDOW_NS, Some("web/app exited")),
            failover("arb", 8, 5, None),
            failover("lb2", 8, 7, None),
            failover("arb", 6, 1, None),
        ]);
        assert_eq!(merged, [failover("arb", 6, 1, None), failover("lb2", 8, 7, Some("web/app exited"))]);
    }

    #[test]
    fn repeated_and_local_events_are_not_copies() {
        let (stopped, failed) = (NoticeKind::GroupStopped, NoticeKind::ResourceFailed);
        let merged = merge(vec![
            notice("lb1", stopped, 10),
            notice("lb2", stopped, 11),
            notice("lb1", stopped, 20),
            notice("lb2", stopped, 21),
            notice("lb1", failed, 30),
            notice("lb2", failed, 31),
            notice("arb", stopped, 2 * DUPLICATE_WINDOW_NS),
        ]);
        assert_eq!(merged.iter().map(Event::wall_ns).collect::<Vec<_>>(), [10, 20, 30, 31, 2 * DUPLICATE_WINDOW_NS]);
    }
}
