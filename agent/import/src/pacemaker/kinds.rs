//! Translates one primitive into a resource: its kind, keys and timeouts.

use std::net::IpAddr;

use baton_joining::writer::{Section, Value};

use super::{
    super::report::{Outcome, Report},
    resources::{CloneMode, Operation, Primitive},
};

/// The translation of a primitive.
pub(super) enum Translated {
    /// A `[[group.vip]]`, with its interface if that is known.
    Vip { address: IpAddr, prefix: u8, device: Option<String>, label: Option<String> },
    /// A `[[group.resource]]`.
    Resource(Resource),
    /// The primitive was left out, and the reason was reported.
    Nothing,
}

/// A `[[group.resource]]` and the properties that affect its group.
pub(super) struct Resource {
    pub section: Section,
    pub storage: Storage,
    /// Whether the resource runs on all nodes of its group.
    pub replicates: bool,
}

/// The kind of storage that a resource uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Storage {
    /// No known storage.
    None,
    /// A disk that other nodes can access too.
    Shared,
    /// A disk that DRBD replicates.
    Replicated,
}

/// Agents that use shared storage and have no dedicated resource kind.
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
/// systemd generates a unit for each init script in this directory.
pub(super) const INIT_SCRIPTS: &str = "/etc/init.d/";
/// Adapts an init script to a `script` resource by mapping its "not running" status from 3 to 7.
const INIT_AS_SCRIPT: &str =
    "[ \"$1\" = monitor ] || exec \"$0\" \"$1\"; \"$0\" status; s=$?; [ $s -ne 3 ] || s=7; exit $s";
/// The valid range of durations in `[[group.resource]]`, in milliseconds.
const TIMEOUT_RANGE: (u64, u64) = (100, 86_400_000);

/// Formats a duration, clamped to a range.
pub(super) fn duration(ms: u64, (low, high): (u64, u64)) -> String {
    let ms = ms.clamp(low, high);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

/// Returns whether a cloned primitive is a plain service that Baton can run on every node. Other
/// clones are Pacemaker's own infrastructure or cluster filesystems.
pub(super) fn is_service(p: &Primitive) -> bool {
    let translated = translate(p, CloneMode::Single, "", &mut Report::default());
    let plain = |section: &Section| matches!(section.text("kind"), Some("systemd" | "script" | "ocf"));
    let service = matches!(&translated, Translated::Resource(translated) if translated.storage == Storage::None && plain(&translated.section));
    let pacemakers = p.provider == "pacemaker" || ["pingd", "ethmonitor"].contains(&p.agent.as_str());
    service && !pacemakers && p.agent != "Filesystem"
}

/// Translates a primitive. Cloned primitives must satisfy [`is_service`].
pub(super) fn translate(p: &Primitive, spread: CloneMode, name: &str, report: &mut Report) -> Translated {
    let begin = || Section::default().with("name", name);
    let text = |names: &[&str]| p.parameter(names).unwrap_or_default().trim().to_owned();
    let (mut storage, mut replicates) = (Storage::None, false);
    let section = match (p.class.as_str(), p.agent.as_str()) {
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") => return vip(p, report),
        ("ocf", agent) if LOCK_MANAGERS.contains(&agent) => {
            let text = "only one node uses the storage at a time, so no lock manager is needed";
            report.note(p.origin, Outcome::LeftOut, text);
            return Translated::Nothing;
        }
        ("ocf", "remote") => {
            report.note(
                p.origin,
                Outcome::LeftOut,
                "remote nodes are not supported; make the machine a [[voter]], or monitor it with a `check` resource",
            );
            return Translated::Nothing;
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
            // Definitions in libvirt's own directory must not be loaded a second time.
            if config.starts_with("/etc/libvirt/") || !config.starts_with('/') {
                section
            } else {
                section.with("definition", config)
            }
        }
        ("systemd" | "lsb" | "service" | "upstart", agent) => {
            let agent = agent.strip_prefix(INIT_SCRIPTS).unwrap_or(agent);
            if agent.starts_with('/') {
                report.note(
                    p.origin,
                    Outcome::Changed,
                    "systemd has no unit for this init script, so a `script` resource runs it",
                );
                begin().with("kind", "script").with("command", ["/bin/sh", "-c", INIT_AS_SCRIPT, agent])
            } else {
                let whole = [".service", ".target", ".socket", ".timer"].iter().any(|end| agent.ends_with(end));
                if p.class != "systemd" {
                    report.note(p.origin, Outcome::Changed, "uses the unit that systemd generates for the init script");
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
            report.note(p.origin, Outcome::LeftOut, text);
            return Translated::Nothing;
        }
        ("ocf", agent) => {
            if agent == "Filesystem" && disk(p).starts_with("/dev/") {
                storage = Storage::Shared;
            }
            if STORAGE_AGENTS.contains(&agent) {
                storage = Storage::Shared;
            }
            let mut section = begin().with("kind", "ocf").with("agent", format!("ocf:{}:{agent}", p.provider));
            if spread == CloneMode::Promoted {
                section = section.with("role", "promoted");
                // The instances on other nodes are replicas, unless the agent promotes all of them.
                replicates = agent != "galera";
                if replicates {
                    section = section.with("replicas", true);
                } else {
                    report.note(
                        p.origin,
                        Outcome::Changed,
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
            report.note(p.origin, Outcome::LeftOut, text);
            return Translated::Nothing;
        }
    };
    let everywhere = spread == CloneMode::Everywhere;
    let section = if everywhere { section.with("everywhere", true) } else { section };
    Translated::Resource(Resource {
        section: with_operations(p, section, report),
        storage,
        replicates: replicates || everywhere,
    })
}

/// Returns the device of a filesystem, converting the mount options `-L` and `-U`.
fn disk(p: &Primitive) -> String {
    let device = p.parameter(&["device"]).unwrap_or_default().trim();
    let by = |option, key: &str| device.strip_prefix(option).map(|name: &str| format!("{key}={}", name.trim()));
    by("-L", "LABEL").or_else(|| by("-U", "UUID")).unwrap_or_else(|| device.to_owned())
}

/// Returns whether the `filesystem` kind supports this mount.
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

fn vip(p: &Primitive, report: &mut Report) -> Translated {
    let given = p.parameter(&["ip", "ipv6addr"]).unwrap_or_default();
    let (address, own) = given.split_once('/').map_or((given, None), |(address, prefix)| (address, Some(prefix)));
    let Ok(address) = address.trim().parse::<IpAddr>() else {
        report.note(p.origin, Outcome::LeftOut, format!("invalid address \"{given}\"; add a [[group.vip]] manually"));
        return Translated::Nothing;
    };
    if address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        report.note(p.origin, Outcome::LeftOut, format!("{address} cannot be a VIP, because clients cannot reach it"));
        return Translated::Nothing;
    }
    let longest = if address.is_ipv4() { 32 } else { 128 };
    let mask = own
        .or_else(|| p.parameter(&["cidr_netmask", "netmask"]))
        .and_then(prefix)
        .filter(|p| (1..=longest).contains(p));
    if mask.is_none() {
        let text = "no prefix length is set (IPaddr2 took it from the interface), so /32 or /128 is used, which works \
             equally well for clients";
        report.note(p.origin, Outcome::Changed, text);
    }
    let mut prefix = mask.unwrap_or(longest);
    if let IpAddr::V4(v4) = address
        && prefix < 31
        && [0, u32::MAX >> prefix].contains(&(u32::from(v4) & (u32::MAX >> prefix)))
    {
        report.note(
            p.origin,
            Outcome::Changed,
            format!("{address} is not a host address in its /{prefix} subnet, so /32 is used"),
        );
        prefix = 32;
    }
    // "eth0:1" is the old notation for an alias.
    let device =
        p.parameter(&["nic"]).map(|nic| nic.split(':').next().unwrap_or(nic).to_owned()).filter(|nic| !nic.is_empty());
    let label = p.parameter(&["iflabel"]).zip(device.as_ref()).map(|(label, device)| format!("{device}:{label}"));
    let label = label.filter(|label| label.len() <= 15 && address.is_ipv4());
    for operation in &p.operations {
        report.note(operation.origin, Outcome::NotNeeded, "Baton monitors VIPs continuously");
    }
    Translated::Vip { address, prefix, device, label }
}

/// Parses a prefix length such as 24 or a netmask such as 255.255.255.0.
fn prefix(text: &str) -> Option<u8> {
    let text = text.trim();
    match text.parse::<std::net::Ipv4Addr>() {
        Ok(mask) => u8::try_from(u32::from(mask).leading_ones()).ok(),
        Err(_) => text.parse().ok(),
    }
}

/// Adds the operation timeouts, the monitor interval and the failure policy.
fn with_operations(p: &Primitive, mut section: Section, report: &mut Report) -> Section {
    let longest = |names: &[&str]| {
        p.operations.iter().filter(|op| names.contains(&op.name.as_str())).filter_map(|op| op.timeout).max()
    };
    for (key, names) in [("start_timeout", ["start", "promote"]), ("stop_timeout", ["stop", "demote"])] {
        if let Some(ms) = longest(&names).filter(|ms| *ms > 0) {
            section = section.with(key, duration(ms, TIMEOUT_RANGE));
        }
    }
    let monitors = || p.operations.iter().filter(|op| op.name == "monitor" && op.interval > 0);
    if let Some(ms) = longest(&["monitor"]).filter(|ms| *ms > 0) {
        section = section.with("monitor_timeout", duration(ms, TIMEOUT_RANGE));
    }
    if let Some(ms) = monitors().map(|op| op.interval).min() {
        section = section.with("monitor_interval", duration(ms, TIMEOUT_RANGE));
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
            report.note(operation.origin, Outcome::Changed, text);
        }
    }
    section
}
