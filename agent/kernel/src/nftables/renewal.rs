//! Renews the lease in nftables with two packets, whose slices a rule adds to a set.
//!
//! The restart helper of an earlier version sends the same packets to this version's rules during an upgrade.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use baton_ebpf::layout::Control;
use baton_host::clock;
use baton_types::ids::Nanos;

use super::{
    loopback::{Marks, Sender},
    protocol::Protocol,
    slices,
};

#[derive(Debug)]
pub(crate) struct Renewer {
    sender: Sender,
    renewed_until: AtomicU64,
    /// The lease for which the rules were written. Their slices would expire within a longer one.
    longest: AtomicU64,
}

impl Renewer {
    pub fn open(control: &Control) -> io::Result<Self> {
        let sender = Sender::open(Marks::of(control).renewal)?;
        Ok(Self { sender, renewed_until: AtomicU64::new(0), longest: AtomicU64::new(Nanos::MAX) })
    }

    /// Starts over, with rules that were written for this lease, and whose set may lack the earlier slices.
    pub(super) fn resume(&self, control: &Control, lease: Nanos) {
        self.longest.store(lease, Relaxed);
        self.renewed_until.store(0, Relaxed);
        control.slice_ns.store(slices::length(lease));
    }

    /// Extends the lease in nftables to the one in `control`, without blocking or allocating.
    pub fn renew(&self, control: &Control) {
        let (length, now) = (control.slice_ns.load(), clock::now());
        let lease = control.lease_ns.load().min(self.longest.load(Relaxed));
        let lease_end = control.lease_end.load().min(now + lease);
        if length == 0 || !slices::is_due(now, self.renewed_until.load(Relaxed), lease_end, lease) {
            return;
        }
        // A failure closes the gate, and the next test of the gate reports it.
        if slices::until(lease_end, length).is_some_and(|slices| self.send(slices).is_ok()) {
            self.renewed_until.store(lease_end, Relaxed);
        }
    }

    /// Fails unless a rule takes a renewal. The slice of this one passed decades ago.
    pub fn test(&self) -> io::Result<()> {
        self.send([clock::now() | 1; slices::COUNT])
    }

    fn send(&self, slices: [Nanos; slices::COUNT]) -> io::Result<()> {
        let slices = slices.map(u64::to_ne_bytes);
        self.sender.send(Protocol::Ipv4, slices.as_flattened())?;
        self.sender.send(Protocol::Arp, slices.as_flattened())
    }
}
