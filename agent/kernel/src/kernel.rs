//! The handle through which a running agent uses the datapath.

use std::{
    io,
    sync::{Arc, Mutex},
};

use baton_host::lock;
use baton_types::{
    gate::{Electorate, GateRole},
    ids::{Epoch, Incarnation, Nanos},
};

use crate::{
    DisplacedProgram, ExitMonitor, Flow, Hook, Interface, KernelConfig, KernelError, LateSyns, Tables, VipRow,
    attachments::Attachments, host, maps::GateMaps, nftables::NftablesGate,
};

/// What enforces the lease on a machine's client-facing interfaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Enforcement {
    Bpf,
    Nftables,
    #[default]
    None,
}

impl Enforcement {
    /// The value in the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bpf => "ebpf",
            Self::Nftables => "nftables",
            Self::None => "none",
        }
    }
}

/// The datapath of a running agent. Dropping it leaves the pinned programs, maps and links in
/// place.
///
/// Without BPF, the methods for maps and attachments do nothing. The methods that query or change
/// attachments must be called in the agent's network namespace.
#[derive(Debug)]
pub struct Kernel {
    tables: Arc<Tables>,
    bpf: Option<Bpf>,
    pub(crate) nftables: Arc<NftablesGate>,
    /// The client-facing interfaces, if nftables alone protects them.
    nftables_only: Option<Vec<Interface>>,
    exit_monitor: Option<Arc<ExitMonitor>>,
}

/// The parts that exist only with BPF.
#[derive(Debug)]
struct Bpf {
    maps: Mutex<GateMaps>,
    attachments: Attachments,
}

impl Kernel {
    pub(crate) fn with_bpf(
        tables: Arc<Tables>,
        nftables: NftablesGate,
        maps: GateMaps,
        attachments: Attachments,
        exit_monitor: Option<Arc<ExitMonitor>>,
    ) -> Self {
        Self {
            tables,
            nftables: Arc::new(nftables),
            nftables_only: None,
            bpf: Some(Bpf { maps: Mutex::new(maps), attachments }),
            exit_monitor,
        }
    }

    /// Installs the gate in nftables, or removes an earlier agent's.
    pub(crate) fn without_bpf(
        tables: Tables,
        config: &KernelConfig,
        enforcement: Enforcement,
    ) -> Result<Self, KernelError> {
        let tables = Arc::new(tables);
        let nftables = NftablesGate::new(&tables, config);
        let mut nftables_only = None;
        if enforcement == Enforcement::Nftables {
            nftables.install()?;
            nftables_only = Some(config.client_interfaces.clone());
        }
        nftables.remove_leftover()?;
        Ok(Self { tables, bpf: None, nftables: Arc::new(nftables), nftables_only, exit_monitor: None })
    }

    pub fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.tables)
    }

    pub const fn enforcement(&self) -> Enforcement {
        match (&self.bpf, &self.nftables_only) {
            (Some(_), _) => Enforcement::Bpf,
            (None, Some(_)) => Enforcement::Nftables,
            (None, None) => Enforcement::None,
        }
    }

    /// Returns whether the kernel enforces the gate.
    pub fn enforced(&self) -> bool {
        self.enforcement() != Enforcement::None
    }

    /// Sets a group's role at an epoch. After an error, the gate may still have its former role.
    pub fn set_gate(&self, slot: u32, epoch: Epoch, role: GateRole) -> Result<(), KernelError> {
        let before = self.tables.gates().state(slot).1;
        if role == GateRole::Closed && before != GateRole::Closed {
            self.tables.control().released_at.store(baton_host::clock::now());
        }
        if !self.tables.gates().set(slot, epoch, role) {
            return Err(KernelError::Config(format!("slot {slot} does not exist")));
        }
        self.nftables.copy_role(slot, before)
    }

    pub fn close_gates(&self) {
        self.tables.gates().close_all();
        self.shorten_nftables(self.tables.control().lease_ns.load());
    }

    /// Takes away in nftables what the tables no longer grant. If that fails, its lease runs out.
    fn shorten_nftables(&self, lease: Nanos) {
        self.tables.wait_for_renewals(lease);
        if let Err(error) = self.nftables.take_back() {
            tracing::error!(%error, "cannot update the gate in nftables; waiting for its lease to expire");
            std::thread::sleep(std::time::Duration::from_nanos(lease));
        }
    }

    /// Lets nftables enforce the lease in addition to the BPF programs. Returns whether it does.
    pub fn add_nftables(&self, reason: &str) -> bool {
        self.nftables.assist(reason)
    }

    /// Ends [`Self::add_nftables`], unless nftables is needed for another reason.
    pub fn remove_nftables(&self) -> Result<(), KernelError> {
        if self.bpf.is_some() { self.nftables.end_assistance() } else { Ok(()) }
    }

    /// Whether [`crate::GateTest::repair_nftables`] is urgent, after a change of a gate or of the electorate.
    pub fn is_nftables_outdated(&self) -> bool {
        self.nftables.is_outdated()
    }

    /// Removes what a removed container would leave on its host, unless the machine still has a VIP.
    pub fn retire(&self) -> Result<(), KernelError> {
        if self.nftables.retire()?
            && let Some(attachments) = self.attachments()
        {
            attachments.detach_if_transient()?;
        }
        Ok(())
    }

    /// Returns whether BPF programs acknowledge heartbeats. If not, the agent must do it, even if
    /// the gate is enforced.
    pub fn acknowledges_heartbeats(&self) -> bool {
        self.tables.in_kernel()
    }

    /// Returns the exit monitor. There is none without BPF, in a PID namespace, or if the kernel
    /// refused the program.
    pub fn exit_monitor(&self) -> Option<Arc<ExitMonitor>> {
        self.exit_monitor.clone()
    }

    /// Returns the SYNs that the BPF programs drop, to the first caller.
    pub fn take_late_syns(&self) -> Option<LateSyns> {
        lock(&self.bpf.as_ref()?.maps).late_syns.take()
    }

    /// Sets the voters whose acknowledgments renew the lease (docs/internals/safety.md, rule 9).
    /// Replacing an electorate takes a few milliseconds, because no program may still be using the
    /// old one when this returns.
    pub fn set_electorate(&self, electorate: Electorate) {
        let lease = self.tables.control().lease_ns.load();
        let replaced = self.tables.set_first_incarnations(&electorate);
        if !replaced.is_empty() {
            // A running invocation may still record an acknowledgment of the old machine (rule 9).
            self.wait_for_renewals(lease);
            self.tables.discard_acknowledgments(&replaced);
        }
        if self.tables.set_electorate(electorate) || !(replaced.is_empty() || self.tables.is_alone()) {
            self.wait_for_renewals(lease);
            self.tables.recompute_lease();
        }
        self.shorten_nftables(lease);
    }

    fn wait_for_renewals(&self, lease: Nanos) {
        host::wait_for_programs();
        self.tables.wait_for_renewals(lease);
    }

    /// Hands over to the new incarnation after [`crate::adopt`]. The gates must reflect its
    /// barrier. The old incarnation's lease is kept, because it belongs to this machine and expires
    /// by itself.
    pub fn publish(&self, incarnation: Incarnation) {
        self.tables.publish(incarnation);
    }

    /// Drops the state that [`crate::adopt`] kept. The gates close, and the incarnation starts
    /// without a lease.
    pub fn discard_adopted_state(&self, incarnation: Incarnation) {
        self.tables.quiesce();
        self.wait_for_renewals(self.tables.control().lease_ns.load());
        self.tables.clear_lease();
        self.close_gates();
        self.tables.publish(incarnation);
    }

    /// Replaces the VIPs that the gate protects. VIPs that remain are protected throughout.
    pub fn set_vips(&self, vips: &[VipRow]) -> Result<(), KernelError> {
        if let Some(bpf) = &self.bpf {
            lock(&bpf.maps).set_vips(&self.tables, vips)?;
        }
        self.nftables.set_vips(vips)
    }

    /// Returns the connectionless flows that this node serves for a group, which the next owner
    /// needs before it announces. Reading a full table takes tens of milliseconds, but blocks no
    /// other thread.
    pub fn recent_flows(&self, slot: u32) -> Result<Vec<Flow>, KernelError> {
        match &self.bpf {
            Some(bpf) => {
                let (reader, vips) = lock(&bpf.maps).flow_reader();
                reader.recent(slot, self.tables.gates().active_since(slot), &vips)
            }
            None => Ok(Vec::new()),
        }
    }

    /// Returns the time of the last packet among those of [`Self::recent_flows`] that had more than
    /// one. A completed single-packet exchange no longer depends on any node.
    pub fn last_multi_packet_flow(&self, slot: u32) -> Result<Option<Nanos>, KernelError> {
        match &self.bpf {
            Some(bpf) => {
                let (reader, _) = lock(&bpf.maps).flow_reader();
                reader.last_multi_packet_flow(slot)
            }
            None => Ok(None),
        }
    }

    /// Records the flows that the peer of a switchover serves. Flows that this node has served more
    /// recently are kept.
    pub fn learn_flows(&self, slot: u32, flows: &[Flow]) -> Result<(), KernelError> {
        match &self.bpf {
            Some(bpf) => lock(&bpf.maps).learn_flows(slot, flows, &self.tables),
            None => Ok(()),
        }
    }

    /// Returns the attached programs and their interfaces.
    pub fn hooks(&self) -> Arc<[Hook]> {
        self.attachments().map(Attachments::hooks).unwrap_or_default()
    }

    /// Returns the client-facing interfaces that have the gate, or `None` if it is not enforced.
    pub fn gated_interfaces(&self) -> Option<Vec<Interface>> {
        self.attachments().map(Attachments::gated_interfaces).or_else(|| self.nftables_only.clone())
    }

    /// Returns the client-facing interfaces that have a foreign XDP program, with the program's ID.
    /// Packets that such a program handles never reach the gate.
    pub fn xdp_bypasses(&self) -> io::Result<Vec<(Interface, u32)>> {
        self.attachments().map_or(Ok(Vec::new()), Attachments::xdp_bypasses)
    }

    /// Returns the gate programs that were removed or no longer run first.
    pub fn displaced(&self) -> Vec<DisplacedProgram> {
        self.attachments().map(Attachments::displaced).unwrap_or_default()
    }

    /// Attaches all programs again at the head of their chains.
    ///
    /// # Errors
    /// After an error, an interface without the gate may serve VIPs regardless of the lease.
    pub fn reattach(&self) -> Result<(), KernelError> {
        self.attachments().map_or(Ok(()), |attachments| attachments.reattach(&self.nftables))
    }

    /// Extends the gate to `present`, which lists all interfaces except loopback. Returns an error
    /// for each interface that could not be covered. The next call retries those.
    pub fn cover_interfaces(&self, present: &[Interface]) -> Vec<KernelError> {
        self.attachments().map(|attachments| attachments.cover_interfaces(present, &self.nftables)).unwrap_or_default()
    }

    /// Moves the programs of a backplane link to the Ethernet interface that now has the link's
    /// address.
    pub fn move_backplane(&self, link: usize, interface: &Interface) -> Result<(), KernelError> {
        let Some(attachments) = self.attachments() else { return Ok(()) };

        attachments.replace_link(link, interface);
        attachments.reattach(&self.nftables)?;
        // Only now do the programs treat packets on that interface as heartbeats.
        if let Some(word) = self.tables.control().link_ifindex.get(link) {
            word.store(u64::from(interface.ifindex));
        }
        Ok(())
    }

    /// Removes all programs, links and maps from the kernel. Nothing is gated afterward.
    pub fn unpin_all(&self) -> Result<(), KernelError> {
        self.attachments().map_or(Ok(()), Attachments::detach)
    }

    fn attachments(&self) -> Option<&Attachments> {
        self.bpf.as_ref().map(|bpf| &bpf.attachments)
    }
}
