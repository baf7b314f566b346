//! Reports when the expected invocation of a unit stops or is replaced.

use std::{sync::Arc, time::Duration};

use baton_host::lock;
use tokio::time::sleep;
use tracing::{error, warn};

use super::{
    UnitHandle,
    bus::UnitState,
    expectation::{Change, Expectation, Placement},
};
use crate::{HealthEvent, Notifier};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the unit has failed, or is no longer expected to run.
pub(super) async fn run(unit: Arc<UnitHandle>, placement: Placement, notifier: Notifier) {
    let mut has_warned = false;
    loop {
        let watched = unit.bus.watch(&unit.unit, |state| {
            has_warned = false;
            if let Some(event) = observe(&unit, placement, state) {
                notifier.report(unit.common.event(event));
            }
            lock(&unit.expected_invocation).is_none()
        });
        let Err(error) = watched.await else { return };
        if !has_warned {
            warn!(resource = unit.common.name(), %error, "cannot watch the systemd unit; retrying");
        }
        has_warned = true;
        sleep(RETRY_INTERVAL).await;
    }
}

fn observe(unit: &UnitHandle, placement: Placement, state: &UnitState) -> Option<HealthEvent> {
    let mut expected = lock(&unit.expected_invocation);
    let status = match expected.as_ref()?.compare(state, placement) {
        Change::None => return None,
        Change::Restarting => return Some(HealthEvent::Restarting),
        Change::Restarted => {
            *expected = Some(Expectation::of(state));
            return Some(HealthEvent::Restarted);
        }
        Change::Replaced => format!("systemd restarted {}", unit.unit),
        Change::Stopped => format!("{} is {}", unit.unit, state.describe()),
    };
    *expected = None;
    error!(resource = unit.common.name(), status, "systemd unit stopped unexpectedly");
    Some(HealthEvent::Died { status, release: false })
}
