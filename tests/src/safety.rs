//! The safety invariants, and how a test reports that one is broken.
//!
//! A violation makes the process exit with [`VIOLATION`], whatever the test returns.

use std::{fmt::Display, sync::Once, thread, time::Duration};

use anyhow::{Result, anyhow};
use baton_host::clock;
use baton_types::ids::Nanos;

use crate::{
    evidence, gates,
    overlap::{self, Tenure},
    scene::Scene,
    system::System,
    topology::{Lab, VIP4},
    wire::WireObserver,
};

/// The exit code of a process that has seen two owners, two writers or lost data.
pub const VIOLATION: i32 = 86;
/// The wire observer sends ten requests in this time.
const GATE_CHECK_TIME: Duration = Duration::from_millis(20);

static RECORDED: Once = Once::new();

extern "C" fn exit_with_violation() {
    // SAFETY: _exit(2) takes no pointers, and may be called from an exit handler.
    unsafe { libc::_exit(VIOLATION) }
}

/// Records a violation, and returns it as an error so that the caller can stop.
pub fn violation(what: impl Display) -> anyhow::Error {
    // The removal of a lab detaches its gates, which says nothing about the product.
    crate::lab_dir::halt_if_interrupted();
    eprintln!("SAFETY VIOLATION: {what}");
    RECORDED.call_once(|| {
        // SAFETY: the handler is a plain function that stays loaded until the process exits.
        if unsafe { libc::atexit(exit_with_violation) } != 0 {
            exit_with_violation();
        }
    });
    anyhow!("safety violation: {what}")
}

/// Returns whether this process has recorded a violation.
pub(crate) fn was_violated() -> bool {
    RECORDED.is_completed()
}

/// Like `anyhow::ensure!`, for a condition whose failure is a safety violation.
#[macro_export]
macro_rules! ensure_safe {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::safety::violation(format!($($message)+)));
        }
    };
}

/// Checks that no two holders overlap.
pub fn ensure_one_holder(what: impl Display, tenures: &[Tenure]) -> Result<()> {
    let conflicts = overlap::conflicts(tenures);
    ensure_safe!(conflicts.is_empty(), "two owners {what}: {:?}", &conflicts[..conflicts.len().min(5)]);
    Ok(())
}

/// Which machines a fixture allows to answer for a VIP at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claimants {
    /// Never two.
    #[default]
    One,
    /// The test lets a machine outside the cluster claim a VIP.
    OneAndOutsiders,
    /// The test produces two owners on purpose.
    Any,
}

/// Checks that each VIP has had one owner at a time since `from`, on the wire and by the gates'
/// records.
pub(crate) fn ensure_one_owner(
    system: &mut dyn System,
    lab: &Lab,
    wire: &WireObserver,
    claimants: Claimants,
    from: Nanos,
) -> Result<()> {
    // Only a system with a lease guarantees this. keepalived and Pacemaker are just measured.
    if claimants == Claimants::Any || system.lease().is_none() {
        return Ok(());
    }
    for &vip in wire.vips() {
        let mut tenures = wire.tenures(vip, from, Nanos::MAX);
        tenures.retain(|tenure| claimants == Claimants::One || tenure.holder < lab.nodes.len());
        ensure_one_holder(format_args!("answered for {vip}"), &tenures)?;
    }
    let recorded = system.tenures(lab)?.unwrap_or_default();
    ensure_one_holder("had an open gate", &overlap::within(&recorded, from, Nanos::MAX))
}

/// Checks that the closed gates block a VIP, by adding it to their nodes. This detects a gate that
/// does not work even in a scenario that has no fault.
fn ensure_gates_block(system: &mut dyn System, lab: &Lab, wire: &WireObserver) -> Result<()> {
    if system.tenures(lab)?.is_none() {
        return Ok(());
    }
    let mut closed: Vec<usize> = (0..lab.nodes.len()).filter(|node| gates::must_block(lab, *node)).collect();
    // The test may have removed a node's interface, which leaves nothing to check there.
    closed.retain(|node| lab.nodes[*node].ns.ip(&format!("address replace {VIP4}/32 dev front0")).is_ok());
    let added = clock::now();
    thread::sleep(GATE_CHECK_TIME);
    let answered = wire.tenures(VIP4.into(), added, Nanos::MAX);
    for node in closed {
        let name = &lab.nodes[node].name;
        ensure_safe!(answered.iter().all(|tenure| tenure.holder != node), "{name} answered through its closed gate");
    }
    Ok(())
}

/// The teardown of a scene: stops the system, checks the invariants, and keeps the evidence of a
/// violation.
pub(crate) fn teardown(scene: &mut Scene) {
    // nextest shows this only if the test has failed.
    if std::env::var_os("NEXTEST").is_some() {
        eprintln!("the logs at the end of the test:\n{}", scene.system.logs());
    }
    let was_reported = was_violated();
    // Stopping the system closes the gates and powers guests off, so look for a violation first.
    // The second check reports any other error.
    let was_violated_in_service = was_reported || (scene.check_safety().is_err() && was_violated());
    if was_violated_in_service {
        evidence::keep(scene);
    }
    if let Err(error) = scene.system.stop() {
        eprintln!("baton-lab: {error:#}");
    }
    let mut checked = scene.check_safety();
    if checked.is_ok() && scene.claimants != Claimants::Any {
        checked = ensure_gates_block(scene.system.as_mut(), &scene.lab, &scene.wire);
    }
    if was_violated() && !was_violated_in_service {
        evidence::keep(scene);
    }
    if was_reported {
        // The exit code is already set. A panic would keep a chaos run from printing its failed step.
        return;
    }
    // A check that could not be completed has not passed.
    if let Err(error) = checked
        && !thread::panicking()
    {
        panic!("{error:#}");
    }
}
