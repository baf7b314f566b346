//! Hardware watchdogs, which keep running when the agent dies and reset a machine that sends no
//! keepalives.

use std::collections::BTreeMap;

use baton_cluster::{ids::Nanos, storage_right::StorageRight};

use super::{Kind, SLOT};
use crate::{
    clock::Instant,
    machine::Machine,
    mutation::Mutation,
    world::{Event, World},
};

const KEEPALIVES_PER_TIMEOUT: u64 = 10;

/// The time of each armed machine's last keepalive, by position.
#[derive(Debug, Default)]
pub struct Watchdogs(BTreeMap<usize, Instant>);

impl Watchdogs {
    pub fn arm(&mut self, position: usize, now: Instant) {
        self.0.entry(position).or_insert(now);
    }
}

/// Returns the watchdog timeout, and how long the other nodes wait for the reset.
pub fn timeouts(hold_ns: Nanos) -> (Nanos, Nanos) {
    let time = 4 * hold_ns;
    (time, 2 * time + time / 4)
}

impl World {
    /// Sends the keepalives, and resets the machines whose watchdog has expired.
    pub fn check_watchdogs(&mut self) {
        if self.storage.as_ref().is_none_or(|storage| storage.kind != Kind::Watched) {
            return;
        }
        let (time, _) = timeouts(self.timing.hold_ns());
        let fed_always = self.mutation == Some(Mutation::FedAlways);
        self.queue.push(self.now + time / KEEPALIVES_PER_TIMEOUT, Event::Watchdogs);
        let (now, group) = (self.now, self.group_ids.get(SLOT).cloned());
        let sends_keepalive = |machine: &Machine| {
            let agent = machine.agent.as_ref().filter(|_| !machine.paused && !machine.stalled)?;
            let lease = machine.kernel.as_ref()?.control.lease_end;
            Some(match agent.node.core().storage_right(&group) {
                StorageRight::Idle => true,
                StorageRight::Owned => fed_always || machine.local(now) < lease,
                StorageRight::Lost => fed_always,
            })
        };
        let fed: Vec<usize> = self
            .machines
            .iter()
            .enumerate()
            .filter(|(_, m)| sends_keepalive(m) == Some(true))
            .map(|(at, _)| at)
            .collect();
        let Some(storage) = self.storage.as_mut() else { return };
        let powered = |at: &usize| self.machines.get(*at).is_some_and(|machine| machine.powered);
        storage.watchdogs.0.retain(|at, _| powered(at));
        for at in fed {
            storage.watchdogs.0.entry(at).and_modify(|fed| *fed = now);
        }
        let expired: Vec<usize> =
            storage.watchdogs.0.iter().filter(|(_, fed)| now > **fed + time).map(|(at, _)| *at).collect();
        for at in expired {
            self.trace_line(Some(at), || "! watchdog reset".to_owned());
            self.crash_machine(at);
            self.queue.push(now + self.timing.hold_ns(), Event::Boot(at));
        }
    }
}
