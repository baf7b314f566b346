//! Tests a client whose neighbor cache misses a move. During the drain, the old owner forwards all
//! of its new connections, and none is lost.

use std::{thread, time::Duration};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_lab::{
    load::{
        at_vips,
        http::{self, Load},
        server,
    },
    lock::Exclusive,
    scene::Scene,
    topology::Lab,
};
use baton_netlink::link::Mac;

use super::{TIMEOUT, divert_to, wait_until_drained, without_haproxy};

/// Pins the client's neighbor entries for the VIPs to a node, or deletes them if `node` is `None`.
pub(super) fn pin_neighbor_entries(scene: &Scene, node: Option<usize>) -> Result<()> {
    let client = scene.client()?;
    for vip in Lab::vips() {
        match node {
            Some(node) => {
                let mac = Mac(scene.lab.nodes[node].client_mac);
                client.ip(&format!("neigh replace {vip} lladdr {mac} dev front0 nud permanent"))?;
            }
            None => client.ip(&format!("neigh del {vip} dev front0"))?,
        }
    }
    Ok(())
}

#[test]
fn client_with_a_stale_neighbor_entry_loses_no_new_connections() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("stale", 60)?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    for target in at_vips(server::PORT) {
        let spec = http::Spec { persistent: 50, new_per_second: 500, ..http::Spec::standard(target) };
        pin_neighbor_entries(&scene, Some(owner))?;
        let before = scene.counters()?;
        let from = clock::now();
        let load = Load::start(&scene.client()?, spec.clone())?;
        load.ready(&spec, TIMEOUT)?;
        let output = divert_to(&scene, 1 - owner)?;
        thread::sleep(Duration::from_secs(2));
        let seen = load.finish(from)?;
        eprintln!("{target}: {}; {seen}", output.trim_end().replace('\n', "; "));
        scene.ensure_no_loss(&seen, &before).with_context(|| format!("{target}: {output}"))?;
        pin_neighbor_entries(&scene, None)?;
        wait_until_drained(&scene)?;
        owner = 1 - owner;
    }
    Ok(())
}
