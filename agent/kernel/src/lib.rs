//! The BPF datapath as the agent sees it: loading, pinning and attaching the programs, and the
//! tables that are shared with them. Without BPF, the same tables live in anonymous memory.

mod adopt;
mod attachments;
mod bpffs;
mod coverage;
mod device;
mod displaced;
mod error;
mod exits;
mod features;
mod filters;
mod flows;
mod former_name;
mod gate;
mod hooks;
mod host;
pub mod inspect;
pub mod interfaces;
mod object;
pub mod probe;
mod region;
mod steer;
mod tables;
mod tenures;
pub mod test_run;
mod view;

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_ebpf::{
    steering::CLIENT_INTERFACES_MAX,
    wire::{INCARNATION_MAX, LINKS_MAX},
};
use tracing::warn;

pub use adopt::{adopt, open_pinned_tables};
pub use displaced::DisplacedProgram;
pub use error::KernelError;
pub use exits::{ExitMonitor, ExitWatch};
pub use features::Features;
pub use flows::Flow;
pub use gate::{GroupMac, VipRow};
pub use hooks::{Chain, Hook, Mechanism};
pub use steer::{GateCounters, PeerPath};
pub use tables::{HeartbeatFields, Tables};
pub use view::{Buckets, CountersView, LinkView, PeerView};

use attachments::attach_programs;
use baton_cluster::{
    command::Electorate,
    ids::{Incarnation, Nanos, VoterId},
};
use baton_host::causes::causes;
use gate::GateMaps;
use object::GATE_INGRESS;

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub ifindex: u32,
    pub name: String,
}

/// The hook at which heartbeats are received on a backplane link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkHook {
    /// Uses tc, which is safe on every interface. Attaching native XDP resets the rings of many
    /// NICs.
    #[default]
    Auto,
    Tc,
    /// Uses native XDP. If the driver lacks it, tc is used and the status reports the fallback.
    Xdp,
}

/// A backplane link. Its position in [`KernelConfig::links`] is its number.
#[derive(Clone, Debug)]
pub struct LinkConfig {
    /// The interface that has the link's address.
    pub interface: Interface,
    pub hook: LinkHook,
}

/// The configuration of the datapath.
#[derive(Clone, Debug)]
pub struct KernelConfig {
    /// The cluster name, used in the pin directory.
    pub cluster: String,
    /// The cluster ID that heartbeats carry.
    pub cluster_id: u32,
    /// The node name, used in the pin directory.
    pub node: String,
    /// The mount point of bpffs. It is mounted if necessary.
    pub bpffs: PathBuf,
    pub me: VoterId,
    /// All configured members that vote or may vote later, including this one.
    pub voters: Vec<VoterId>,
    /// The key that signs heartbeats.
    pub key: [u64; 2],
    /// A second key that is also accepted during a key rotation.
    pub other_key: Option<[u64; 2]>,
    /// The source and destination UDP port of heartbeats.
    pub port: u16,
    /// This agent's incarnation, from 1 to 2^24 - 1.
    pub incarnation: Incarnation,
    /// The backplane links, at most 4.
    pub links: Vec<LinkConfig>,
    /// The client-facing interfaces, at most 16, which are gated in both directions. The tables
    /// identify them by position.
    pub client_interfaces: Vec<Interface>,
    /// All other interfaces except loopback and the backplane. They are gated at egress.
    pub others: Vec<Interface>,
    /// The VIPs, which are written to the maps before the gate is attached.
    pub vips: Vec<VipRow>,
    /// The groups' virtual MAC addresses.
    pub macs: Vec<GroupMac>,
    pub chain: Chain,
    /// Whether the exit monitor's thread runs with real-time priority.
    pub realtime: bool,
}

/// The kernel side of a running agent. Dropping it leaves programs, maps and links in place (pinned).
#[derive(Debug)]
pub struct Kernel {
    tables: Arc<Tables>,
    bpf: Option<Bpf>,
    exit_monitor: Option<Arc<ExitMonitor>>,
}

/// What only exists with BPF.
#[derive(Debug)]
struct Bpf {
    maps: Mutex<GateMaps>,
    /// Changed as a whole when the programs are put back.
    hooks: Mutex<Arc<[Hook]>>,
    dir: PathBuf,
    /// The current attachments, without the keys.
    config: Mutex<KernelConfig>,
}

/// Loads, pins and attaches the programs, or takes over what an earlier agent left pinned, and begins an incarnation.
///
/// # Errors
/// [`KernelError`] names the part and the next step. Gates are closed and floors infinite from the first write on, also
/// when a later step fails.
pub fn attach(config: &KernelConfig) -> Result<Kernel, KernelError> {
    validate_config(config)?;
    host::refuse_time_namespace()?;
    let client_macs = config.client_interfaces.iter().map(ethernet_address).collect::<Result<Vec<_>, _>>()?;
    for link in &config.links {
        ethernet_address(&link.interface)?;
    }
    bpffs::ensure_mounted(&config.bpffs)?;
    let node = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let dir = bpffs::version_dir(&node);
    bpffs::create(&dir)?;

    let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
    let tables = object::tables(&ebpf)?;
    // An earlier agent's programs may be running: first they can do nothing new, then none is left that had begun before.
    tables.quiesce();
    host::wait_for_programs();
    tables.clear_lease();
    tables.configure(config);
    for (number, (interface, mac)) in config.client_interfaces.iter().zip(client_macs).enumerate() {
        tables.set_client_interface(number, interface.ifindex, mac);
    }
    // Before the programs are on the devices, and before those of another version go: a gate that does not know a VIP yet would
    // let pass what an earlier agent left on the device, while another node serves it.
    let mut maps = GateMaps::take(&mut ebpf)?;
    maps.set_vips(&tables, &config.vips)?;
    maps.set_macs(&tables, &config.macs)?;

    let hooks = attach_programs(&mut ebpf, &dir, &node, config)?;
    let exits = exits(&mut ebpf, config);
    tables.publish(config.incarnation);
    Ok(Kernel { tables: Arc::new(tables), bpf: Some(Bpf::new(maps, hooks, node, config)), exit_monitor: exits })
}

/// Checks that [`attach`] could use these backplane and front interfaces, and that this kernel
/// accepts the programs. Nothing is attached or pinned.
///
/// # Errors
/// The error that [`attach`] would return.
pub fn validate<'a>(
    interfaces: impl IntoIterator<Item = &'a Interface>,
    virtual_macs: bool,
) -> Result<(), KernelError> {
    host::refuse_time_namespace()?;
    for device in interfaces {
        ethernet_address(device)?;
    }
    object::load(None, virtual_macs).map(drop)
}

/// The same tables without BPF: the agent stamps, checks and answers by itself, and no gate is enforced.
///
/// # Errors
/// [`KernelError::Config`], memory that cannot be had, or programs of an earlier agent that cannot be removed: they would go on
/// acknowledging by their own floors what this agent promises not to.
pub fn in_memory(config: &KernelConfig) -> Result<Kernel, KernelError> {
    validate_config(config)?;
    host::refuse_time_namespace()?;
    remove_leftovers(config)?;
    let tables = Tables::in_memory()?;
    tables.quiesce();
    tables.configure(config);
    tables.publish(config.incarnation);
    Ok(Kernel { tables: Arc::new(tables), bpf: None, exit_monitor: None })
}

/// What an earlier agent, or an attachment that failed halfway, left in the kernel would take the heartbeats away before
/// user space sees them, and answer them. Without BPF there is most often nothing.
fn remove_leftovers(config: &KernelConfig) -> Result<(), KernelError> {
    let node = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let (present, former) = (node.exists(), former_name::remove(config)?);
    if present {
        bpffs::remove(&node)?;
    }
    let had_leftovers = present || former;
    let links = config.links.iter().map(|link| &link.interface);
    for device in config.client_interfaces.iter().chain(&config.others).chain(links).chain([&interfaces::loopback()]) {
        hooks::remove_filters(device, filters::voter(config));
    }
    if had_leftovers {
        host::wait_for_programs();
    }
    Ok(())
}

/// The MAC address of a device, which must have Ethernet headers.
fn ethernet_address(device: &Interface) -> Result<[u8; 6], KernelError> {
    let info =
        device::query(device.ifindex).map_err(|source| KernelError::Device { device: device.name.clone(), source })?;
    info.mac.ok_or_else(|| {
        KernelError::Config(format!(
            "{} is not an Ethernet interface; the backplane and VIPs require Ethernet interfaces",
            device.name
        ))
    })
}

/// Early notice of processes' ends is a convenience: without it they are noticed by their descriptors.
fn exits(ebpf: &mut aya::Ebpf, config: &KernelConfig) -> Option<Arc<ExitMonitor>> {
    let attached = ExitMonitor::attach(ebpf, config.realtime);
    attached
        .map(Arc::new)
        .map_err(|error| warn!(error = %causes(&error), "process exits will be detected more slowly"))
        .ok()
}

fn validate_config(config: &KernelConfig) -> Result<(), KernelError> {
    let invalid = |text: String| Err(KernelError::Config(text));
    if config.incarnation == 0 || config.incarnation > INCARNATION_MAX {
        return invalid(format!("incarnation {} is not between 1 and {INCARNATION_MAX}", config.incarnation));
    }
    if let Some(voter) = config.voters.iter().find(|voter| voter.0 == 0 || voter.0 > VoterId::MAX) {
        return invalid(format!("member ID {voter} is not between 1 and {}", VoterId::MAX));
    }
    if (1..config.voters.len()).any(|end| config.voters[..end].contains(&config.voters[end])) {
        return invalid("duplicate member ID".into());
    }
    if !config.voters.contains(&config.me) {
        return invalid(format!("this machine's ID ({}) is not in the member list", config.me));
    }
    if config.links.len() > LINKS_MAX {
        return invalid(format!("too many backplane links ({}); the maximum is {LINKS_MAX}", config.links.len()));
    }
    if config.client_interfaces.len() > CLIENT_INTERFACES_MAX {
        return invalid(format!(
            "too many VIP interfaces ({}); the maximum is {CLIENT_INTERFACES_MAX}",
            config.client_interfaces.len()
        ));
    }
    if config.port == 0 {
        return invalid("the heartbeat port must not be 0".into());
    }
    Ok(())
}

impl Kernel {
    /// The tables, to be shared with the pulse thread and the core's driver.
    pub fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.tables)
    }

    /// Whether the gate is enforced, by BPF programs.
    pub fn enforced(&self) -> bool {
        self.bpf.is_some()
    }

    /// Whether programs answer heartbeats. Where they do not, the agent has to, also beside a gate that is enforced.
    pub fn acknowledges_heartbeats(&self) -> bool {
        self.tables.in_kernel()
    }

    /// The front devices that the gate is on, by number and name; `None` where nothing is enforced.
    pub fn gated_interfaces(&self) -> Option<Vec<Interface>> {
        self.bpf.as_ref()?;
        let hooks = self.hooks();
        Some(hooks.iter().filter(|hook| hook.program == GATE_INGRESS).map(|hook| hook.interface.clone()).collect())
    }

    /// Makes these the gate's VIPs. New ones are added before old ones are removed.
    ///
    /// # Errors
    /// A map that is full or refuses an entry.
    pub fn set_vips(&self, vips: &[VipRow]) -> Result<(), KernelError> {
        match &self.bpf {
            Some(bpf) => bpf.maps().set_vips(&self.tables, vips),
            None => Ok(()),
        }
    }

    /// The flows of protocols without connections that this node serves for a group: what the next owner must know before it
    /// announces. Nothing without BPF. A full table takes tens of milliseconds; nobody else waits meanwhile.
    ///
    /// # Errors
    /// A map that cannot be read.
    pub fn recent_flows(&self, slot: u32) -> Result<Vec<Flow>, KernelError> {
        match &self.bpf {
            Some(bpf) => {
                let (reader, vips) = bpf.maps().flow_reader();
                reader.recent(slot, self.tables.active_since(slot), &vips)
            }
            None => Ok(Vec::new()),
        }
    }

    /// When the last packet came of those among them that had more than one (boot clock, ns): a question that has its answer needs no
    /// node any more.
    ///
    /// # Errors
    /// A map that cannot be read.
    pub fn last_multi_packet_flow(&self, slot: u32) -> Result<Option<Nanos>, KernelError> {
        match &self.bpf {
            Some(bpf) => {
                let (reader, _) = bpf.maps().flow_reader();
                reader.last_multi_packet_flow(slot)
            }
            None => Ok(None),
        }
    }

    /// Learns flows that the peer of a move serves. One that this node has served since is left alone. Nothing without BPF.
    ///
    /// # Errors
    /// A map that refuses an entry.
    pub fn learn_flows(&self, slot: u32, flows: &[Flow]) -> Result<(), KernelError> {
        match &self.bpf {
            Some(bpf) => bpf.maps().learn_flows(slot, flows, &self.tables()),
            None => Ok(()),
        }
    }

    /// Early notice of the ends of processes. None without BPF, in a process namespace, or where the kernel refuses it.
    pub fn exit_monitor(&self) -> Option<Arc<ExitMonitor>> {
        self.exit_monitor.clone()
    }

    /// From now on the own lease counts by these voters (docs/internals/safety.md, rule 9). Takes some milliseconds where it counted by others
    /// before: no program may go on by those when this returns.
    pub fn set_electorate(&self, electorate: Electorate) {
        if self.tables.set_electorate(electorate) {
            host::wait_for_programs();
            self.tables.recompute_lease();
        }
    }

    /// The programs and the devices that they are attached to.
    pub fn hooks(&self) -> Arc<[Hook]> {
        self.bpf.as_ref().map_or_else(|| Arc::from([]), |bpf| Arc::clone(&bpf.hooks()))
    }

    /// Front devices with an XDP program of somebody else's, and its number: what it handles never meets the gate.
    /// To be called in the agent's network namespace.
    ///
    /// # Errors
    /// Netlink that cannot be used.
    pub fn xdp_bypasses(&self) -> io::Result<Vec<(Interface, u32)>> {
        let mut found = Vec::new();
        for hook in self.hooks().iter().filter(|hook| hook.program == GATE_INGRESS) {
            let xdp = match device::query(hook.interface.ifindex) {
                // It is gone: nothing arrives there.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => None,
                result => result?.xdp,
            };
            if let Some(program) = xdp
                && !self.hooks().iter().any(|own| own.program_id == program)
            {
                found.push((hook.interface.clone(), program));
            }
        }
        Ok(found)
    }

    /// Takes everything out of the kernel: programs, links, maps. Nothing is gated afterwards.
    ///
    /// # Errors
    /// A pin that cannot be removed.
    pub fn unpin_all(self) -> Result<(), KernelError> {
        let Some(bpf) = self.bpf else {
            return Ok(());
        };
        for hook in bpf.hooks().iter() {
            hook.remove_filter(filters::voter(&bpf.config()));
        }
        bpffs::remove(&bpf.dir)
    }
}

impl Bpf {
    fn new(maps: GateMaps, hooks: Vec<Hook>, dir: PathBuf, config: &KernelConfig) -> Self {
        let config = Mutex::new(KernelConfig { key: [0; 2], other_key: None, ..config.clone() });
        Self { maps: Mutex::new(maps), hooks: Mutex::new(Arc::from(hooks)), dir, config }
    }

    /// Only the thread that maintains the attachments takes this lock while the agent runs.
    fn config(&self) -> MutexGuard<'_, KernelConfig> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The list is replaced as a whole: no panic leaves half of one.
    fn hooks(&self) -> MutexGuard<'_, Arc<[Hook]>> {
        self.hooks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The maps hold no invariant that a panic elsewhere could break.
    fn maps(&self) -> MutexGuard<'_, GateMaps> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
