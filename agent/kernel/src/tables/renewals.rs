//! The renewals of the lease that user space makes, in the agent or in its restart helper.

use std::{
    sync::atomic::{Ordering, fence},
    thread,
    time::Duration,
};

use baton_ebpf::{lease, word::Word};
use baton_host::clock;
use baton_types::ids::Nanos;

use super::Tables;
use crate::{KernelError, nftables::Renewer};

const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Counts a renewal as being in progress until it is dropped.
pub(super) struct Renewal<'a>(&'a Word);

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        loop {
            let count = self.0.load();
            if self.0.compare_exchange(count, count.saturating_sub(1)) {
                return;
            }
        }
    }
}

impl Tables {
    /// Renews the lease if this voter is its own majority, and otherwise does nothing. The
    /// heartbeat thread calls this.
    pub fn renew_alone(&self, now: Nanos, limit: Nanos) {
        // A restart helper from a three-member cluster has a read-only mapping, and may see its
        // successor become one of two nodes.
        if self.rows.control.is_writable() {
            lease::renew_alone(self.control(), now, limit);
        }
    }

    /// Copies the lease to nftables, if a gate is open there.
    pub fn renew_in_nftables(&self) {
        if self.control().open_in_nftables.load() != 0
            && let Some(renewer) = self.renewer.get()
        {
            let _renewal = self.begin_renewal();
            renewer.renew(self.control());
        }
    }

    pub fn uses_nftables(&self) -> bool {
        self.control().slice_ns.load() != 0
    }

    /// Opens the sockets for [`Self::renew_in_nftables`] at the first call. The tables must be writable.
    pub(crate) fn renewer(&self) -> Result<&Renewer, KernelError> {
        if let Some(renewer) = self.renewer.get() {
            return Ok(renewer);
        }
        let renewer = Renewer::open(self.control()).map_err(KernelError::Renewal)?;
        Ok(self.renewer.get_or_init(|| renewer))
    }

    pub(super) fn begin_renewal(&self) -> Renewal<'_> {
        let count = &self.control().renewals;
        count.add(1);
        fence(Ordering::SeqCst);
        Renewal(count)
    }

    /// Waits for the renewals that may have read the tables before this call. A thread that is stalled or
    /// killed is given up after the duration of the lease, because what it has read has then expired.
    pub(crate) fn wait_for_renewals(&self, lease: Nanos) {
        fence(Ordering::SeqCst);
        let count = &self.control().renewals;
        let deadline = clock::now() + lease;
        while count.load() != 0 {
            if clock::now() >= deadline {
                return count.store(0);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
