//! Tests an idle cluster, in which the core threads sleep while heartbeats continue.

use std::{thread, time::Duration};

use anyhow::{Result, anyhow};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    stall::repeat_if_stalled,
};
use serde_json::{Value, json};

use super::{TIMEOUT, scene, short_lease_agents};

/// This is longer than a hold, so the heartbeats that the core last saw are outdated afterward.
const IDLE_TIME: Duration = Duration::from_millis(170);

#[test]
fn request_to_an_idle_agent_is_validated_with_the_latest_heartbeats() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("idle", short_lease_agents())?;
        for _ in 0..10 {
            let owner = scene.wait_until_steady(TIMEOUT)?;
            let (here, to) = (&scene.lab.nodes[owner], &scene.lab.nodes[1 - owner]);
            let from = clock::now();
            thread::sleep(IDLE_TIME);
            // Use the control socket directly, because the CLI would wake the core with a status query
            // first.
            let request = json!({"request": "move", "group": GROUP, "node": to.name, "dry_run": true});
            let response: Value = Baton::request(&scene.lab, here, &request)?;
            let accepted = if response["response"] == "error" { Err(anyhow!("{response}")) } else { Ok(()) };
            scene.stall.explain((from, clock::now()), scene.harmless_stall_ns(), accepted)?;
        }
        Ok(())
    })
}
