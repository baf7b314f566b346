//! The environment of an OCF action: the variables of the OCF API, and those of Pacemaker that
//! agents rely on.

use std::time::Duration;

use super::{
    config::{Ocf, OcfRole},
    tools,
};
use crate::ResourceInfo;
use baton_config::socket_in;
use baton_host::process::PATH;

/// The directory for agent state that must not survive a reboot (`HA_RSCTMP`).
pub const RSCTMP_DIR: &str = "/run/resource-agents";
/// The feature set of Pacemaker 2.1. Some agents check it before they use newer features.
const FEATURE_SET: &str = "3.16.2";

/// The settings of one run of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invocation {
    pub action: &'static str,
    /// The interval of a recurring action, or zero for a one-off action.
    pub interval: Duration,
    pub timeout: Duration,
    /// Whether the agent is notified of its other instances.
    pub notify: bool,
    /// Whether the instance is expected to be unpromoted.
    pub passive: bool,
}

/// Returns all environment variables of an action.
pub fn variables(common: &ResourceInfo, spec: &Ocf, call: Invocation) -> Vec<(String, String)> {
    let milliseconds = |d: Duration| d.as_millis().to_string();
    let promotable = spec.role == OcfRole::Promoted;
    let tools = tools::tools_dir(&common.run_dir);
    let mut list: Vec<(&str, String)> = vec![
        ("OCF_ROOT", spec.ocf_root.display().to_string()),
        ("OCF_RA_VERSION_MAJOR", "1".into()),
        ("OCF_RA_VERSION_MINOR", "1".into()),
        ("OCF_RESOURCE_INSTANCE", common.file_stem()),
        ("OCF_RESOURCE_TYPE", spec.agent.clone()),
        ("OCF_RESOURCE_PROVIDER", spec.provider.clone()),
        ("OCF_EXIT_REASON_PREFIX", "ocf-exit-reason:".into()),
        ("OCF_RESKEY_crm_feature_set", FEATURE_SET.into()),
        ("OCF_RESKEY_CRM_meta_name", call.action.into()),
        ("OCF_RESKEY_CRM_meta_interval", milliseconds(call.interval)),
        ("OCF_RESKEY_CRM_meta_timeout", milliseconds(call.timeout)),
        ("OCF_RESKEY_CRM_meta_on_node", common.node.clone()),
        ("OCF_RESKEY_CRM_meta_on_node_uuid", common.node.clone()),
        ("OCF_CHECK_LEVEL", "0".into()),
        ("HA_RSCTMP", RSCTMP_DIR.into()),
        ("HA_debug", "0".into()),
        ("HA_LOGFACILITY", "none".into()),
        ("HA_SBIN_DIR", tools.display().to_string()),
        (tools::SOCKET, socket_in(&common.run_dir).display().to_string()),
        ("PATH", format!("{}:{PATH}", tools.display())),
        // Some agents pass `$SHELL` commands that /bin/sh cannot run.
        ("SHELL", "/bin/bash".into()),
        ("LC_ALL", "C".into()),
        ("HOME", "/root".into()),
        ("USER", "root".into()),
    ];
    // PAF starts PostgreSQL with its own environment, and libpq would look for its files in root's home.
    list.retain(|(name, _)| *name != "HOME" || spec.agent != "pgsqlms");
    if promotable {
        // These are Pacemaker's clone variables, under both their old and new names.
        let instances = if spec.replicas { common.nodes.len() } else { 1 };
        list.push(("OCF_RESKEY_CRM_meta_clone_max", instances.to_string()));
        for (name, value) in [
            ("OCF_RESKEY_CRM_meta_clone", "0"),
            ("OCF_RESKEY_CRM_meta_clone_node_max", "1"),
            ("OCF_RESKEY_CRM_meta_promoted_max", "1"),
            ("OCF_RESKEY_CRM_meta_promoted_node_max", "1"),
            ("OCF_RESKEY_CRM_meta_master_max", "1"),
            ("OCF_RESKEY_CRM_meta_master_node_max", "1"),
            ("OCF_RESKEY_CRM_meta_promotable", "true"),
            ("OCF_RESKEY_CRM_meta_globally_unique", "false"),
            ("OCF_RESKEY_CRM_meta_notify", if call.notify { "true" } else { "false" }),
        ] {
            list.push((name, value.into()));
        }
        if call.action == "monitor" && !call.interval.is_zero() {
            let role = if call.passive { "Unpromoted" } else { "Promoted" };
            list.push(("OCF_RESKEY_CRM_meta_role", role.into()));
        }
    }
    let own = list.into_iter().map(|(name, value)| (name.to_owned(), value));
    let parameters = spec.parameters.iter().map(|(name, value)| (format!("OCF_RESKEY_{name}"), value.clone()));
    parameters.chain(own).collect()
}
