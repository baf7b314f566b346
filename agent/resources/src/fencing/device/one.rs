//! One fence device: it does one thing at a time, within its time limit, and is tried again where it fails.

use std::{sync::PoisonError, time::Duration};

use super::{metadata, profile::Profile};
use tokio::{
    sync::{Mutex, Notify, OnceCell},
    time::{Instant, sleep, timeout},
};

use super::agent::{self, Cause, Outlet, Power};
use baton_cluster::ids::VoterId;
use baton_config::FenceDevice;

/// Between two questions whether an outlet is off at last.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Before a device that failed is tried again.
const PAUSE: Duration = Duration::from_millis(500);

/// A device, and whose turn it is: many take one session at a time.
#[derive(Debug)]
pub(super) struct Device {
    spec: FenceDevice,
    turn: Mutex<()>,
    /// Told when somebody has to switch: whoever only looks gives way.
    urgent: Notify,
    /// The profile and the configuration adjusted to it, once the metadata has been read.
    adjusted: OnceCell<Adjusted>,
    /// A running node that the device has reported as off. The device is not trusted while this is set.
    lied_about: std::sync::Mutex<Option<String>>,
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
pub(super) fn not_power(device: &FenceDevice) -> Cause {
    Cause::new(
        format!("{} cuts off network or disk access, not power", device.agent.display()),
        "a two-node cluster needs a power fence agent (IPMI, Redfish, a PDU or the hypervisor), or use an arbiter",
    )
}

impl Device {
    pub fn new(spec: FenceDevice) -> Self {
        Self { spec, turn: Mutex::new(()), urgent: Notify::new(), adjusted: OnceCell::new(), lied_about: None.into() }
    }

    /// Reads the agent's metadata once. If that fails, the next call tries again.
    async fn adjusted(&self) -> Adjusted {
        let read = || async {
            let spec = self.spec.clone();
            let meta = tokio::task::spawn_blocking(move || metadata::read(&spec)).await.ok().flatten().ok_or(())?;
            Ok(Adjusted::new(&self.spec, &Profile::new(&self.spec, Some(&meta))))
        };
        let known = self.adjusted.get_or_try_init(read).await.cloned();
        known.unwrap_or_else(|()| Adjusted::new(&self.spec, &Profile::new(&self.spec, None)))
    }

    /// Whether the device cuts off a network or a disk instead of the power.
    pub async fn is_fabric(&self) -> bool {
        self.adjusted().await.fabric
    }

    /// Fails if the device's claim that a node is off cannot be relied on.
    pub async fn check_trusted(&self, needs_power: bool) -> Result<(), Cause> {
        if needs_power && self.is_fabric().await {
            return Err(not_power(&self.spec));
        }
        self.lied_about.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map_or(Ok(()), |node| {
            Err(Cause::new(
                format!("the device reports {node} as off although {node} is running, so it is not trusted"),
                "check its address and plugs, which probably belong to another machine",
            ))
        })
    }

    /// Records the running node that the device reports as off, or that there is none.
    pub fn set_lied_about(&self, node: Option<String>) {
        *self.lied_about.lock().unwrap_or_else(PoisonError::into_inner) = node;
    }

    /// The running node that the device has reported as off.
    pub fn lied_about(&self) -> Option<String> {
        self.lied_about.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    pub fn level(&self) -> u32 {
        self.spec.level
    }

    pub fn switches(&self, node: VoterId) -> bool {
        self.spec.nodes.contains_key(&node)
    }

    /// How long [`Self::switch`] takes at most.
    pub fn longest(&self) -> Duration {
        self.adjusted.get().map_or(&self.spec, |known| &known.spec).timeout() * (self.spec.retries + 1)
            + PAUSE * self.spec.retries
    }

    /// Switches all outlets of a node, and sees that they are as wanted. Returns when it began to look.
    pub async fn switch(&self, node: VoterId, name: &str, wanted: Power) -> Result<Instant, Cause> {
        let mut left = self.spec.retries;
        loop {
            match self.attempt(node, name, wanted).await {
                Err(_) if left > 0 => left -= 1,
                done => return done,
            }
            sleep(PAUSE).await;
        }
    }

    async fn attempt(&self, node: VoterId, name: &str, wanted: Power) -> Result<Instant, Cause> {
        // What is known when the time is over.
        let mut so_far = Cause::new(
            "the device was busy until the timeout expired",
            "see `baton events` for other fencing operations",
        );
        self.urgent.notify_waiters();
        let spec = self.adjusted().await.spec;
        let all = async {
            let _turn = self.turn.lock().await;
            let silent = format!("no response within {:?}", spec.timeout());
            so_far = Cause::new(silent, "check that the device is reachable from this node, or increase its `timeout`");
            for outlet in self.outlets(node, name) {
                agent::order(&spec, outlet, wanted, spec.timeout()).await?;
            }
            let looked = Instant::now();
            for outlet in self.outlets(node, name) {
                while agent::status(&spec, outlet, spec.timeout()).await? != wanted {
                    let plug = outlet.plug.map(|plug| format!(" of plug {plug}")).unwrap_or_default();
                    let (said, is) = if wanted == Power::Off { ("off", "on") } else { ("on", "off") };
                    so_far = Cause::new(
                        format!("the device reported a successful power-{said}, but the status{plug} is still {is}"),
                        "check the machine; the device may control a different machine, or may keep this one on",
                    );
                    sleep(ASK_AGAIN).await;
                }
            }
            Ok(looked)
        };
        let done = timeout(spec.timeout(), all).await;
        done.unwrap_or(Err(so_far))
    }

    /// Whom it switches.
    pub fn nodes(&self) -> impl Iterator<Item = VoterId> {
        self.spec.nodes.keys().copied()
    }

    /// Whether any outlet of a node has power. It fails when the device is needed meanwhile.
    pub async fn status(&self, node: VoterId, name: &str) -> Result<Power, Cause> {
        // Taken before the turn: no call between the two is missed.
        let urgent = self.urgent.notified();
        let spec = self.adjusted().await.spec;
        let all = async {
            let _turn = self.turn.lock().await;
            let mut found = Power::Off;
            for outlet in self.outlets(node, name) {
                if agent::status(&spec, outlet, spec.timeout()).await? == Power::On {
                    found = Power::On;
                }
            }
            Ok(found)
        };
        let silent = || format!("the status query timed out after {:?}", spec.timeout());
        tokio::select! {
            done = timeout(spec.timeout(), all) => {
                done.unwrap_or_else(|_| Err(Cause::new(silent(), "check that the device is reachable from this node")))
            }
            () = urgent => Err(Cause::new("the status query was interrupted by a power operation", "try again")),
        }
    }

    fn outlets<'a>(&'a self, node: VoterId, name: &'a str) -> Vec<Outlet<'a>> {
        match self.spec.nodes.get(&node).map(Vec::as_slice) {
            None | Some([]) => vec![Outlet { node: name, plug: None }],
            Some(plugs) => plugs.iter().map(|plug| Outlet { node: name, plug: Some(plug) }).collect(),
        }
    }
}
