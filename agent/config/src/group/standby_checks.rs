//! Warns about checks that run on every node although their target runs only on the owner. Such a
//! check fails on every standby.

use crate::{
    group::health_check::{Probe, Scope},
    model::Group,
    parse::{diagnostic::Diagnostics, raw::RawGroup},
};

/// Checks a group that has no errors.
pub(crate) fn check(raw: &RawGroup, group: &Group, m: &mut Diagnostics<'_>) {
    let started = |probe: &Probe| group.resources.iter().find(|resource| resource.kind.config().is_target_of(probe));
    for check in &group.resources {
        let Some(settings) = check.kind.properties().check.as_ref().filter(|check| check.scope == Scope::Node) else {
            continue;
        };
        let span = raw.resources.iter().find(|r| r.name.as_ref().is_some_and(|name| name.value == check.name));
        if let (Some(service), Some(at)) = (started(&settings.probe), span) {
            let message = format!(
                "health check \"{}\" runs on every node, but \"{}\" runs only on the owner, so no standby is ever \
                 eligible for group \"{}\"",
                check.name, service.name, group.id
            );
            m.warning(&at.span, message, "remove `scope = \"node\"` to run the check only where the group runs");
        }
    }
    for check in group.resources.iter().filter(|check| check.follows_primary() && !group.decides_eligibility(check)) {
        let mut names = raw.resources.iter().filter_map(|r| r.name.as_ref());
        if let Some(name) = names.find(|name| name.value == check.name) {
            let message =
                format!("the check \"{}\" has `scope = \"primary\"`, but cannot choose the owner", check.name);
            let help = "remove `on_failure = \"ignore\"`, and set `requires = []` if it follows a resource that runs \
                only on the owner";
            m.error(&name.span, message, help);
        }
    }
    for (track, at) in group.tracks.iter().zip(&raw.tracks) {
        if let Some(service) = started(&track.check.probe) {
            let message = format!(
                "weighted check \"{}\" runs on every node, but \"{}\" runs only on the owner, so the check lowers \
                 the score of every standby",
                track.name, service.name
            );
            let help = "use a [[group.resource]] with `kind = \"check\"` instead, which runs only where the group runs";
            m.warning(&at.span, message, help);
        }
    }
}
