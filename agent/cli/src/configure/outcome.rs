//! Checks that the groups which a change affects are served once it is installed.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::session::{RESTART_TIMEOUT, Session, retry};
use crate::{client::RECONNECT_INTERVAL, exit::CliError, status};
use baton_api::health::{GroupHealth, GroupState, Health};

/// How long the groups must be served, so that a resource that fails as it starts is noticed.
const STEADY_TIME: Duration = Duration::from_secs(1);
/// How long a group may take to find a node that can run it.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait while resources are still starting.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// Waits until the groups are served. Returns a description of each one that is not.
pub(super) fn outages(session: &Session, groups: &[String]) -> Result<Vec<String>, CliError> {
    let (start, mut served_since) = (Instant::now(), None);
    while !groups.is_empty() {
        let report = retry(RESTART_TIMEOUT, || Ok(status::fetch(&mut session.client.reconnect()?)?))?;
        let health = Health::evaluate(&report);
        let down: Vec<&GroupHealth> = health.outages().filter(|group| groups.contains(&group.name)).collect();
        if down.is_empty() {
            if served_since.get_or_insert_with(Instant::now).elapsed() >= STEADY_TIME {
                break;
            }
        } else {
            served_since = None;
            let is_starting = down.iter().all(|group| group.state == GroupState::Starting);
            if start.elapsed() >= if is_starting { START_TIMEOUT } else { RECOVERY_TIMEOUT } {
                return Ok(down.iter().map(|group| describe(&health, group)).collect());
            }
        }
        thread::sleep(RECONNECT_INTERVAL);
    }
    Ok(Vec::new())
}

fn describe(health: &Health, group: &GroupHealth) -> String {
    let cause = health.problems_of(&group.name).next().map(|problem| problem.cause.clone());
    cause.unwrap_or_else(|| format!("{} is {}", group.name, group.state.as_str()))
}
