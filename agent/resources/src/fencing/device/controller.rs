//! Controls one fence device, with timeouts and retries.

use std::time::Duration;

use super::{metadata, profile::Profile};
use tokio::{
    sync::{Mutex, Notify, OnceCell},
    time::{Instant, sleep, timeout},
};

use super::agent::{self, AgentError, Outlet, Power};
use baton_config::FenceDevice;
use baton_host::{lock, tasks::spawn_blocking};
use baton_types::ids::VoterId;

/// The interval between status queries while waiting for an outlet to change state.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the status may contradict a successful power-off before the power-off is repeated.
const REPEAT_OFF_AFTER: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A fence device. Operations are serialized, because many devices accept only one session at a
/// time.
#[derive(Debug)]
pub(super) struct Device {
    spec: FenceDevice,
    session: Mutex<()>,
    /// Notified when a power operation starts, which interrupts status queries.
    preempt: Notify,
    /// The profile and the configuration adjusted to it, once the metadata has been read.
    adjusted: OnceCell<Adjusted>,
    /// A running node that the device has reported as off. The device is not trusted while this is
    /// set.
    false_off_report: std::sync::Mutex<Option<String>>,
}

#[derive(Clone, Debug)]
struct Adjusted {
    fabric: bool,
    spec: FenceDevice,
}

impl Adjusted {
    fn new(spec: &FenceDevice, profile: &Profile) -> Self {
        let mut spec = spec.clone();
        spec.parameters.retain(|name, _| !profile.omitted.contains(name));
        spec.timeout_ns = u64::try_from(profile.timeout.as_nanos()).unwrap_or(spec.timeout_ns);
        Self { fabric: profile.fabric, spec }
    }
}

/// Explains why a two-node cluster cannot use a fabric agent.
pub(super) fn fabric_agent_error(device: &FenceDevice) -> AgentError {
    AgentError::new(
        format!("{} cuts off network or disk access, not power", device.agent.display()),
        "a two-node cluster needs a power fence agent (IPMI, Redfish, a PDU or the hypervisor), or use an arbiter",
    )
}

fn no_response(device: &FenceDevice) -> AgentError {
    AgentError::new(
        format!("no response within {:?}", device.timeout()),
        "check that the device is reachable from this node, or increase its `timeout`",
    )
}

fn not_switched(outlet: Outlet<'_>, wanted: Power) -> AgentError {
    let plug = outlet.plug.map(|plug| format!(" of plug {plug}")).unwrap_or_default();
    let (requested, actual) = if wanted == Power::Off { ("off", "on") } else { ("on", "off") };
    AgentError::new(
        format!("the device reported a successful power-{requested}, but the status{plug} is still {actual}"),
        "check the machine; the device may control a different machine, or may keep this one on",
    )
}

async fn request(spec: &FenceDevice, outlets: &[Outlet<'_>], wanted: Power) -> Result<(), AgentError> {
    for outlet in outlets {
        agent::set_power(spec, *outlet, wanted).await?;
    }
    Ok(())
}

/// Returns the first outlet whose status is not `wanted`.
async fn first_differing<'a>(
    spec: &FenceDevice,
    outlets: &[Outlet<'a>],
    wanted: Power,
) -> Result<Option<Outlet<'a>>, AgentError> {
    for outlet in outlets {
        if agent::status(spec, *outlet).await? != wanted {
            return Ok(Some(*outlet));
        }
    }
    Ok(None)
}

impl Device {
    pub fn new(spec: FenceDevice) -> Self {
        Self {
            spec,
            session: Mutex::new(()),
            preempt: Notify::new(),
            adjusted: OnceCell::new(),
            false_off_report: None.into(),
        }
    }

    /// Reads the agent's metadata once. If that fails, the next call tries again.
    async fn adjusted(&self) -> Adjusted {
        let read = || async {
            let spec = self.spec.clone();
            let meta = spawn_blocking(move || metadata::read(&spec)).await.ok().flatten().ok_or(())?;
            Ok(Adjusted::new(&self.spec, &Profile::new(&self.spec, Some(&meta))))
        };
        let known = self.adjusted.get_or_try_init(read).await.cloned();
        known.unwrap_or_else(|()| Adjusted::new(&self.spec, &Profile::new(&self.spec, None)))
    }

    /// Returns whether the device cuts off a network or a disk instead of the power.
    pub async fn is_fabric(&self) -> bool {
        self.adjusted().await.fabric
    }

    /// Fails if the device's claim that a node is off cannot be relied on.
    pub async fn check_trusted(&self, needs_power: bool) -> Result<(), AgentError> {
        if needs_power && self.is_fabric().await {
            return Err(fabric_agent_error(&self.spec));
        }
        lock(&self.false_off_report).as_ref().map_or(Ok(()), |node| {
            Err(AgentError::new(
                format!("the device reports {node} as off although {node} is running, so it is not trusted"),
                "check its address and plugs, which probably belong to another machine",
            ))
        })
    }

    /// Records the running node that the device reports as off, or that there is none.
    pub fn set_false_off_report(&self, node: Option<String>) {
        *lock(&self.false_off_report) = node;
    }

    /// Returns the running node that the device has reported as off.
    pub fn false_off_report(&self) -> Option<String> {
        lock(&self.false_off_report).clone()
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    pub fn level(&self) -> u32 {
        self.spec.level
    }

    pub fn controls(&self, node: VoterId) -> bool {
        self.spec.nodes.contains_key(&node)
    }

    /// Returns the maximum duration of [`Self::set_power`].
    pub fn max_duration(&self) -> Duration {
        self.adjusted.get().map_or(&self.spec, |known| &known.spec).timeout() * (self.spec.retries + 1)
            + RETRY_DELAY * self.spec.retries
    }

    /// Sets the power state of all outlets of a node, and verifies it. Returns the time at which
    /// the verification began.
    pub async fn set_power(&self, node: VoterId, name: &str, wanted: Power) -> Result<Instant, AgentError> {
        let mut retries_left = self.spec.retries;
        loop {
            match self.attempt(node, name, wanted).await {
                Err(_) if retries_left > 0 => retries_left -= 1,
                done => return done,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&self, node: VoterId, name: &str, wanted: Power) -> Result<Instant, AgentError> {
        // The error to return if the timeout expires at the current step.
        let mut timeout_error = AgentError::new(
            "the device was busy until the timeout expired",
            "see `baton events` for other fencing operations",
        );
        self.preempt.notify_waiters();
        let spec = self.adjusted().await.spec;
        let all = async {
            let _session = self.session.lock().await;
            timeout_error = no_response(&spec);
            let outlets = self.outlets(node, name);
            request(&spec, &outlets, wanted).await?;
            let mut verify_started = Instant::now();
            while let Some(outlet) = first_differing(&spec, &outlets, wanted).await? {
                timeout_error = not_switched(outlet, wanted);
                sleep(STATUS_POLL_INTERVAL).await;
                // An operator or the device may have restored the power between two queries. A
                // device that is merely slow may refuse the repetition, so only its status counts.
                if wanted == Power::Off && verify_started.elapsed() >= REPEAT_OFF_AFTER {
                    request(&spec, &outlets, wanted).await.ok();
                    verify_started = Instant::now();
                }
            }
            Ok(verify_started)
        };
        let done = timeout(spec.timeout(), all).await;
        done.unwrap_or(Err(timeout_error))
    }

    /// Returns the nodes that the device controls.
    pub fn nodes(&self) -> impl Iterator<Item = VoterId> {
        self.spec.nodes.keys().copied()
    }

    /// Returns `On` if any outlet of the node has power. Fails if a power operation interrupts the
    /// query.
    pub async fn status(&self, node: VoterId, name: &str) -> Result<Power, AgentError> {
        // Register before waiting for the session lock, so that no notification is missed.
        let urgent = self.preempt.notified();
        let spec = self.adjusted().await.spec;
        let all = async {
            let _session = self.session.lock().await;
            let mut found = Power::Off;
            for outlet in self.outlets(node, name) {
                if agent::status(&spec, outlet).await? == Power::On {
                    found = Power::On;
                }
            }
            Ok(found)
        };
        tokio::select! {
            done = timeout(spec.timeout(), all) => done.unwrap_or_else(|_| Err(no_response(&spec))),
            () = urgent => Err(AgentError::new("the status query was interrupted by a power operation", "try again")),
        }
    }

    fn outlets<'a>(&'a self, node: VoterId, name: &'a str) -> Vec<Outlet<'a>> {
        match self.spec.nodes.get(&node).map(Vec::as_slice) {
            None | Some([]) => vec![Outlet { node: name, plug: None }],
            Some(plugs) => plugs.iter().map(|plug| Outlet { node: name, plug: Some(plug) }).collect(),
        }
    }
}
