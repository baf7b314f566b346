//! A cluster in which nothing happens: its cores sleep while the heartbeats go on.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
};
use serde_json::{Value, json};

use super::{LIMIT, MILLISECOND, hasty, scene};

/// Longer than a hold: all that a core saw before is out of date then.
const UNDISTURBED: Duration = Duration::from_millis(170);
/// After a longer stall a node may rightly be unheard.
const CALM: u64 = 50 * MILLISECOND;

#[test]
fn an_order_that_wakes_an_agent_is_judged_by_the_newest_heartbeats() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("idle", hasty())?;
    for _ in 0..10 {
        let owner = scene.steady(LIMIT)?;
        let (here, to) = (&scene.lab.nodes[owner], &scene.lab.nodes[1 - owner]);
        let from = clock::now();
        thread::sleep(UNDISTURBED);
        // Not by the command line, which asks for the status first.
        let order = json!({"request": "move", "group": GROUP, "node": to.name, "dry_run": true});
        let answer: Value = Baton::ask(&scene.lab, here, &order)?;
        ensure!(answer["response"] != "error" || scene.stall.worst(from, clock::now()) > CALM, "{answer}");
    }
    Ok(())
}
