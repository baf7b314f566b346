//! Runs the tie-breaker in the restart helper, so that a node without its partner keeps its lease during a reload.

use std::{collections::BTreeSet, sync::mpsc, time::Duration};

use anyhow::Context as _;

use super::{NetworkDriver, Plan};
use crate::node::peer_view;
use baton_cluster::{pair::Caretaker, time::HardwareInstant};
use baton_host::clock;
use baton_restart_helper::TieBreaker;

/// `plan` is a [`Plan`] in JSON.
pub fn start_caretaker(plan: &str) -> anyhow::Result<TieBreaker> {
    // The parser's message could quote a key.
    let plan: Plan = serde_json::from_str(plan).ok().context("cannot parse the tie-breaker's settings")?;
    let (me, (sender, events)) = (plan.me, mpsc::channel());
    let mut driver = NetworkDriver::start(plan, move |event| sender.send(event).unwrap_or(()))?;
    let mut caretaker = None;
    Ok(Box::new(move |tables, inherited| {
        let lease = Duration::from_nanos(tables.control().lease_ns.load());
        let caretaker = caretaker.get_or_insert_with(|| Caretaker::new(me, lease, inherited, driver.records()));
        events.try_iter().for_each(|event| caretaker.on_event(event));
        let peer = peer_view(tables, inherited.partner, me);
        let boot_time = clock::now();
        let (limit, commands) = caretaker.step(HardwareInstant::from_nanos(clock::raw()), boot_time, &peer);
        commands.into_iter().for_each(|command| driver.execute(command, BTreeSet::new));
        limit
    }))
}
