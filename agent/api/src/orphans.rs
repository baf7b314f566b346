//! Finds the resources that a configuration change would orphan on this node.
//!
//! An orphan was started by the running agent, and could not be stopped by an agent with the new
//! file. It would keep using its storage while its group starts on another node.

use super::status::StatusReport;
use baton_config::Config;
use baton_telemetry::run::{ResourceClass, ResourceState, RunState};

/// Returns a message for each resource that prevents a reload with `config`. `status` must come
/// from the local agent.
pub fn find(status: &StatusReport, config: &Config) -> Vec<String> {
    let local = status.groups.iter().flat_map(|group| {
        let runs = group.runs.iter().filter(|run| run.node == status.node);
        runs.flat_map(move |run| run.run.resources.iter().map(move |resource| (&group.name, resource)))
    });
    local
        .filter(|(_, resource)| runs(resource))
        .filter(|(group, resource)| !is_still_configured(config, group, resource))
        .map(|(group, resource)| {
            let ResourceState { name, kind, holds, .. } = resource;
            let holds = holds.as_ref().map(|what| format!(" {what}")).unwrap_or_default();
            format!(
                "{group}/{name} ({kind}{holds}) is running on this node and could not be stopped with the new \
                 configuration. Run `baton group stop {group}` before the change, and start the group again when all \
                 members have the new file"
            )
        })
        .collect()
}

/// Returns whether the resource is active and has to be stopped with its group.
///
/// A replica for another owner is harmless, and an unmanaged resource is the operator's
/// responsibility. The next agent removes VIPs automatically, a proxy has no storage, and a
/// health check ends with the agent.
fn runs(resource: &ResourceState) -> bool {
    if resource.class() != ResourceClass::Service {
        return false;
    }
    match resource.state {
        RunState::Stopped | RunState::Replica | RunState::Unmanaged => false,
        RunState::Starting | RunState::Running | RunState::Stopping | RunState::Failed | RunState::Blocked => true,
    }
}

/// Returns whether `config` has the resource in the same group on this node.
fn is_still_configured(config: &Config, group: &str, running: &ResourceState) -> bool {
    let mut groups = config.shared.groups.values().filter(|g| g.nodes.contains(&config.this.id));
    let Some(group) = groups.find(|g| &*g.id.0 == group) else { return false };
    group.can_stop(&running.kind, &running.name, running.holds.as_deref())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{fixture::healthy, status::NodeRun};
    use baton_config::{ClusterKey, load};
    use baton_telemetry::run::GroupRun;

    /// A group with an image, a mount and a process, to append to a two-node configuration.
    const GROUP: &str = r#"
[[group]]
name = "db"
fence = ["manual"]

[[group.resource]]
name = "image"
kind = "rbd"
image = "db"
monitors = ["192.0.2.1", "192.0.2.2"]

[[group.resource]]
name = "data"
kind = "filesystem"
device = "/dev/sdb"
mount = "/srv/db"
type = "ext4"

[[group.resource]]
name = "server"
kind = "process"
command = ["/bin/sleep", "9"]
"#;

    #[test]
    fn resources_orphaned_by_the_new_configuration_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("cluster.key");
        ClusterKey::generate(&key).unwrap();
        let text = include_str!("../../../config/active-active.toml");
        let text = text.replace("/etc/baton/cluster.key", key.to_str().unwrap()) + GROUP;
        let config = |from: &str, to: &str| {
            assert!(text.contains(from), "{from}");
            let file = dir.path().join("baton.toml");
            fs::write(&file, text.replace(from, to)).unwrap();
            load(&file, Some("lb1"), baton_resources::parsers()).unwrap().config
        };
        let run = |state| {
            let group = config("", "").shared.groups.remove(&baton_types::ids::GroupId::new("db")).unwrap();
            let resources = group.resources.iter().map(|resource| ResourceState {
                name: resource.name.clone(),
                kind: resource.kind.name().to_owned(),
                reported_class: None,
                holds: resource.kind.properties().holds.clone(),
                state,
                optional: false,
                since: 0,
                failures: 0,
                last_error: None,
            });
            let run = GroupRun { announcement: None, epoch: Some(1), blocked: None, resources: resources.collect() };
            let mut status = healthy();
            status.groups[0].name = "db".to_owned();
            status.groups[0].runs = vec![NodeRun { node: status.node.clone(), run }];
            status
        };
        let left = |from: &str, to: &str| {
            let config = config(from, to);
            assert_eq!(find(&run(RunState::Stopped), &config), [""; 0]);
            assert_eq!(find(&run(RunState::Replica), &config), [""; 0]);
            find(&run(RunState::Running), &config)
                .iter()
                .map(|text| text.split(' ').next().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        let (image, data, server) = ("db/image", "db/data", "db/server");
        assert_eq!(left("", ""), [""; 0]);
        assert_eq!(left("/dev/sdb", "/dev/sdc"), [data], "a stop would look for the new disk");
        assert_eq!(left("\"data\"", "\"files\""), [""; 0]);
        assert_eq!(left("\"192.0.2.1\", \"192.0.2.2\"", "\"192.0.2.2:3300\", \"192.0.2.3:3300\""), [""; 0]);
        assert_eq!(
            left("\"192.0.2.1\", \"192.0.2.2\"", "\"192.0.2.3\""),
            [image],
            "the monitors belong to another Ceph cluster"
        );
        assert_eq!(left("image = \"db\"", "image = \"db\"\ndriver = \"rbd-nbd\""), [image]);
        assert_eq!(left("\"server\"", "\"sleeper\""), [server]);
        assert_eq!(left("/srv/db", "/srv/base"), [data]);
        assert_eq!(left("name = \"db\"", "name = \"base\""), [image, data, server]);
        assert_eq!(left(GROUP, ""), [image, data, server]);
        assert_eq!(left("fence = [\"manual\"]", "fence = [\"manual\"]\nnodes = [\"lb2\"]"), [image, data, server]);
        let text = find(&run(RunState::Running), &config("/srv/db", "/srv/base")).remove(0);
        assert!(text.starts_with("db/data (filesystem /dev/sdb on /srv/db) is running on this node"), "{text}");
    }
}
