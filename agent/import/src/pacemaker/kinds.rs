//! One resource of Pacemaker as one of Baton's: its kind, its keys, its times.

use std::net::IpAddr;

use super::{
    super::{
        draft::{Section, Value},
        ledger::{Fate, Ledger},
    },
    resources::{Operation, Primitive, Spread},
};

/// What becomes of a resource.
pub(super) enum Made {
    /// An address: `[[group.vip]]`, with its device if that is known.
    Vip { address: IpAddr, prefix: u8, device: Option<String>, label: Option<String> },
    /// A `[[group.resource]]`.
    Resource(Resource),
    /// Nothing, and it was noted why.
    Nothing,
}

/// A `[[group.resource]]`, and what its group must know of it.
pub(super) struct Resource {
    pub section: Section,
    pub storage: Storage,
    /// Whether it runs on all nodes of its group.
    pub replicates: bool,
}

/// What it does to disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Storage {
    /// Nothing that is known.
    None,
    /// It takes a disk that others may reach.
    Shared,
    /// DRBD replicates it.
    Replicated,
}

/// Agents that take storage, but for those that have kinds of their own.
const TAKES_STORAGE: [&str; 11] = [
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
/// What only makes sense on all nodes at once, for storage that all of them have.
const SHARED_BY_ALL: [&str; 5] = ["controld", "clvm", "clvmd", "lvmlockd", "o2cb"];
/// systemd has a unit for each init script in here.
pub(super) const INIT_SCRIPTS: &str = "/etc/init.d/";
/// Calls an init script as a `script` is called: what does not run is 3 there, and 7 here.
const INIT_AS_SCRIPT: &str =
    "[ \"$1\" = monitor ] || exec \"$0\" \"$1\"; \"$0\" status; s=$?; [ $s -ne 3 ] || s=7; exit $s";
/// Limits of times in `[[group.resource]]`, in milliseconds.
const TIMES: (u64, u64) = (100, 86_400_000);

/// A duration of Baton's, within its limits.
pub(super) fn duration(ms: u64, (low, high): (u64, u64)) -> String {
    let ms = ms.clamp(low, high);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

/// Whether a clone of it is a plain service, which Baton runs on every node. The others are Pacemaker's own means, or storage that all nodes
/// have at once.
pub(super) fn is_service(p: &Primitive) -> bool {
    let made = make(p, Spread::One, "", &mut Ledger::default());
    let plain = |section: &Section| matches!(section.text("kind"), Some("systemd" | "script" | "ocf"));
    let service = matches!(&made, Made::Resource(made) if made.storage == Storage::None && plain(&made.section));
    let pacemakers = p.provider == "pacemaker" || ["pingd", "ethmonitor"].contains(&p.agent.as_str());
    service && !pacemakers && p.agent != "Filesystem"
}

/// Translates a resource; of clones only those that [`is_service`] accepts.
pub(super) fn make(p: &Primitive, spread: Spread, name: &str, ledger: &mut Ledger) -> Made {
    let begin = || Section::default().with("name", name);
    let text = |names: &[&str]| p.parameter(names).unwrap_or_default().trim().to_owned();
    let (mut storage, mut replicates) = (Storage::None, false);
    let section = match (p.class.as_str(), p.agent.as_str()) {
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") => return vip(p, ledger),
        ("ocf", agent) if SHARED_BY_ALL.contains(&agent) => {
            let text = "only one node uses the storage at a time, so no lock manager is needed";
            ledger.note(p.place, Fate::Left, text);
            return Made::Nothing;
        }
        ("ocf", "remote") => {
            ledger.note(
                p.place,
                Fate::Left,
                "remote nodes are not supported; make the machine a [[voter]], or monitor it with a `check` resource",
            );
            return Made::Nothing;
        }
        ("ocf", "drbd") => {
            (storage, replicates) = (Storage::Replicated, true);
            begin().with("kind", "drbd").with("resource", text(&["drbd_resource"]))
        }
        ("ocf", "Filesystem") if is_plain_mount(p) => {
            let (kind, options) = (text(&["fstype"]), text(&["options"]));
            if !is_network(&kind) {
                storage = Storage::Shared;
            }
            let mount = text(&["directory"]);
            let mount = if mount.len() > 1 { mount.trim_end_matches('/').to_owned() } else { mount };
            let section = begin().with("kind", "filesystem").with("device", disk(p)).with("mount", mount);
            let section = section.with("type", kind);
            if options.is_empty() { section } else { section.with("options", options) }
        }
        ("ocf", "LVM" | "LVM-activate") => {
            storage = Storage::Shared;
            let section = begin().with("kind", "lvm").with("vg", text(&["volgrpname", "vgname"]));
            match p.parameter(&["lvname"]).filter(|volume| !volume.is_empty()) {
                Some(volume) => section.with("volumes", [volume]),
                None => section,
            }
        }
        ("ocf", "VirtualDomain") if is_qemu(p) => {
            storage = Storage::Shared;
            let config = text(&["config"]);
            let domain = config.rsplit('/').next().unwrap_or_default();
            let domain = domain.strip_suffix(".xml").unwrap_or(domain).to_owned();
            let section = begin().with("kind", "libvirt").with("domain", domain);
            // libvirt's own files are not to be read beside it.
            if config.starts_with("/etc/libvirt/") || !config.starts_with('/') {
                section
            } else {
                section.with("definition", config)
            }
        }
        ("systemd" | "lsb" | "service" | "upstart", agent) => {
            let agent = agent.strip_prefix(INIT_SCRIPTS).unwrap_or(agent);
            if agent.starts_with('/') {
                ledger.note(
                    p.place,
                    Fate::Changed,
                    "systemd has no unit for this init script, so a `script` resource runs it",
                );
                begin().with("kind", "script").with("command", ["/bin/sh", "-c", INIT_AS_SCRIPT, agent])
            } else {
                let whole = [".service", ".target", ".socket", ".timer"].iter().any(|end| agent.ends_with(end));
                if p.class != "systemd" {
                    ledger.note(p.place, Fate::Changed, "uses the unit that systemd generates for the init script");
                }
                let unit = if whole { agent.to_owned() } else { format!("{agent}.service") };
                begin().with("kind", "systemd").with("unit", unit)
            }
        }
        ("ocf", agent) if agent.contains('/') => {
            let text = format!(
                "{agent} is not a valid agent name; install the agent in /usr/lib/ocf/resource.d and add an `ocf` \
                 resource"
            );
            ledger.note(p.place, Fate::Left, text);
            return Made::Nothing;
        }
        ("ocf", agent) => {
            if agent == "Filesystem" && disk(p).starts_with("/dev/") {
                storage = Storage::Shared;
            }
            if TAKES_STORAGE.contains(&agent) {
                storage = Storage::Shared;
            }
            let mut section = begin().with("kind", "ocf").with("agent", format!("ocf:{}:{agent}", p.provider));
            if spread == Spread::Promoted {
                section = section.with("role", "promoted");
                // Its instances on the other nodes are replicas, but for agents that promote all of them.
                replicates = agent != "galera";
                if replicates {
                    section = section.with("replicas", true);
                } else {
                    ledger.note(
                        p.place,
                        Fate::Changed,
                        "the resource now runs on only one node; consider running it under systemd on every node, \
                         behind HAProxy",
                    );
                }
            }
            let known = |(name, _): &&(String, String)| {
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
            };
            let parameters: Vec<(String, Value)> =
                p.parameters.iter().filter(known).map(|(name, value)| (name.clone(), value.clone().into())).collect();
            if parameters.is_empty() { section } else { section.with("parameters", Value::Table(parameters)) }
        }
        _ => {
            let text = format!(
                "{} is not supported; use a `script` resource (docs/reference/resources/script.md)",
                p.full_name()
            );
            ledger.note(p.place, Fate::Left, text);
            return Made::Nothing;
        }
    };
    let everywhere = spread == Spread::Everywhere;
    let section = if everywhere { section.with("everywhere", true) } else { section };
    Made::Resource(Resource { section: times(p, section, ledger), storage, replicates: replicates || everywhere })
}

/// What a filesystem is on; `-L data` and `-U …` are options of mount.
fn disk(p: &Primitive) -> String {
    let device = p.parameter(&["device"]).unwrap_or_default().trim();
    let by = |option, key: &str| device.strip_prefix(option).map(|name: &str| format!("{key}={}", name.trim()));
    by("-L", "LABEL").or_else(|| by("-U", "UUID")).unwrap_or_else(|| device.to_owned())
}

/// Whether the kind `filesystem` can mount it.
fn is_plain_mount(p: &Primitive) -> bool {
    let kind = p.parameter(&["fstype"]).unwrap_or_default();
    let foreign = |option: &str| {
        ["bind", "rbind", "move", "remount", "loop", "shared", "private", "slave"].contains(&option)
            || option.is_empty()
    };
    let options = p.parameter(&["options"]).unwrap_or("defaults");
    let whole = |name: &str| p.parameter(&[name]).is_some_and(|path| path.starts_with('/'));
    let device = disk(p);
    let named = device.starts_with("/dev/") || is_network(kind) || device.contains('=') && !device.starts_with('-');
    !kind.is_empty()
        && kind != "none"
        && kind != "zfs"
        && whole("directory")
        && named
        && !options.split(',').any(foreign)
}

fn is_network(kind: &str) -> bool {
    ["nfs", "nfs4", "cifs", "smb3", "glusterfs", "ceph", "9p"].contains(&kind)
}

fn is_qemu(p: &Primitive) -> bool {
    let local = p.parameter(&["hypervisor"]).is_none_or(|uri| uri.is_empty() || uri == "qemu:///system");
    local && p.parameter(&["config"]).is_some_and(|config| !config.is_empty())
}

fn vip(p: &Primitive, ledger: &mut Ledger) -> Made {
    let given = p.parameter(&["ip", "ipv6addr"]).unwrap_or_default();
    let (address, own) = given.split_once('/').map_or((given, None), |(address, prefix)| (address, Some(prefix)));
    let Ok(address) = address.trim().parse::<IpAddr>() else {
        ledger.note(p.place, Fate::Left, format!("invalid address \"{given}\"; add a [[group.vip]] manually"));
        return Made::Nothing;
    };
    if address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        ledger.note(p.place, Fate::Left, format!("{address} cannot be a VIP, because clients cannot reach it"));
        return Made::Nothing;
    }
    let longest = if address.is_ipv4() { 32 } else { 128 };
    let mask = own
        .or_else(|| p.parameter(&["cidr_netmask", "netmask"]))
        .and_then(prefix)
        .filter(|p| (1..=longest).contains(p));
    if mask.is_none() {
        let text = "no prefix length is set (IPaddr2 took it from the interface), so /32 or /128 is used, which works \
             equally well for clients";
        ledger.note(p.place, Fate::Changed, text);
    }
    let mut prefix = mask.unwrap_or(longest);
    if let IpAddr::V4(v4) = address
        && prefix < 31
        && [0, u32::MAX >> prefix].contains(&(u32::from(v4) & (u32::MAX >> prefix)))
    {
        ledger.note(
            p.place,
            Fate::Changed,
            format!("{address} is not a host address in its /{prefix} subnet, so /32 is used"),
        );
        prefix = 32;
    }
    // "eth0:1" is an old name of an alias.
    let device =
        p.parameter(&["nic"]).map(|nic| nic.split(':').next().unwrap_or(nic).to_owned()).filter(|nic| !nic.is_empty());
    let label = p.parameter(&["iflabel"]).zip(device.as_ref()).map(|(label, device)| format!("{device}:{label}"));
    let label = label.filter(|label| label.len() <= 15 && address.is_ipv4());
    for operation in &p.operations {
        ledger.note(operation.place, Fate::Needless, "Baton monitors VIPs continuously");
    }
    Made::Vip { address, prefix, device, label }
}

/// 24, or 255.255.255.0.
fn prefix(text: &str) -> Option<u8> {
    let text = text.trim();
    match text.parse::<std::net::Ipv4Addr>() {
        Ok(mask) => u8::try_from(u32::from(mask).leading_ones()).ok(),
        Err(_) => text.parse().ok(),
    }
}

/// Adds how long its actions may take, and what its failures mean.
fn times(p: &Primitive, mut section: Section, ledger: &mut Ledger) -> Section {
    let longest = |names: &[&str]| {
        p.operations.iter().filter(|op| names.contains(&op.name.as_str())).filter_map(|op| op.timeout).max()
    };
    for (key, names) in [("start_timeout", ["start", "promote"]), ("stop_timeout", ["stop", "demote"])] {
        if let Some(ms) = longest(&names).filter(|ms| *ms > 0) {
            section = section.with(key, duration(ms, TIMES));
        }
    }
    let looks = || p.operations.iter().filter(|op| op.name == "monitor" && op.interval > 0);
    if let Some(ms) = longest(&["monitor"]).filter(|ms| *ms > 0) {
        section = section.with("monitor_timeout", duration(ms, TIMES));
    }
    if let Some(ms) = looks().map(|op| op.interval).min() {
        section = section.with("monitor_interval", duration(ms, TIMES));
    }
    let ignored = |op: &Operation| op.on_fail == "ignore" && op.name == "monitor";
    if p.operations.iter().any(ignored) {
        section = section.with("on_failure", "ignore");
    }
    for operation in p.operations.iter().filter(|op| !ignored(op)) {
        if !["", "restart"].contains(&operation.on_fail.as_str()) {
            let text = format!(
                "on-fail={} is not supported; a failed resource is restarted, then moved, and a resource that fails \
                 to stop blocks its group",
                operation.on_fail
            );
            ledger.note(operation.place, Fate::Changed, text);
        }
    }
    section
}
