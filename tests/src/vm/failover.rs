//! Two guests and an arbiter that keep a VIP alive while machines die, stand still, and are emptied for maintenance.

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
    trial::{self, Fault, Watch},
};

/// Between two questions of the client, ns: an answer may take some milliseconds under emulation.
const PROBE_NS: u64 = 20_000_000;
const STEADY_LIMIT: Duration = Duration::from_secs(300);

/// All that [`run`] can do to an owner.
pub const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Stop, Fault::CutOff, Fault::Move];

/// Runs the faults one after the other. Each must end with another node that serves, and at no instant may two have served.
pub fn run(kernel: &Kernel, guest: &Path, faults: &[Fault]) -> Result<()> {
    let cluster = Cluster::new(Baton::new(cluster::profile(), None), Image::new(kernel, guest)?)?;
    let mut scene = Scene::new(Spec { guests: true, ..Spec::usual("guests") }, Box::new(cluster), PROBE_NS)?;
    for fault in faults {
        let watch = Watch { steady_limit: STEADY_LIMIT, ..Watch::default() };
        let outcome = trial::run(&mut scene, *fault, watch);
        let outcome = outcome.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
        let after = outcome.after.with_context(|| format!("nobody served after `{}`: {outcome:?}", fault.name()))?;
        ensure!(after != outcome.before, "the owner did not change: {outcome:?}");
        let gap = outcome.gap_ns / 1_000_000;
        println!("  {}: served by another node, the client's gap was {gap} ms under emulation", said(*fault));
    }
    scene.check_safety()?;
    Ok(())
}

/// What a fault is to a machine of its own.
fn said(fault: Fault) -> &'static str {
    match fault {
        Fault::Kill => "the owner's power is cut",
        Fault::Stop => "the owner's machine stands still, then goes on",
        Fault::CutOff => "the owner is cut off all networks",
        Fault::Move => "the group is moved",
        _ => fault.name(),
    }
}
