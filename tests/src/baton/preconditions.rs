//! Waits until the status shows that a command is possible, so that a test issues it only once.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{Baton, GROUP};
use crate::{
    topology::{Lab, Machine},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(60);

impl Baton {
    /// Waits until the status on `machine` satisfies a condition. An error includes the last status.
    pub fn wait_for_status(lab: &Lab, machine: &Machine, what: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let mut last = Value::Null;
        let reached = wait::until(TIMEOUT, what, || {
            let Some(status) = Self::status(lab, machine)? else { return Ok(false) };
            last = status;
            Ok(condition(&last))
        });
        reached.with_context(|| format!("the last status of {}: {last}", machine.name))
    }

    /// Waits until `machine` lists `target` as the owner or a standby of the group.
    pub fn wait_until_eligible(lab: &Lab, machine: &Machine, group: &str, target: &str) -> Result<()> {
        Self::wait_for_status(lab, machine, &format!("{target} to be eligible for {group}"), |status| {
            let group = named(&status["groups"], group);
            let is_standby = group["candidates"].as_array().is_some_and(|all| all.iter().any(|node| node == target));
            group["owner"].is_string() && group["moving_to"].is_null() && (is_standby || group["owner"] == target)
        })
    }

    /// Waits until `target` is eligible, and then runs `baton move` on `machine`.
    pub fn move_group(lab: &Lab, machine: &Machine, group: &str, target: &str, options: &[&str]) -> Result<String> {
        Self::wait_until_eligible(lab, machine, group, target)?;
        Self::command(lab, machine, &[&["move"], options, &[group, target]].concat())
    }

    /// Waits until `machine` lists the same keys for all members, which the next step of a manual
    /// rotation requires.
    pub fn wait_for_same_keys(lab: &Lab, machine: &Machine) -> Result<()> {
        Self::wait_for_status(lab, machine, "all members to report the same keys", |status| {
            let own = &named(&status["voters"], &machine.name)["keys"];
            status["voters"].as_array().is_some_and(|members| members.iter().all(|member| member["keys"] == *own))
        })
    }

    /// Waits until the lab's group needs a fence of `node`, and then runs `baton fence confirm` on
    /// `machine`.
    pub fn confirm_fence(lab: &Lab, machine: &Machine, node: &str) -> Result<()> {
        Self::wait_for_status(lab, machine, &format!("{GROUP} to wait for a fence of {node}"), |status| {
            named(&status["groups"], GROUP)["fence"]["node"] == node
                && named(&status["voters"], node)["life"] != "alive"
        })?;
        Self::command(lab, machine, &["fence", "confirm", node, "--group", GROUP]).map(drop)
    }
}

/// Returns the element of a status array that has this name, or null.
fn named<'a>(array: &'a Value, name: &str) -> &'a Value {
    array.as_array().into_iter().flatten().find(|element| element["name"] == name).unwrap_or(&Value::Null)
}
