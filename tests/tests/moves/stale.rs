//! A client whose neighbour cache does not learn of a move: until the drain is over, all its new connections come by way of the old
//! owner, and none of them is lost.

use std::{thread, time::Duration};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_lab::{
    load::{
        http::{self, Load},
        server,
        stage::{Stage, at_vips},
    },
    lock::Exclusive,
    topology::Lab,
};
use baton_netlink::link::Mac;

use super::{LIMIT, divert_to, drained, without_haproxy};

/// What the client knows of the VIPs: a node's address for good, or nothing, so that it asks.
pub(super) fn believe(stage: &Stage, node: Option<usize>) -> Result<()> {
    let client = stage.client()?;
    for vip in Lab::vips() {
        match node {
            Some(node) => {
                let mac = Mac(stage.lab.nodes[node].front_mac);
                client.ip(&format!("neigh replace {vip} lladdr {mac} dev front0 nud permanent"))?;
            }
            None => client.ip(&format!("neigh del {vip} dev front0"))?,
        }
    }
    Ok(())
}

#[test]
fn new_connections_of_a_client_that_never_learns_are_all_served() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut stage = without_haproxy("stale", 60)?;
    let mut owner = stage.steady(LIMIT)?;
    for target in at_vips(server::PORT) {
        let spec = http::Spec { kept: 50, fresh_per_second: 500, ..http::Spec::usual(target) };
        believe(&stage, Some(owner))?;
        let before = stage.counted()?;
        let from = clock::now();
        let load = Load::start(&stage.client()?, spec.clone())?;
        load.ready(&spec, LIMIT)?;
        let said = divert_to(&stage, 1 - owner)?;
        thread::sleep(Duration::from_secs(2));
        let seen = load.finish(from)?;
        eprintln!("{target}: {}; {seen}", said.trim_end().replace('\n', "; "));
        stage.nothing_lost(&seen, &before).with_context(|| format!("{target}: {said}"))?;
        believe(&stage, None)?;
        drained(&stage)?;
        owner = 1 - owner;
    }
    Ok(())
}
