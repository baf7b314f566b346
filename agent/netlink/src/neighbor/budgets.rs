//! The ARP budget of each port, which all threads share.

use std::{collections::BTreeMap, sync::Mutex};

use baton_host::lock;
use rustix::time::{ClockId, clock_gettime};

use crate::link::Link;
use baton_types::{arp_budget::Budget, time::Instant};

static BUDGETS: Mutex<BTreeMap<Port, Budget>> = Mutex::new(BTreeMap::new());

/// A switch port, by the index of the interface that is connected to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port(u32);

impl Port {
    pub fn of(link: &Link) -> Self {
        Self(link.lower.unwrap_or(link.index))
    }

    /// Passes the time on `CLOCK_BOOTTIME` and the port's budget to `action`, which must not block.
    pub fn with_budget<T>(self, action: impl FnOnce(Instant, &mut Budget) -> T) -> T {
        let mut budgets = lock(&BUDGETS);
        let since_boot = clock_gettime(ClockId::Boottime).try_into().unwrap_or_default();
        action(Instant::BOOT + since_boot, budgets.entry(self).or_default())
    }
}
