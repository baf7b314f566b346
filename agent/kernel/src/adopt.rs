//! A start that keeps the previous agent's gates open (docs/internals/safety.md, rule 10).

use std::{fs::File, path::Path, sync::Arc};

use baton_ebpf::layout::Control;
use baton_types::ids::Incarnation;

use crate::{
    Enforcement, Kernel, KernelConfig, KernelError, Tables,
    attachments::Attachments,
    bpf::{bpffs, object},
    host,
    maps::GateMaps,
    nftables::NftablesGate,
    start::{ethernet_address, outlast_container, start_exit_monitor},
};

/// Opens a node's tables for the restart helper: those in `memory`, or else the pinned ones. The pinned
/// ones are read-only, unless user space takes part in renewing the lease.
///
/// # Errors
/// Fails if a map is missing or has another layout.
pub fn open_for_helper(memory: Option<File>, bpffs: &Path, cluster: &str, node: &str) -> Result<Tables, KernelError> {
    let tables = match memory {
        Some(file) => Tables::from_memory(file)?,
        None => {
            let dir = bpffs::version_dir(&bpffs::node_dir(bpffs, cluster, node));
            let tables = object::pinned_tables(&dir, false)?;
            if !tables.is_alone() && tables.in_kernel() && !tables.uses_nftables() {
                return Ok(tables);
            }
            object::pinned_tables(&dir, true)?
        }
    };
    if tables.uses_nftables() {
        tables.renewer()?;
    }
    Ok(tables)
}

/// Like [`adopt`], for the tables of an agent without BPF. The gate must stay the same.
pub fn adopt_memory(
    memory: File,
    config: &KernelConfig,
    enforcement: Enforcement,
    incarnation: Incarnation,
    keep_slot: impl Fn(u32) -> bool,
) -> Result<Kernel, KernelError> {
    config.validate()?;
    let tables = Tables::from_memory(memory)?;
    check_adoptable(&tables, config, incarnation).map_err(KernelError::NotAdopted)?;
    if tables.uses_nftables() != (enforcement == Enforcement::Nftables) {
        return Err(KernelError::NotAdopted("the kind of gate changed".into()));
    }
    take_over(&tables, config, keep_slot);
    tables.set_links(config);
    Kernel::without_bpf(tables, config, enforcement)
}

fn take_over(tables: &Tables, config: &KernelConfig, keep_slot: impl Fn(u32) -> bool) {
    tables.stop_acknowledging();
    tables.set_others(config);
    tables.set_keys(config);
    tables.gates().close_except(keep_slot);
    host::wait_for_programs();
}

/// Like [`crate::attach`], but keeps the gates, lease and gate index of this node's earlier
/// `incarnation`, which stays active until [`Kernel::publish`] or
/// [`Kernel::discard_adopted_state`]. The floors still become infinite. The VIPs may have changed.
/// Gates whose slot is not kept are closed first, because another group may get the slot.
///
/// # Errors
/// Returns [`KernelError::NotAdopted`], without changing anything, if the pins belong to another
/// layout, configuration or incarnation. After any error, the caller can use [`crate::attach`].
pub fn adopt(
    config: &KernelConfig,
    incarnation: Incarnation,
    keep_slot: impl Fn(u32) -> bool,
) -> Result<Kernel, KernelError> {
    config.validate()?;
    host::refuse_time_namespace()?;
    let client_macs = config.client_interfaces.iter().map(ethernet_address).collect::<Result<Vec<_>, _>>()?;
    let node = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let dir = bpffs::version_dir(&node);
    // Check the pins before loading the object, because loading creates any missing maps.
    let pinned = object::pinned_tables(&dir, false).map_err(|error| {
        let layout = bpffs::list_dir(&node).unwrap_or_default().join(", ");
        KernelError::NotAdopted(format!("the pinned BPF maps ({layout}) have an incompatible layout: {error}"))
    })?;
    check_adoptable(&pinned, config, incarnation).map_err(KernelError::NotAdopted)?;
    drop(pinned);

    let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
    let tables = Arc::new(object::tables(&ebpf)?);
    let mut maps = GateMaps::take(&mut ebpf)?;
    let has_other_macs = !maps.contains_macs(&config.macs)?;
    // A trial has no VIPs, and the other daemon uses the MAC addresses before or after it.
    let is_cutover = config.vips.is_empty() || maps.contains_vips(&tables, &[]);
    if has_other_macs && !is_cutover {
        // Neighbors would keep the old MAC address until another node announces the VIP.
        return Err(KernelError::NotAdopted("the groups' MAC addresses changed".into()));
    }
    take_over(&tables, config, keep_slot);
    if !maps.contains_vips(&tables, &config.vips) {
        maps.set_vips(&tables, &config.vips)?;
    }
    for (number, (interface, mac)) in config.client_interfaces.iter().zip(client_macs).enumerate() {
        tables.steering().set_client_interface(number, interface.ifindex, mac);
    }
    let nftables = NftablesGate::new(&tables, config);
    // The restart helper renews the lease in nftables only if its agent did.
    let mut renewed = None;
    if tables.uses_nftables() {
        nftables.install()?;
        renewed = Some(&nftables);
    }
    let attachments = Attachments::attach(&mut ebpf, node, &outlast_container(config, renewed), renewed)?;
    if has_other_macs {
        maps.set_macs(&tables, &config.macs)?;
    }
    tables.set_links(config);
    let exits = start_exit_monitor(&mut ebpf, config);
    Ok(Kernel::with_bpf(tables, nftables, maps, attachments, exits))
}

/// Checks that the tables were written by an agent with this configuration and incarnation. The
/// error is the reason why not.
fn check_adoptable(tables: &Tables, config: &KernelConfig, incarnation: Incarnation) -> Result<(), String> {
    let fresh = Tables::in_memory().map_err(|error| error.to_string())?;
    fresh.configure(config);
    let (found, wanted) = (tables.control(), fresh.control());
    // Links may come and go, as long as the restart helper keeps one.
    let links = || found.link_ifindex.iter().zip(&wanted.link_ifindex).map(|(old, new)| (old.load(), new.load()));
    let same = [
        ("the cluster name", found.cluster.load() == wanted.cluster.load()),
        ("this member's ID", found.me.load() == wanted.me.load()),
        ("the cluster key", shares_a_key(found, wanted)),
        ("the port", found.port.load() == wanted.port.load()),
        (
            "the backplane interfaces",
            links().all(|(old, new)| old == new || old == 0 || new == 0)
                && links().any(|(old, new)| old != 0 && new != 0),
        ),
        (
            "the VIP interfaces",
            (0..)
                .zip(&config.client_interfaces)
                .all(|(number, interface)| tables.steering().client_interface_number(interface.ifindex) == number),
        ),
    ];
    if let Some((setting, _)) = same.iter().find(|(_, same)| !same) {
        return Err(format!("{setting} changed"));
    }
    let known = found.incarnation.load();
    if known != incarnation || incarnation == 0 {
        return Err(format!(
            "the BPF maps belong to incarnation {known}, but the restart helper belongs to {incarnation}"
        ));
    }
    Ok(())
}

/// Returns whether two configurations have a key in common. Each has two keys during a key
/// rotation.
fn shares_a_key(found: &Control, wanted: &Control) -> bool {
    let keys = |control: &Control| {
        [&control.key, &control.other_key]
            .map(|key| [key[0].load(), key[1].load()])
            .into_iter()
            .filter(|k| *k != [0, 0])
    };
    keys(found).any(|key| keys(wanted).any(|other| other == key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Chain, Interface, LinkConfig, LinkHook};
    use baton_types::{gate::GateRole, ids::VoterId};

    fn config() -> KernelConfig {
        let interface = |ifindex| Interface { ifindex, name: format!("d{ifindex}") };
        KernelConfig {
            cluster: "c".into(),
            cluster_id: 7,
            node: "n".into(),
            bpffs: "/nowhere".into(),
            me: VoterId(1),
            voters: vec![VoterId(1), VoterId(2), VoterId(3)],
            key: [1, 2],
            other_key: None,
            port: 7420,
            incarnation: 5,
            links: vec![LinkConfig { interface: interface(3), hook: LinkHook::Tc }],
            client_interfaces: vec![interface(4)],
            others: Vec::new(),
            vips: Vec::new(),
            macs: Vec::new(),
            chain: Chain::Auto,
            realtime: false,
        }
    }

    #[test]
    fn only_tables_of_the_same_configuration_and_incarnation_are_adopted() {
        let tables = Tables::in_memory().expect("memory");
        tables.configure(&config());
        tables.publish(5);
        assert_eq!(check_adoptable(&tables, &config(), 5), Ok(()));
        assert!(check_adoptable(&tables, &config(), 4).is_err(), "another incarnation");
        let changes: [fn(&mut KernelConfig); 6] = [
            |c| c.cluster_id = 8,
            |c| c.me = VoterId(2),
            |c| c.key = [1, 3],
            |c| c.port = 1,
            |c| c.links.clear(),
            |c| c.client_interfaces[0].ifindex = 9,
        ];
        for (number, change) in changes.iter().enumerate() {
            let mut other = config();
            change(&mut other);
            assert!(check_adoptable(&tables, &other, 5).is_err(), "change {number}");
        }
        // A start that failed halfway has cleared the incarnation.
        tables.quiesce();
        assert!(check_adoptable(&tables, &config(), 0).is_err());
    }

    #[test]
    fn publish_keeps_the_lease_and_discard_clears_it() {
        let tables = Tables::in_memory().expect("memory");
        tables.configure(&config());
        tables.publish(5);
        tables.gates().set(0, 3, GateRole::Owner { steer: None });
        tables.set_gate_index(9);
        tables.control().lease_end.store(1_000);
        let kernel = Kernel::without_bpf(tables, &config(), Enforcement::None).expect("a datapath");
        let tables = kernel.tables();
        let known = || (tables.control().incarnation.load(), tables.lease_end(), tables.gate_index());
        tables.stop_acknowledging();
        assert_eq!(tables.peer_view(VoterId(2)).floor, u64::MAX);
        kernel.publish(6);
        assert_eq!((known(), tables.gates().state(0)), ((6, 1_000, 9), (3, GateRole::Owner { steer: None })));
        kernel.discard_adopted_state(7);
        assert_eq!((known(), tables.gates().state(0)), ((7, 0, 0), (3, GateRole::Closed)));
    }
}
