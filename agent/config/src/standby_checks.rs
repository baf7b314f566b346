//! Warns about checks that run on every node although their target runs only on the owner. Such a
//! check fails on every standby.

use super::{
    diagnostic::Diagnostics,
    kinds::{Check, Kind, Probe, Process, Ready, Scope},
    model::{Group, Resource},
    raw::RawGroup,
    resources::split_host_port,
};

/// Checks a group that has no errors.
pub(super) fn check(raw: &RawGroup, group: &Group, m: &mut Diagnostics<'_>) {
    let started = |probe: &Probe| group.resources.iter().find(|resource| is_probe_target(resource, probe));
    let runs_on_standbys =
        |resource: &&Resource| matches!(&resource.kind, Kind::Check(Check { scope: Scope::Node, .. }));
    for check in group.resources.iter().filter(runs_on_standbys) {
        let Kind::Check(Check { probe, .. }) = &check.kind else { continue };
        let span = raw.resources.iter().find(|r| r.name.as_ref().is_some_and(|name| name.value == check.name));
        if let (Some(service), Some(at)) = (started(probe), span) {
            let message = format!(
                "health check \"{}\" runs on every node, but \"{}\" runs only on the owner, so no standby is ever \
                 eligible for group \"{}\"",
                check.name, service.name, group.id
            );
            m.warning(&at.span, message, "remove `scope = \"node\"` to run the check only where the group runs");
        }
    }
    let is_primary = |r: &&Resource| matches!(&r.kind, Kind::Check(Check { scope: Scope::Primary, .. }));
    for check in group.resources.iter().filter(is_primary).filter(|check| !group.decides_eligibility(check)) {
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

/// Guesses from the configuration whether `probe` checks `resource`.
fn is_probe_target(resource: &Resource, probe: &Probe) -> bool {
    match (&resource.kind, probe) {
        (Kind::Process(process), Probe::Tcp(address)) => listens(process, address),
        (Kind::Process(process), Probe::Http(http)) => listens(process, &http.address),
        (Kind::Process(process), Probe::Process(name)) => {
            executable_name(process).is_some_and(|known| known.starts_with(name))
        }
        (Kind::Process(process), Probe::Command(argv)) => {
            is_process_lookup(argv) && argv.last().is_some_and(|name| executable_name(process) == Some(name))
        }
        (Kind::Systemd(systemd), Probe::Command(argv)) => {
            let unit = |argument: &String| {
                *argument == systemd.unit || systemd.unit.strip_suffix(".service") == Some(argument)
            };
            argv.iter().any(|argument| argument == "is-active") && argv.iter().any(unit)
        }
        _ => false,
    }
}

fn is_process_lookup(argv: &[String]) -> bool {
    argv.first()
        .is_some_and(|argument| ["pidof", "pgrep"].iter().any(|known| argument.rsplit('/').next() == Some(known)))
}

fn executable_name(process: &Process) -> Option<&str> {
    process.command.first()?.rsplit('/').next()
}

/// Returns whether a process becomes ready by listening on this local address.
fn listens(process: &Process, address: &str) -> bool {
    let local = |host: &str| host == "localhost" || host == "[::1]" || host.starts_with("127.");
    let (Some((host, port)), Some(Ready::Tcp(ready))) = (split_host_port(address), &process.ready) else {
        return false;
    };
    local(host) && split_host_port(ready).is_some_and(|(_, own)| own == port)
}

#[cfg(test)]
mod tests {
    use crate::tests::diagnostics;

    fn warnings(sections: &str) -> Vec<String> {
        let found = diagnostics(sections);
        found.into_iter().filter(|text| text.contains("runs only on the owner")).collect()
    }

    #[test]
    fn node_check_of_an_owner_only_service_warns() {
        let service = "[[group]]\nname = \"app\"\n[[group.resource]]\nname = \"api\"\nkind = \"process\"\ncommand = [\"/usr/bin/api\"]\n\
                       ready = { tcp = \"127.0.0.1:8000\" }\n";
        let unit = "[[group]]\nname = \"db\"\n[[group.resource]]\nname = \"db\"\nkind = \"systemd\"\nunit = \"mariadb.service\"\n";
        let check = |probe: &str, scope: &str| {
            format!("[[group.resource]]\nname = \"up\"\nkind = \"check\"\nscope = \"{scope}\"\n{probe}\n")
        };
        let of = |service: &str, probe: &str| warnings(&format!("{service}{}", check(probe, "node"))).len();
        assert_eq!(of(service, "tcp = \"127.0.0.1:8000\""), 1);
        assert_eq!(of(service, "http = \"http://localhost:8000/health\""), 1);
        assert_eq!(of(service, "command = [\"/usr/bin/pidof\", \"api\"]"), 1);
        assert_eq!(of(service, "process = \"api\""), 1);
        assert_eq!(of(unit, "command = [\"/usr/bin/systemctl\", \"is-active\", \"mariadb\"]"), 1);
        // No warning for another service, another host, or a check that runs only on the owner.
        assert_eq!(of(service, "tcp = \"127.0.0.1:9000\""), 0);
        assert_eq!(of(service, "tcp = \"192.0.2.7:8000\""), 0);
        assert_eq!(of(unit, "command = [\"/usr/bin/systemctl\", \"is-active\", \"nginx\"]"), 0);
        assert_eq!(warnings(&format!("{service}{}", check("tcp = \"127.0.0.1:8000\"", "group"))).len(), 0);
        let track = "[[group.track]]\nname = \"up\"\ntcp = \"127.0.0.1:8000\"\nweight = 200\n";
        assert_eq!(warnings(&format!("{service}{track}")).len(), 1);
    }
}
