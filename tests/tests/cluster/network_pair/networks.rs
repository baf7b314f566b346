//! A network pair on networks that differ from one plain switch.

use std::{fs, thread};

use anyhow::{Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, safety::Claimants, stall::repeat_if_stalled, trial::Fault, wait};

use super::{agents, lab, with_pair};
use crate::{
    QUIET_PERIOD, TIMEOUT, fail_over,
    membership::assert_hitless,
    pair::{pair_status, wait_until_alone, wait_until_paired},
};

#[test]
fn behind_a_distributed_gateway_the_node_with_the_clients_wins() -> Result<()> {
    with_pair(|scene, first| {
        scene.claimants = Claimants::Any;
        scene.lab.network_faults().distribute_gateway(scene.lab.gateway()?);
        for owner in [first, 1 - first] {
            let standby = scene.lab.nodes[1 - owner].clone();
            assert_hitless(scene, "a split", |scene| {
                Fault::CutOff.apply(scene, 1 - owner)?;
                (0..2).try_for_each(|node| wait_until_alone(scene, node))?;
                thread::sleep(QUIET_PERIOD);
                scene.lab.network_faults().heal()?;
                wait_until_paired(scene)
            })?;
            ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the node without clients has won");
            wait::until(TIMEOUT, "the old log to be removed", || {
                let mut files = fs::read_dir(Baton::data_dir(&scene.lab, &standby))?.flatten();
                Ok(files.all(|file| !file.file_name().to_string_lossy().contains("overruled")))
            })?;
            fail_over(scene, Fault::Move)?;
        }
        Ok(())
    })
}

#[test]
fn beacons_arrive_on_a_network_that_does_not_flood_them() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let builder = lab()?;
        builder.lab.network_faults().stop_flooding()?;
        let mut scene = builder.start(Box::new(agents()?))?;
        scene.wait_until_steady(TIMEOUT)?;
        for node in 0..2 {
            wait::until(TIMEOUT, "a beacon", || Ok(pair_status(&scene, node)?["beacons_arrive"] == true))?;
        }
        fail_over(&mut scene, Fault::CutOff).map(drop)
    })
}
