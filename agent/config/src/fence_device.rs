//! `[[fence_device]]`: what switches a node off from outside, by a fence agent (`fence_ipmilan`, `fence_redfish`, `fence_virsh`, …).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;
use toml::de::DeValue;

use super::{
    cluster::{check_duration, check_name},
    diagnostic::{Mistakes, did_you_mean},
    model::{Fence, Group, Voter},
    parameters,
    raw::RawGroup,
    reader::{At, Table, as_string},
};
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos, Role, VoterId};
use baton_host::secrets::is_telling;

/// How long one attempt may take, unless the file says otherwise: as long as the agents themselves wait for the slowest machines.
const TIMEOUT: Nanos = 60_000 * MILLISECOND;
const TIMEOUTS: (Nanos, Nanos) = (1_000 * MILLISECOND, 600_000 * MILLISECOND);
/// So often a device that failed is tried again, unless the file says otherwise.
const RETRIES: u32 = 1;
const RETRIES_MAX: i64 = 10;
const LEVELS_MAX: i64 = 9;
/// How a secret in systemd's keeping is written.
const CREDENTIAL: &str = "credential:";
/// What Baton itself tells an agent, and what to write instead.
const RESERVED: [(&str, &str); 5] = [
    ("action", "remove it; Baton sets the action"),
    ("option", "remove it; Baton sets the action"),
    ("nodename", "remove it; Baton passes the node name"),
    ("plug", "set each node's plug with `plugs = { lb1 = \"3\" }`"),
    ("port", "set each node's plug with `plugs = { lb1 = \"3\" }`"),
];
/// Secrets that do not sound like one: the key of IPMI's second version, and the password of SNMP's first.
const QUIET_SECRETS: [&str; 3] = ["hexadecimal_kg", "community", "snmp_community"];

/// A device that switches nodes off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FenceDevice {
    /// Its name, as no other device has.
    pub name: String,
    /// The fence agent: its name, or its path.
    pub agent: PathBuf,
    /// Whom it switches off, each with the plugs that all must be off; none where the device is the node's own.
    pub nodes: BTreeMap<VoterId, Vec<String>>,
    /// What the agent is told, by its own names.
    pub parameters: BTreeMap<String, String>,
    /// The same, for what must not stand in the file: where it is read when it is needed.
    pub secrets: BTreeMap<String, Secret>,
    /// Devices of the first level are tried first; those of one level must all succeed.
    pub level: u32,
    /// How long one attempt may take, ns.
    pub timeout_ns: Nanos,
    /// Whether `timeout_ns` is the default, which is raised to what the agent itself needs.
    #[serde(skip)]
    pub default_timeout: bool,
    /// How often it is tried again after a failure.
    pub retries: u32,
}

/// Where a secret is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Secret {
    /// In a file, in its first line.
    File(PathBuf),
    /// With systemd, under this name (`LoadCredential=` of the unit).
    Credential(String),
}

impl FenceDevice {
    /// How long one attempt may take.
    pub fn timeout(&self) -> Duration {
        Duration::from_nanos(self.timeout_ns)
    }
}

/// `[[fence_device]]`
#[derive(Debug)]
pub(super) struct RawFenceDevice {
    span: Range<usize>,
    name: Option<At<String>>,
    agent: Option<At<String>>,
    nodes: Option<At<Vec<At<String>>>>,
    plugs: Vec<(At<String>, Vec<At<String>>)>,
    parameters: Vec<(At<String>, At<String>)>,
    secrets: Vec<(At<String>, At<String>)>,
    level: Option<At<i64>>,
    timeout: Option<At<String>>,
    retries: Option<At<i64>>,
}

impl RawFenceDevice {
    pub fn read(mut t: Table<'_, '_>, m: &mut Mistakes<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            name: t.required(m, "name", "give the device a unique name, such as `name = \"ipmi-lb1\"`"),
            agent: t.required(m, "agent", "set the fence agent, such as `agent = \"fence_ipmilan\"`"),
            nodes: t.strings(m, "nodes", "[\"lb1\"]"),
            plugs: read_plugs(&mut t, m),
            parameters: parameters::read(&mut t, m, "parameters", "{ ip = \"10.9.0.1\", username = \"baton\" }"),
            secrets: parameters::read(&mut t, m, "secrets", "{ password = \"/etc/baton/ipmi-lb1.password\" }"),
            level: t.integer(m, "level", 1, LEVELS_MAX),
            timeout: t.string(m, "timeout"),
            retries: t.integer(m, "retries", 0, RETRIES_MAX),
        };
        if t.any("nodes").is_none() && t.any("plugs").is_none() {
            t.missing(m, "nodes", "list the nodes that the device can power off, such as `nodes = [\"lb1\"]`");
        }
        t.finish(m);
        raw
    }
}

/// `plugs = { lb1 = "3", lb2 = ["4", "5"] }`
fn read_plugs(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Vec<(At<String>, Vec<At<String>>)> {
    let Some(plugs) = t.table_at(m, "plugs", "{ lb1 = \"3\", lb2 = [\"4\", \"5\"] }") else { return Vec::new() };
    let mut found = Vec::new();
    for (node, value) in plugs.entries() {
        let given = match value.value {
            DeValue::Array(items) => {
                let items = items.iter().map(|item| At { value: item.get_ref(), span: item.span() });
                items.filter_map(|item| as_string(m, "`plugs`", &node.value, &item)).collect()
            }
            _ => as_string(m, "`plugs`", &node.value, &value).into_iter().collect::<Vec<_>>(),
        };
        if matches!(value.value, DeValue::Array(items) if items.is_empty()) {
            m.error(&value.span, format!("\"{}\" has no plug", node.value), "specify the plug, or remove the node");
        }
        found.push((node, given));
    }
    found
}

/// Checks all devices against the voters, and against one another.
pub(super) fn check(
    raw: &[RawFenceDevice],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Mistakes<'_>,
) -> Vec<FenceDevice> {
    let mut names = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "fence device name", m);
        if !names.insert(&name.value) {
            let message = format!("duplicate fence device name \"{}\"", name.value);
            m.error(&name.span, message, "use a unique name");
        }
    }
    let devices: Vec<_> = raw.iter().filter_map(|r| Some((r, check_one(r, voters, m)?))).collect();
    check_outlets(&devices, voters, m);
    devices.into_iter().map(|(_, device)| device).collect()
}

/// Each node of a group that is fenced so must have a device.
pub(super) fn check_groups(
    raw: &[RawGroup],
    groups: &BTreeMap<GroupId, Group>,
    devices: &[FenceDevice],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Mistakes<'_>,
) {
    for r in raw {
        let group = r.name.as_ref().and_then(|name| groups.get(&GroupId::new(&name.value)));
        let fenced = group.filter(|group| group.fence.contains(&Fence::Device));
        let (Some(group), Some(given)) = (fenced, &r.fence) else { continue };
        let lacks = group.nodes.iter().find(|node| !devices.iter().any(|device| device.nodes.contains_key(node)));
        if let Some(name) = lacks.and_then(|node| voters.get(node)).map(|voter| &voter.name) {
            let message =
                format!("group \"{}\" uses \"device\" fencing, but no fence device can power off {name}", group.id);
            let help = format!(
                "add a [[fence_device]] section with `nodes = [\"{name}\"]` and an `agent`, such as \
                 \"fence_ipmilan\"; see docs/how-to/fencing.md for examples"
            );
            m.error(&given.span, message, help);
        }
    }
}

fn check_one(r: &RawFenceDevice, voters: &BTreeMap<VoterId, Voter>, m: &mut Mistakes<'_>) -> Option<FenceDevice> {
    let nodes = check_nodes(r, voters, m);
    for (name, value) in &r.parameters {
        check_parameter(name, value, m);
    }
    let timeout = r.timeout.as_ref().and_then(|t| check_duration(t, "timeout", TIMEOUTS, m));
    let secrets = r.secrets.iter().filter_map(|(name, place)| {
        if r.parameters.iter().any(|(given, _)| given.value == name.value) {
            let message = format!("`{}` is set in both `parameters` and `secrets`", name.value);
            m.error(&name.span, message, "remove one of them");
        }
        Some((name.value.clone(), check_secret(name, place, m)?))
    });
    let secrets = secrets.collect();
    let agent = r.agent.as_ref()?;
    check_agent(agent, m);
    let small = |given: &Option<At<i64>>| given.as_ref().and_then(|n| u32::try_from(n.value).ok());
    Some(FenceDevice {
        name: r.name.as_ref()?.value.clone(),
        agent: PathBuf::from(&agent.value),
        nodes,
        parameters: r.parameters.iter().map(|(name, value)| (name.value.clone(), value.value.clone())).collect(),
        secrets,
        level: small(&r.level).unwrap_or(1),
        timeout_ns: timeout.unwrap_or(TIMEOUT),
        default_timeout: timeout.is_none(),
        retries: small(&r.retries).unwrap_or(RETRIES),
    })
}

fn check_agent(agent: &At<String>, m: &mut Mistakes<'_>) {
    let path = Path::new(&agent.value);
    let named = !agent.value.contains('/') && agent.value.starts_with("fence_");
    if !(named || path.is_absolute()) || agent.value.contains(['\0', '\n']) {
        let help = match agent.value.rsplit([':', '/']).next() {
            Some(name) if name.starts_with("fence_") => format!("use `agent = \"{name}\"`"),
            _ => "use an agent name such as \"fence_ipmilan\" (Debian package `fence-agents`), or an absolute path"
                .to_owned(),
        };
        m.error(&agent.span, format!("invalid fence agent \"{}\"", agent.value.escape_debug()), help);
    }
}

/// Whom it switches off, by `nodes` and `plugs`.
fn check_nodes(
    r: &RawFenceDevice,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Mistakes<'_>,
) -> BTreeMap<VoterId, Vec<String>> {
    let mut nodes = BTreeMap::new();
    let listed = r.nodes.as_ref().map(|n| n.value.as_slice()).unwrap_or_default();
    if let Some(given) = r.nodes.as_ref().filter(|n| n.value.is_empty()) {
        m.error(
            &given.span,
            "`nodes` is empty, so the device cannot fence any node",
            "list at least one node, such as `nodes = [\"lb1\"]`",
        );
    }
    for name in listed.iter().chain(r.plugs.iter().map(|(node, _)| node)) {
        let Some(voter) = voters.values().find(|v| *v.name == name.value) else {
            let hint = did_you_mean(&name.value, voters.values().map(|v| &*v.name));
            let known = voters.values().map(|v| &*v.name).collect::<Vec<_>>().join(", ");
            m.error(&name.span, format!("unknown node \"{}\"{hint}", name.value), format!("the members are: {known}"));
            continue;
        };
        if voter.role == Role::Arbiter {
            let message = format!("\"{}\" is an arbiter and does not need fencing", name.value);
            m.error(&name.span, message, "remove it; an arbiter runs no groups");
        }
        let plugs = r.plugs.iter().filter(|(node, _)| node.value == name.value).flat_map(|(_, plugs)| plugs);
        nodes.insert(voter.id, plugs.map(|plug| plug.value.clone()).collect());
    }
    for plug in r.plugs.iter().flat_map(|(_, plugs)| plugs) {
        if plug.value.is_empty() || plug.value.chars().any(char::is_control) {
            m.error(
                &plug.span,
                format!("invalid plug \"{}\"", plug.value.escape_debug()),
                "use the name or number that the device uses for the plug",
            );
        }
    }
    nodes
}

fn check_parameter(name: &At<String>, value: &At<String>, m: &mut Mistakes<'_>) {
    if let Some((_, help)) = RESERVED.iter().find(|(reserved, _)| *reserved == name.value) {
        m.error(&name.span, format!("`{}` is not allowed in `parameters`", name.value), *help);
    } else if is_secret(&name.value) {
        let help = format!(
            "store it in a file that only root can read and set `secrets = {{ {} = \"/etc/baton/NAME\" }}`, or use \
             \"{CREDENTIAL}NAME\" for a systemd credential. Change the secret if this file was ever shared",
            name.value
        );
        m.error(
            &name.span,
            format!("`{}` is a secret and must not be stored in the configuration file", name.value),
            help,
        );
    } else if value.value.chars().any(char::is_control) {
        // An agent reads a parameter a line.
        let message = format!("parameter `{}` contains a line break or another control character", name.value);
        m.error(&value.span, message, "put the value on one line");
    }
}

/// Whether a parameter of this name is a secret, and not the place of one.
fn is_secret(name: &str) -> bool {
    let place = ["_script", "_file", "_path", "-script", "-file", "-path"].iter().any(|end| name.ends_with(end));
    !place && (is_telling(name) || QUIET_SECRETS.contains(&name))
}

fn check_secret(name: &At<String>, place: &At<String>, m: &mut Mistakes<'_>) -> Option<Secret> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match place.value.strip_prefix(CREDENTIAL) {
        Some(id) if !id.is_empty() && !id.starts_with('.') && id.chars().all(fits) => {
            Some(Secret::Credential(id.to_owned()))
        }
        None if Path::new(&place.value).is_absolute() => Some(Secret::File(PathBuf::from(&place.value))),
        _ => {
            // It may be the secret itself: the message must not repeat it.
            let message = format!("invalid location for secret `{}`", name.value);
            let help = format!("use the absolute path of a file, or \"{CREDENTIAL}NAME\" for a systemd credential");
            m.error(&place.span, message, help);
            None
        }
    }
}

/// One outlet must not stand for two nodes: whoever fences one would switch off the other.
fn check_outlets(devices: &[(&RawFenceDevice, FenceDevice)], voters: &BTreeMap<VoterId, Voter>, m: &mut Mistakes<'_>) {
    let name_of = |id: &VoterId| voters.get(id).map_or("?", |v| &*v.name);
    let mut taken = BTreeMap::new();
    for (raw, device) in devices {
        for (node, plugs) in &device.nodes {
            let plugs = if plugs.is_empty() { vec![""] } else { plugs.iter().map(String::as_str).collect() };
            for plug in plugs {
                let other =
                    taken.insert((&device.agent, &device.parameters, plug), *node).filter(|other| other != node);
                let Some(other) = other else { continue };
                let (node, other) = (name_of(node), name_of(&other));
                let outlet = if plug.is_empty() { "device".to_owned() } else { format!("plug \"{plug}\"") };
                let message = format!("\"{}\" powers off {other} and {node} through the same {outlet}", device.name);
                let help = format!(
                    "fencing {node} would also power off {other}; give each node a device with different \
                     `parameters`, or a separate plug with `plugs = {{ {other} = \"1\", {node} = \"2\" }}`"
                );
                m.error(&raw.span, message, help);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Secret, tests::mistakes, tests::parsed};

    const DEVICE: &str = "\n[[fence_device]]\nname = \"ipmi-lb1\"\nagent = \"fence_ipmilan\"\n";

    #[test]
    fn a_device_is_read_with_its_plugs_and_the_places_of_its_secrets() {
        let config = parsed(&format!(
            "{DEVICE}nodes = [\"lb1\"]\nparameters = {{ ip = \"10.9.0.1\", lanplus = true, ipport = 623 }}\n\
             secrets = {{ password = \"/etc/baton/ipmi\" }}\n\
             [[fence_device]]\nname = \"pdu\"\nagent = \"/opt/fence_pdu\"\nlevel = 2\nretries = 0\ntimeout = \"5s\"\n\
             plugs = {{ lb1 = [\"1\", \"2\"], lb2 = \"3\" }}\nsecrets = {{ password = \"credential:pdu\" }}\n"
        ));
        let [ipmi, pdu] = &config.shared.fence_devices[..] else { panic!("{config:?}") };
        assert_eq!(ipmi.parameters["lanplus"], "true");
        assert_eq!((ipmi.level, ipmi.retries, ipmi.timeout().as_secs()), (1, 1, 60));
        assert_eq!(ipmi.secrets["password"], Secret::File("/etc/baton/ipmi".into()));
        assert_eq!(pdu.secrets["password"], Secret::Credential("pdu".into()));
        let plugs: Vec<_> = pdu.nodes.values().map(|plugs| plugs.join("+")).collect();
        assert_eq!((plugs, pdu.timeout().as_secs()), (vec!["1+2".to_owned(), "3".to_owned()], 5));
    }

    #[test]
    fn a_password_in_the_file_is_refused_and_repeated_nowhere() {
        for line in ["parameters = { password = \"s3cret\" }", "parameters = { hexadecimal_kg = \"s3cret\" }"] {
            let told = mistakes(&format!("{DEVICE}nodes = [\"lb1\"]\n{line}\n"));
            assert!(matches!(&told[..], [one] if one.contains("is a secret") && !one.contains("s3cret")), "{told:?}");
        }
        let told = mistakes(&format!("{DEVICE}nodes = [\"lb1\"]\nsecrets = {{ password = \"s3cret\" }}\n"));
        assert!(
            matches!(&told[..], [one] if one.contains("invalid location for secret") && !one.contains("s3cret")),
            "{told:?}"
        );
        assert_eq!(
            mistakes(&format!("{DEVICE}nodes = [\"lb1\"]\nparameters = {{ password_script = \"/x\" }}\n")),
            [""; 0]
        );
    }

    #[test]
    fn one_outlet_for_two_nodes_is_refused() {
        let same = "parameters = { ip = \"10.9.0.1\" }\n";
        let two = |second: &str| {
            let other = DEVICE.replace("ipmi-lb1", "ipmi-lb2");
            mistakes(&format!("{DEVICE}nodes = [\"lb1\"]\n{same}{other}nodes = [\"lb2\"]\n{second}"))
        };
        let told = two(same);
        assert!(matches!(&told[..], [one] if one.contains("lb1 and lb2 through the same device")), "{told:?}");
        assert_eq!(two("parameters = { ip = \"10.9.0.2\" }\n"), [""; 0]);
        let told = mistakes(&format!("{DEVICE}nodes = [\"lb1\", \"lb2\"]\n{same}"));
        assert!(matches!(&told[..], [one] if one.contains("through the same device")), "{told:?}");
        let told = mistakes(&format!("{DEVICE}plugs = {{ lb1 = \"1\", lb2 = [\"2\", \"1\"] }}\n{same}"));
        assert!(matches!(&told[..], [one] if one.contains("through the same plug \"1\"")), "{told:?}");
    }

    #[test]
    fn a_group_that_is_fenced_by_devices_needs_one_for_each_node() {
        let group = "\n[[group]]\nname = \"db\"\nfence = [\"device\"]\n[[group.resource]]\nname = \"data\"\n\
            kind = \"filesystem\"\ndevice = \"/dev/sdb1\"\nmount = \"/srv\"\ntype = \"ext4\"\n";
        let told = mistakes(&format!("{DEVICE}nodes = [\"lb1\"]\n{group}"));
        assert!(matches!(&told[..], [one] if one.contains("no fence device can power off lb2")), "{told:?}");
        assert_eq!(mistakes(&format!("{DEVICE}plugs = {{ lb1 = \"1\", lb2 = \"2\" }}\n{group}")), [""; 0]);
    }

    #[test]
    fn what_makes_no_device_is_refused_with_the_way_out() {
        for (lines, expected) in [
            ("", "is missing `nodes`"),
            ("nodes = []", "cannot fence any node"),
            ("nodes = [\"lbl\"]", "unknown node \"lbl\" (did you mean \"lb1\"?)"),
            ("nodes = [\"arbiter\"]", "is an arbiter"),
            ("nodes = [\"lb1\"]\nparameters = { action = \"off\" }", "`action` is not allowed in `parameters`"),
            ("nodes = [\"lb1\"]\nparameters = { port = 3 }", "`port` is not allowed in `parameters`"),
            ("nodes = [\"lb1\"]\nparameters = { ip = \"a\\naction=on\" }", "contains a line break"),
            ("nodes = [\"lb1\"]\ntimeout = \"5ms\"", "out of range"),
        ] {
            let told = mistakes(&format!("{DEVICE}{lines}\n"));
            assert!(matches!(&told[..], [one] if one.contains(expected)), "{lines}: {told:?}");
        }
        let told = mistakes(
            &DEVICE.replace("fence_ipmilan", "stonith:fence_ipmilan").replace("agent", "nodes = [\"lb1\"]\nagent"),
        );
        assert!(matches!(&told[..], [one] if one.contains("invalid fence agent")), "{told:?}");
    }
}
