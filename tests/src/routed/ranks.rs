//! The rank of the owner's route, and the warning that no better one is left.

use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::{
    baton::{Baton, GROUP},
    topology::{Lab, Machine},
    wait,
};

/// How long a member may take to apply the last change of owner.
const WARNING_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether a node exports its IPv4 route with the best rank, which no next owner can beat.
pub fn has_last_rank(node: &Machine) -> Result<bool> {
    let routes = node.ns.command("ip").args(["-4", "route", "show", "table", "all"]).output()?;
    Ok(String::from_utf8(routes.stdout)?.contains("via 169.254.212.0 "))
}

/// Returns whether a member reports that the lab's group has no spare rank, and is not healthy.
pub fn warns(lab: &Lab, member: &Machine) -> Result<bool> {
    let status = Baton::status(lab, member)?.unwrap_or_default();
    let mut problems = status["health"]["problems"].as_array().into_iter().flatten();
    let is_reported = problems.any(|problem| problem["kind"] == "no_spare_rank" && problem["subject"]["name"] == GROUP);
    Ok(is_reported && status["health"]["verdict"] != "ok")
}

/// Returns whether the owner's route has the last rank.
///
/// # Errors
/// It has, and one of `members` does not warn about that.
pub fn check_warning(lab: &Lab, owner: &Machine, members: &[Machine]) -> Result<bool> {
    let verdict = wait::until_some(WARNING_TIMEOUT, "a warning on every member", || {
        if !has_last_rank(owner)? {
            return Ok(Some(false));
        }
        for member in members {
            if !warns(lab, member)? {
                return Ok(None);
            }
        }
        Ok(Some(true))
    });
    verdict.context("the group has no spare rank")
}
