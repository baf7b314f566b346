//! Translates one primitive into a VIP or a resource.

use std::net::{IpAddr, Ipv4Addr};

use baton_joining::writer::{Section, Value};

use super::{
    nodes::NO_REMOTE_NODES,
    operations,
    resources::{CloneMode, Primitive},
    values::is_true,
};
use crate::{names, report::Outcome};

/// The translation of a primitive.
pub(super) enum Translated {
    Vip(Vip),
    Resource(Resource),
    /// An agent that sets a node attribute, which location rules turn into checks.
    Connectivity,
    /// A fence device, or a primitive that was left out and reported.
    Nothing,
}

pub(super) struct Vip {
    pub address: IpAddr,
    pub prefix: u8,
    pub interface: Option<String>,
    pub label: Option<String>,
}

/// A `[[group.resource]]` and the properties that affect its group.
pub(super) struct Resource {
    /// The keys other than `name` and `requires`.
    pub section: Section,
    pub storage: Storage,
    /// Whether the resource runs on all nodes of its group.
    pub replicates: bool,
    /// The URI for live migration, if Pacemaker was allowed to migrate the resource.
    pub migration_uri: Option<String>,
}

/// The kind of storage that a resource uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    None,
    /// A disk that other nodes may be able to access too.
    Shared,
    /// A disk that DRBD replicates.
    Replicated,
}

/// Agents that use shared storage, if no dedicated resource kind replaces them.
const STORAGE_AGENTS: [&str; 11] = [
    "ZFS",
    "Raid1",
    "mdraid",
    "crypt",
    "vdo-vol",
    "rbd",
    "Xen",
    "iSCSILogicalUnit",
    "nvmet-namespace",
    "AoEtarget",
    "VirtualDomain",
];
/// Lock managers, which are only useful if all nodes access the storage concurrently.
const LOCK_MANAGERS: [&str; 5] = ["controld", "clvm", "clvmd", "lvmlockd", "o2cb"];
/// Agents that need Pacemaker's CIB or attribute daemon.
const PACEMAKER_ONLY: [&str; 7] =
    ["ClusterMon", "HealthCPU", "HealthIOWait", "HealthSMART", "SysInfo", "ifspeed", "NodeUtilization"];
/// systemd generates a unit for each init script in this directory.
const INIT_SCRIPTS: &str = "/etc/init.d/";
/// Adapts an init script to a `script` resource by mapping its "not running" status from 3 to 7.
const INIT_AS_SCRIPT: &str =
    "[ \"$1\" = monitor ] || exec \"$0\" \"$1\"; \"$0\" status; s=$?; [ $s -ne 3 ] || s=7; exit $s";
/// Controls a unit whose type the `systemd` kind does not support.
const UNIT_AS_SCRIPT: &str =
    "[ \"$1\" = monitor ] || exec systemctl \"$1\" \"$0\"; systemctl is-active --quiet \"$0\" || exit 7";
const LABEL_MAX: usize = 15;

/// Translates a primitive, or reports why it is left out.
pub(super) fn translate(p: &Primitive<'_>, clone_mode: CloneMode) -> Translated {
    try_translate(p, clone_mode).unwrap_or_else(|reason| {
        p.element.note_tree(Outcome::LeftOut, reason);
        Translated::Nothing
    })
}

fn try_translate(p: &Primitive<'_>, clone_mode: CloneMode) -> Result<Translated, String> {
    let everywhere = clone_mode == CloneMode::Everywhere;
    let mut resource = match (p.class, p.agent) {
        ("stonith", _) => return Ok(Translated::Nothing),
        ("ocf", "ping" | "pingd" | "ethmonitor") if everywhere => return Ok(Translated::Connectivity),
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") if everywhere => {
            return Err("a cloned address is not supported; add a [[group.vip]], which only one node serves".into());
        }
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") => return vip(p).map(Translated::Vip),
        ("ocf", "Filesystem") if everywhere => {
            return Err("the filesystem is mounted on all nodes; add it to /etc/fstab on each".into());
        }
        ("ocf", agent) if LOCK_MANAGERS.contains(&agent) => {
            let name = p.full_name();
            return Err(format!("{name} runs on all nodes, but only one node uses the storage at a time now"));
        }
        ("ocf", agent) if PACEMAKER_ONLY.contains(&agent) => {
            return Err(format!("{agent} works only with Pacemaker; use a [[group.track]] or an alert instead"));
        }
        ("ocf", "IPsrcaddr") => {
            return Err(
                "IPsrcaddr cannot stop with a VIP that Baton manages; to keep the VIP as the source address, add a \
                [[group.route]] with `source` (docs/how-to/virtual-ips.md)"
                    .into(),
            );
        }
        ("ocf", "remote") => return Err(NO_REMOTE_NODES.into()),
        ("ocf", "drbd") => {
            let section = kind("drbd").with("resource", parameter(p, &["drbd_resource"]));
            Resource { replicates: true, ..Resource::new(section, Storage::Replicated) }
        }
        ("ocf", "Filesystem") if is_plain_mount(p) => filesystem(p),
        ("ocf", "LVM" | "LVM-activate") => {
            let mut section = kind("lvm").with("vg", parameter(p, &["volgrpname", "vgname"]));
            if let Some(volume) = p.parameters.get(&["lvname"]).filter(|volume| !volume.is_empty()) {
                section.set("volumes", [volume]);
            }
            Resource::new(section, Storage::Shared)
        }
        ("ocf", "VirtualDomain") if is_qemu(p) => virtual_machine(p),
        ("systemd" | "lsb" | "service" | "upstart", _) => service(p),
        ("ocf", agent) if agent.contains('/') => {
            return Err(format!(
                "{agent} is not a valid agent name; install the agent in /usr/lib/ocf/resource.d and add an `ocf` \
                 resource"
            ));
        }
        ("ocf", _) => ocf(p, clone_mode),
        _ => {
            let name = p.full_name();
            return Err(format!(
                "{name} is not supported; use a `script` resource (docs/reference/resources/script.md)"
            ));
        }
    };
    if everywhere {
        if resource.storage != Storage::None {
            return Err(format!("{} runs on all nodes; start its service with systemd on each", p.full_name()));
        }
        resource.section.set("everywhere", true);
        resource.replicates = true;
    }
    let allow_migrate = p.meta.find(&["allow-migrate"]).filter(|pair| is_true(pair.value));
    match allow_migrate {
        Some(pair) if resource.migration_uri.is_none() => {
            pair.element.note(Outcome::Changed, "the resource is stopped and started instead of being migrated");
        }
        Some(_) => {}
        None => resource.migration_uri = None,
    }
    operations::add_keys(p, &mut resource.section);
    Ok(Translated::Resource(resource))
}

impl Resource {
    fn new(section: Section, storage: Storage) -> Self {
        Self { section, storage, replicates: false, migration_uri: None }
    }
}

fn kind(kind: &str) -> Section {
    Section::default().with("kind", kind)
}

fn parameter<'c>(p: &Primitive<'c>, names: &[&str]) -> &'c str {
    p.parameters.get(names).unwrap_or_default().trim()
}

fn service(p: &Primitive<'_>) -> Resource {
    let agent = p.agent.strip_prefix(INIT_SCRIPTS).unwrap_or(p.agent);
    let script = |adapter| kind("script").with("command", ["/bin/sh", "-c", adapter, agent]);
    if agent.starts_with('/') {
        p.element.note(Outcome::Changed, "systemd has no unit for this init script, so a `script` resource runs it");
        return Resource::new(script(INIT_AS_SCRIPT), Storage::None);
    }
    let unit = match agent.rsplit_once('.').map(|(_, suffix)| suffix) {
        Some("mount" | "automount" | "swap") => {
            let text = "a `script` resource controls the unit, and the group is fenced in case its disk is shared; \
                        consider a `filesystem` resource instead";
            p.element.note(Outcome::Changed, text);
            return Resource::new(script(UNIT_AS_SCRIPT), Storage::Shared);
        }
        Some("path" | "slice") => return Resource::new(script(UNIT_AS_SCRIPT), Storage::None),
        Some("service" | "target" | "socket" | "timer") => agent.to_owned(),
        _ => format!("{agent}.service"),
    };
    if p.class != "systemd" {
        p.element.note(Outcome::Changed, "uses the unit that systemd generates for the init script");
    }
    Resource::new(kind("systemd").with("unit", unit), Storage::None)
}

fn ocf(p: &Primitive<'_>, clone_mode: CloneMode) -> Resource {
    let device = disk(p);
    let is_disk = device.starts_with("/dev/") || device.starts_with("LABEL=") || device.starts_with("UUID=");
    let is_shared = p.agent == "Filesystem" && is_disk || STORAGE_AGENTS.contains(&p.agent);
    let section = kind("ocf").with("agent", format!("ocf:{}:{}", p.provider, p.agent));
    let mut resource = Resource::new(section, if is_shared { Storage::Shared } else { Storage::None });
    if clone_mode == CloneMode::Promoted {
        resource.section.set("role", "promoted");
        // The instances on other nodes are replicas, unless the agent promotes all of them.
        resource.replicates = p.agent != "galera";
        if resource.replicates {
            resource.section.set("replicas", true);
        } else {
            let text = "the resource now runs on only one node; consider running it under systemd on every node, \
                        behind HAProxy";
            p.element.note(Outcome::Changed, text);
        }
    }
    if p.agent == "rabbitmq-cluster" {
        p.element.note(Outcome::Changed, "this agent calls `cibadmin`, which Baton does not provide, so it will fail");
    }
    let is_valid = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let parameters = p.parameters.take(|pair| is_valid(pair.name));
    if !parameters.is_empty() {
        let parameters = parameters.iter().map(|pair| (pair.name.to_owned(), pair.value.into()));
        resource.section.set("parameters", Value::Table(parameters.collect()));
    }
    resource
}

fn filesystem(p: &Primitive<'_>) -> Resource {
    let (fstype, options, mount) =
        (parameter(p, &["fstype"]), parameter(p, &["options"]), parameter(p, &["directory"]));
    let mount = if mount.len() > 1 { mount.trim_end_matches('/') } else { mount };
    let mut section = kind("filesystem").with("device", disk(p)).with("mount", mount).with("type", fstype);
    if !options.is_empty() {
        section.set("options", options);
    }
    Resource::new(section, if is_network(fstype) { Storage::None } else { Storage::Shared })
}

/// Returns the device of a filesystem, converting the mount options `-L` and `-U`.
pub(super) fn disk(p: &Primitive<'_>) -> String {
    let device = parameter(p, &["device"]);
    let by = |option, key: &str| device.strip_prefix(option).map(|name: &str| format!("{key}={}", name.trim()));
    by("-L", "LABEL").or_else(|| by("-U", "UUID")).unwrap_or_else(|| device.to_owned())
}

/// Returns whether the `filesystem` kind supports this mount.
fn is_plain_mount(p: &Primitive<'_>) -> bool {
    const UNSUPPORTED: [&str; 9] = ["bind", "rbind", "move", "remount", "loop", "shared", "private", "slave", ""];
    let (fstype, device) = (parameter(p, &["fstype"]), disk(p));
    let options = p.parameters.get(&["options"]).unwrap_or("defaults");
    let is_named =
        device.starts_with("/dev/") || is_network(fstype) || device.contains('=') && !device.starts_with('-');
    !["", "none", "zfs"].contains(&fstype)
        && parameter(p, &["directory"]).starts_with('/')
        && is_named
        && !options.split(',').any(|option| UNSUPPORTED.contains(&option))
}

fn is_network(fstype: &str) -> bool {
    ["nfs", "nfs4", "cifs", "smb3", "glusterfs", "ceph", "9p"].contains(&fstype)
}

fn is_qemu(p: &Primitive<'_>) -> bool {
    ["", "qemu:///system"].contains(&parameter(p, &["hypervisor"])) && !parameter(p, &["config"]).is_empty()
}

fn virtual_machine(p: &Primitive<'_>) -> Resource {
    let config = parameter(p, &["config"]);
    let file_name = config.rsplit('/').next().unwrap_or_default();
    let domain = file_name.strip_suffix(".xml").unwrap_or(file_name);
    let mut section = kind("libvirt").with("domain", domain);
    // libvirt names its own files after their domains, and they must not be loaded a second time.
    if !config.starts_with("/etc/libvirt/") && config.starts_with('/') {
        section.set("definition", config);
        p.element.note(Outcome::Changed, format!("the domain is assumed to be named {domain}, like its file"));
    }
    let affix = |name, before: &str, after: &str| match parameter(p, &[name]) {
        "" => String::new(),
        value => format!("{before}{value}{after}"),
    };
    let (transport, user) = (affix("migration_transport", "+", ""), affix("migration_user", "", "@"));
    let uri = format!("qemu{transport}://{user}{{node}}/system");
    Resource { migration_uri: Some(uri), ..Resource::new(section, Storage::Shared) }
}

fn vip(p: &Primitive<'_>) -> Result<Vip, String> {
    let given = parameter(p, &["ip", "ipv6addr"]);
    let (address, own_prefix) =
        given.split_once('/').map_or((given, None), |(address, prefix)| (address, Some(prefix)));
    let address: IpAddr =
        address.trim().parse().map_err(|_| format!("invalid address \"{given}\"; add a [[group.vip]] manually"))?;
    if address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        return Err(format!("{address} cannot be a VIP, because clients cannot reach it"));
    }
    let max_prefix = if address.is_ipv4() { 32 } else { 128 };
    let mask = own_prefix.or_else(|| p.parameters.get(&["cidr_netmask", "netmask"]));
    let mut prefix = mask.and_then(parse_prefix).filter(|p| (1..=max_prefix).contains(p)).unwrap_or_else(|| {
        let text = "no prefix length is set (IPaddr2 took it from the interface), so /32 or /128 is used, which works \
                    equally well for clients";
        p.element.note(Outcome::Changed, text);
        max_prefix
    });
    if let IpAddr::V4(v4) = address
        && prefix < 31
        && [0, u32::MAX >> prefix].contains(&(u32::from(v4) & (u32::MAX >> prefix)))
    {
        let text = format!("{address} is not a host address in its /{prefix} subnet, so /32 is used");
        p.element.note(Outcome::Changed, text);
        prefix = 32;
    }
    // "eth0:1" is the old notation for an alias.
    let nic = parameter(p, &["nic"]);
    let (nic, alias) = nic.split_once(':').map_or((nic, None), |(nic, alias)| (nic, Some(alias)));
    let interface = Some(nic.to_owned()).filter(|nic| names::is_interface(nic) && nic != "lo");
    if interface.is_none() && !nic.is_empty() {
        p.element.note(Outcome::Changed, format!("the VIP is assigned to a client-facing interface instead of {nic}"));
    }
    let alias = p.parameters.get(&["iflabel"]).filter(|label| !label.is_empty()).or(alias);
    let label = alias.zip(interface.as_ref()).map(|(alias, interface)| format!("{interface}:{alias}"));
    let label = label.filter(|label| label.len() <= LABEL_MAX && address.is_ipv4());
    if alias.is_some() && label.is_none() {
        p.element.note(Outcome::Changed, "the address has no label, which needs IPv4, `nic` and at most 15 characters");
    }
    p.meta.take(|pair| pair.name == "allow-migrate");
    operations::report_replaced(p, "Baton monitors VIPs continuously");
    Ok(Vip { address, prefix, interface, label })
}

/// Parses a prefix length such as 24 or a netmask such as 255.255.255.0.
fn parse_prefix(text: &str) -> Option<u8> {
    match text.trim().parse::<Ipv4Addr>() {
        Ok(mask) => u8::try_from(u32::from(mask).leading_ones()).ok(),
        Err(_) => text.trim().parse().ok(),
    }
}
