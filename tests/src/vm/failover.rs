//! Tests that two guests and an arbiter keep a VIP available while the owner loses power, is
//! paused, is cut off, or is switched over.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use super::{
    cluster::{self, Cluster},
    image::Image,
    kernel::Kernel,
};
use crate::{
    baton::Baton,
    scene::Scene,
    topology::Spec,
    trial::{self, Fault, TrialOptions},
};

/// The probe interval. A response can take several milliseconds under emulation.
const PROBE_NS: u64 = 20_000_000;
const STEADY_TIMEOUT: Duration = Duration::from_secs(300);

/// The faults that [`run`] supports.
pub const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Stop, Fault::CutOff, Fault::Move];

/// Injects the faults in order. After each, another node must serve, and two nodes must never serve
/// concurrently.
pub fn run(kernel: &Kernel, guest: &Path, faults: &[Fault]) -> Result<()> {
    let cluster = Cluster::new(Baton::new(cluster::profile()), Image::new(kernel, guest)?)?;
    let mut scene = Scene::builder(Spec { guests: true, ..Spec::standard("guests") })?
        .probe_every(PROBE_NS)
        .start(Box::new(cluster))?;
    for fault in faults {
        let watch = TrialOptions { steady_timeout: STEADY_TIMEOUT, ..TrialOptions::default() };
        let outcome = trial::run(&mut scene, *fault, watch);
        let outcome = outcome.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
        let after = outcome.after.with_context(|| format!("no node served after `{}`: {outcome:?}", fault.name()))?;
        ensure!(after != outcome.before, "the owner did not change: {outcome:?}");
        let gap = outcome.gap_ns / 1_000_000;
        println!("  {}: served by another node, the client's gap was {gap} ms under emulation", describe(*fault));
    }
    scene.check_safety()?;
    Ok(())
}

/// Describes the effect of a fault on a guest.
fn describe(fault: Fault) -> &'static str {
    match fault {
        Fault::Kill => "the owner's power is cut",
        Fault::Stop => "the owner's machine is paused and resumed",
        Fault::CutOff => "the owner is cut off from all networks",
        Fault::Move => "the group is moved",
        _ => fault.name(),
    }
}
