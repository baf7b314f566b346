//! The defaults of Pacemaker that no line of the CIB shows, and that the import does not reproduce.

use super::{groups::Cluster, kinds::Translated};

/// Returns each difference, and whether it applies to this cluster.
pub(super) fn differences(cluster: &Cluster<'_>, has_fencing: bool) -> [(bool, &'static str); 7] {
    let primitives = || cluster.units.iter().flat_map(|unit| &unit.primitives);
    let resources = || primitives().filter(|p| matches!(p.translated, Translated::Resource(_)));
    let lacks_meta = |name| resources().any(|p| p.meta.peek(&[name]).is_none());
    let lacks_key =
        |key| resources().any(|p| matches!(&p.translated, Translated::Resource(r) if r.section.text(key).is_none()));
    let is_set = |name| cluster.configuration.peek_tree().any(|element| element.peek("name") == Some(name));
    [
        (
            lacks_meta("migration-threshold"),
            "a group moves after 3 failures (`migration_threshold`); Pacemaker restarted a resource in place without limit",
        ),
        (
            resources().next().is_some() && !is_set("start-failure-is-fatal"),
            "a failed start is retried on the same node; Pacemaker moved the resource immediately",
        ),
        (
            lacks_meta("failure-timeout"),
            "a failure expires after 10 minutes (`failure_timeout`); Pacemaker kept it until a cleanup",
        ),
        (
            lacks_key("start_timeout") || lacks_key("stop_timeout"),
            "a start or stop without a timeout has that of its resource kind, usually 60 s; Pacemaker allowed 20 s",
        ),
        (
            cluster.units.iter().filter(|unit| unit.is_translated()).count() > 1 && !is_set("resource-stickiness"),
            "groups are not spread again when a node returns; Pacemaker did that without stickiness",
        ),
        (
            has_fencing && !is_set("stonith-action") && !is_set("fencing-action"),
            "a fenced node stays powered off; Pacemaker rebooted it",
        ),
        (
            has_fencing,
            "only groups with `fence` wait for fencing, and the lease protects the others; Pacemaker fenced before every failover",
        ),
    ]
}
