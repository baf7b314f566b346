//! Describes the failover time that is in effect, and the groups that wait for their owner.

use baton_api::status::FailoverTiming;
use baton_cluster::health::{Condition, Subject, catalog};
use baton_config::duration;
use baton_serving::node::Snapshot;

pub fn report(snapshot: &Snapshot) -> FailoverTiming {
    let core = &snapshot.core;
    let settings = core.settings();
    let (reason, mut detail) = if settings.pair.is_some_and(|pair| !pair.uses_network()) {
        ("fencing", "the owner must then be fenced".to_owned())
    } else if let Some(delay) = core.state().lease_reason {
        (delay.kind.name(), format!("lengthened, because {}", delay.describe(&snapshot.name(delay.node))))
    } else if core.adapts_lease() {
        ("shortest", "adaptive, at its shortest".to_owned())
    } else if settings.timing.is_adaptive {
        ("other_member", "fixed, because another member sets a timing or runs an older version".to_owned())
    } else {
        ("configured", "fixed by the configuration".to_owned())
    };
    if core.write_ns() > 0 {
        detail = format!("{detail}; a write to the slowest disk takes {}", duration::show(core.write_ns()));
    }
    let delayed = settings.groups.iter().filter(|group| group.failover_delay > core.failover_time());
    FailoverTiming {
        time_ns: core.failover_time(),
        adaptive: core.adapts_lease(),
        reason: reason.to_owned(),
        detail,
        delays_ns: delayed.map(|group| (group.id.to_string(), group.failover_delay)).collect(),
    }
}

pub fn findings(snapshot: &Snapshot) -> Vec<Condition> {
    let mut found = Vec::new();
    for owner in snapshot.peers() {
        for group in snapshot.core.groups_waiting_for(owner) {
            let delay = duration::show(snapshot.core.settings().group(&group).map_or(0, |it| it.failover_delay));
            let cause =
                format!("{group} waits up to {delay} for {} to return before it fails over", snapshot.name(owner));
            found.push(catalog::FAILOVER_DELAYED.about(Subject::Group(group.to_string()), cause));
        }
    }
    found
}
