//! Tests the fence devices before they are needed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;
use tracing::{info, warn};

use crate::node::NodeHandle;
use baton_api::status::FenceDeviceStatus;
use baton_config::Config;
use baton_host::{clock, lock, workers};
use baton_node::Input;
use baton_resources::fencing::device::{Power, PowerControl};

/// The interval between tests after a success, and after a failure.
const TEST_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// The number of consecutive failures before a device is reported. A controller may be busy, or
/// accept only one session at a time.
const FAILURES: u32 = 2;
/// The offset between the nodes' first tests, because they may share a device.
const STAGGER: Duration = Duration::from_secs(2);

/// The result of the last test of each device.
#[derive(Debug)]
pub struct DeviceTests(Mutex<BTreeMap<String, DeviceTest>>);

#[derive(Clone, Debug)]
struct DeviceTest {
    status: FenceDeviceStatus,
    failures: u32,
}

impl DeviceTests {
    pub fn new(config: &Config) -> Self {
        let test = |device: &baton_config::FenceDevice| {
            let status = FenceDeviceStatus::untested(device, &config.shared);
            (device.name.clone(), DeviceTest { status, failures: 0 })
        };
        Self(Mutex::new(config.shared.fence_devices.iter().map(test).collect()))
    }

    /// Returns the status of the devices, sorted by name.
    pub fn report(&self) -> Vec<FenceDeviceStatus> {
        let tests = lock(&self.0);
        tests.values().map(|test| test.status.clone()).collect()
    }

    /// Records the result of a test, and returns whether it passed. A failure that is not `certain`
    /// is reported only if it repeats.
    fn record(&self, device: &str, outcome: Result<(), String>, certain: bool) -> bool {
        let mut tests = lock(&self.0);
        let Some(test) = tests.get_mut(device) else { return true };
        test.status.tried_at = Some(clock::unix_time());
        test.failures = if outcome.is_ok() { 0 } else { test.failures.saturating_add(1) };
        match outcome {
            Ok(()) => {
                if test.status.error.take().is_some() {
                    info!(%device, "fence device recovered");
                }
            }
            Err(why) if certain || test.failures >= FAILURES => {
                if test.status.error.is_none() {
                    warn!(%device, error = %why, "fence device check failed");
                }
                test.status.error = Some(why);
            }
            Err(_once) => {}
        }
        test.failures == 0
    }
}

/// Tests the devices periodically until the agent exits.
pub async fn run(config: Arc<Config>, power: PowerControl, tests: Arc<DeviceTests>, node: NodeHandle) {
    let me = config.this.id;
    // Arbiters do not fence, and a node never fences itself.
    let fences = config.me().is_some_and(|me| !me.interfaces.is_empty());
    for device in config.shared.fence_devices.iter().filter(|d| fences && d.nodes.keys().any(|node| *node != me)) {
        let tester = Tester { config: Arc::clone(&config), power: power.clone(), tests: Arc::clone(&tests) };
        let (name, node) = (device.name.clone(), node.clone());
        workers::spawn(async move {
            tester.power.devices.prepare().await;
            sleep(STAGGER * u32::from(me.0.saturating_sub(1))).await;
            loop {
                tester.test(&name, &node).await;
            }
        });
    }
    std::future::pending().await
}

struct Tester {
    config: Arc<Config>,
    power: PowerControl,
    tests: Arc<DeviceTests>,
}

impl Tester {
    /// Tests a device, publishes the result, and waits until the next test is due.
    async fn test(&self, name: &str, node: &NodeHandle) {
        let devices = &self.power.devices;
        let outcome = workers::step(workers::OPERATION_LIMIT, devices.test(name)).await;
        // A false "off" can be detected only while the node is known to be running.
        let reported_off = outcome.iter().flatten().filter(|(_, power)| *power == Power::Off);
        let off: Vec<_> = reported_off.filter_map(|(node, _)| Some(self.config.shared.voter_named(node)?.id)).collect();
        let outcome = outcome.map(drop).map_err(|failure| failure.to_string());
        let passed = self.tests.record(name, outcome, !devices.is_trusted(name).await);

        let report = self.tests.report();
        let problems = report.iter().filter_map(|device| device.problem(&self.config.this.name)).collect();
        node.send(Input::Conditions("fence devices".to_owned(), problems));
        let usable = |name: &str| report.iter().any(|device| device.name == name && device.error.is_none());
        let nodes = self.config.shared.voters.keys().filter(|node| devices.has_device_for(**node));
        let unusable = nodes.filter(|node| !devices.can_fence(**node, usable)).fold(0, |mask, node| mask | node.bit());
        if self.power.unusable.swap(unusable, Relaxed) != unusable {
            node.wake();
        }

        let due = tokio::time::Instant::now() + if passed { TEST_INTERVAL } else { RETRY_INTERVAL };
        while let Some(left) = due.checked_duration_since(tokio::time::Instant::now()) {
            sleep(if off.is_empty() { left } else { left.min(STAGGER) }).await;
            if off.iter().any(|node| !(self.power.is_unreachable)(*node)) && !devices.is_fabric(name).await {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_failure_in_a_row_is_reported_until_the_device_recovers() {
        let status = FenceDeviceStatus { name: "ipmi".into(), ..FenceDeviceStatus::default() };
        let tests = DeviceTests(Mutex::new([("ipmi".to_owned(), DeviceTest { status, failures: 0 })].into()));
        let error = || tests.report()[0].error.clone();
        assert!(!tests.record("ipmi", Err("no answer".into()), false));
        assert_eq!(error(), None, "a single failure is tolerated");
        assert!(!tests.record("ipmi", Err("no answer".into()), false));
        assert_eq!(error().as_deref(), Some("no answer"));
        assert!(tests.record("ipmi", Ok(()), false));
        assert_eq!(error(), None);
        assert!(tests.report()[0].tried_at.is_some());
    }
}
