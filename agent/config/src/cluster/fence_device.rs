//! Validates `[[fence_device]]`: a device that powers off a node through a fence agent, such as
//! `fence_ipmilan`, `fence_redfish` or `fence_virsh`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;
use toml::de::DeValue;

use crate::{
    cluster::check_name,
    model::{Fence, Group, Voter},
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        raw::RawGroup,
        reader::{Located, Table, as_string},
        values::{self, check_duration},
    },
};
use baton_host::secrets::is_secret_fence_parameter;
use baton_types::ids::{GroupId, MILLISECOND, Nanos, Role, VoterId};

/// The default time limit of one attempt, which matches how long fence agents wait for the slowest
/// machines.
const DEFAULT_TIMEOUT: Nanos = 60_000 * MILLISECOND;
const TIMEOUT_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 600_000 * MILLISECOND);
const DEFAULT_RETRIES: u32 = 1;
const RETRIES_MAX: i64 = 10;
const LEVELS_MAX: i64 = 9;
/// The prefix of a secret that is stored as a systemd credential.
const CREDENTIAL_PREFIX: &str = "credential:";
/// The parameters that Baton sets itself, each with the help text for a file that sets it.
const RESERVED: [(&str, &str); 5] = [
    ("action", "remove it; Baton sets the action"),
    ("option", "remove it; Baton sets the action"),
    ("nodename", "remove it; Baton passes the node name"),
    ("plug", "set each node's plug with `plugs = { lb1 = \"3\" }`"),
    ("port", "set each node's plug with `plugs = { lb1 = \"3\" }`"),
];

/// A device that powers off nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FenceDevice {
    /// The unique name of the device.
    pub name: String,
    /// The name or path of the fence agent.
    pub agent: PathBuf,
    /// The nodes that the device can power off, each with the plugs that must all be off. The list
    /// is empty if the device belongs to the node, as a BMC does.
    pub nodes: BTreeMap<VoterId, Vec<String>>,
    /// The parameters that are passed to the fence agent.
    pub parameters: BTreeMap<String, String>,
    /// Parameters that must not be in the file, each with the location from which it is read when
    /// needed.
    pub secrets: BTreeMap<String, Secret>,
    /// Lower levels are tried first. All devices of one level must succeed.
    pub level: u32,
    /// The time limit of one attempt, in nanoseconds.
    pub timeout_ns: Nanos,
    /// Whether `timeout_ns` is the default, which is raised to what the agent itself needs.
    #[serde(skip)]
    pub default_timeout: bool,
    /// The number of retries after a failed attempt.
    pub retries: u32,
}

/// The location of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Secret {
    /// The first line of a file.
    File(PathBuf),
    /// A systemd credential with this name (`LoadCredential=` in the unit).
    Credential(String),
}

impl FenceDevice {
    /// Returns the time limit of one attempt.
    pub fn timeout(&self) -> Duration {
        Duration::from_nanos(self.timeout_ns)
    }
}

/// `[[fence_device]]`
#[derive(Debug)]
pub(crate) struct RawFenceDevice {
    span: Range<usize>,
    name: Option<Located<String>>,
    agent: Option<Located<String>>,
    nodes: Option<Located<Vec<Located<String>>>>,
    plugs: Vec<(Located<String>, Vec<Located<String>>)>,
    parameters: Vec<(Located<String>, Located<String>)>,
    secrets: Vec<(Located<String>, Located<String>)>,
    level: Option<Located<i64>>,
    timeout: Option<Located<String>>,
    retries: Option<Located<i64>>,
}

impl RawFenceDevice {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            name: t.required(m, "name", "give the device a unique name, such as `name = \"ipmi-lb1\"`"),
            agent: t.required(m, "agent", "set the fence agent, such as `agent = \"fence_ipmilan\"`"),
            nodes: t.strings(m, "nodes", "[\"lb1\"]"),
            plugs: read_plugs(&mut t, m),
            parameters: values::parameters(&mut t, m, "parameters", "{ ip = \"10.9.0.1\", username = \"baton\" }"),
            secrets: values::parameters(&mut t, m, "secrets", "{ password = \"/etc/baton/ipmi-lb1.password\" }"),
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

/// Reads `plugs = { lb1 = "3", lb2 = ["4", "5"] }`.
fn read_plugs(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Vec<(Located<String>, Vec<Located<String>>)> {
    let Some(plugs) = t.inline_table(m, "plugs", "{ lb1 = \"3\", lb2 = [\"4\", \"5\"] }") else { return Vec::new() };
    let mut found = Vec::new();
    for (node, value) in plugs.entries() {
        let given = match value.value {
            DeValue::Array(items) => {
                let items = items.iter().map(|item| Located { value: item.get_ref(), span: item.span() });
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

/// Checks all devices against the members and against each other.
pub(crate) fn check(
    raw: &[RawFenceDevice],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Vec<FenceDevice> {
    let mut names = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "fence device name", m);
        if !names.insert(&name.value) {
            let message = format!("duplicate fence device name \"{}\"", name.value);
            m.error(&name.span, message, "use a unique name");
        }
    }
    let devices: Vec<_> = raw.iter().filter_map(|r| Some((r, check_fence_device(r, voters, m)?))).collect();
    check_outlets(&devices, voters, m);
    devices.into_iter().map(|(_, device)| device).collect()
}

/// Checks that every node of a group with "device" fencing has a fence device.
pub(crate) fn check_groups(
    raw: &[RawGroup],
    groups: &BTreeMap<GroupId, Group>,
    devices: &[FenceDevice],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) {
    for r in raw {
        let group = r.name.as_ref().and_then(|name| groups.get(&GroupId::new(&name.value)));
        let fenced = group.filter(|group| group.fence.contains(&Fence::Device));
        let (Some(group), Some(given)) = (fenced, &r.fence) else { continue };
        let unfenceable = group.nodes.iter().find(|node| !devices.iter().any(|device| device.nodes.contains_key(node)));
        if let Some(name) = unfenceable.and_then(|node| voters.get(node)).map(|voter| &voter.name) {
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

fn check_fence_device(
    r: &RawFenceDevice,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Option<FenceDevice> {
    let nodes = check_nodes(r, voters, m);
    for (name, value) in &r.parameters {
        check_parameter(name, value, m);
    }
    let timeout = r.timeout.as_ref().and_then(|t| check_duration(t, "timeout", TIMEOUT_RANGE, m));
    let secrets = r.secrets.iter().filter_map(|(name, location)| {
        if r.parameters.iter().any(|(given, _)| given.value == name.value) {
            let message = format!("`{}` is set in both `parameters` and `secrets`", name.value);
            m.error(&name.span, message, "remove one of them");
        }
        Some((name.value.clone(), check_secret(name, location, m)?))
    });
    let secrets = secrets.collect();
    let agent = r.agent.as_ref()?;
    check_agent(agent, m);
    let to_u32 = |given: &Option<Located<i64>>| given.as_ref().and_then(|n| u32::try_from(n.value).ok());
    Some(FenceDevice {
        name: r.name.as_ref()?.value.clone(),
        agent: PathBuf::from(&agent.value),
        nodes,
        parameters: r.parameters.iter().map(|(name, value)| (name.value.clone(), value.value.clone())).collect(),
        secrets,
        level: to_u32(&r.level).unwrap_or(1),
        timeout_ns: timeout.unwrap_or(DEFAULT_TIMEOUT),
        default_timeout: timeout.is_none(),
        retries: to_u32(&r.retries).unwrap_or(DEFAULT_RETRIES),
    })
}

fn check_agent(agent: &Located<String>, m: &mut Diagnostics<'_>) {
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

/// Returns the nodes that the device powers off, from `nodes` and `plugs`.
fn check_nodes(
    r: &RawFenceDevice,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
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

fn check_parameter(name: &Located<String>, value: &Located<String>, m: &mut Diagnostics<'_>) {
    if let Some((_, help)) = RESERVED.iter().find(|(reserved, _)| *reserved == name.value) {
        m.error(&name.span, format!("`{}` is not allowed in `parameters`", name.value), *help);
    } else if is_secret_fence_parameter(&name.value) {
        let help = format!(
            "store it in a file that only root can read and set `secrets = {{ {} = \"/etc/baton/NAME\" }}`, or use \
             \"{CREDENTIAL_PREFIX}NAME\" for a systemd credential. Change the secret if this file was ever shared",
            name.value
        );
        m.error(
            &name.span,
            format!("`{}` is a secret and must not be stored in the configuration file", name.value),
            help,
        );
    } else if value.value.chars().any(char::is_control) {
        // A fence agent reads one parameter per line.
        let message = format!("parameter `{}` contains a line break or another control character", name.value);
        m.error(&value.span, message, "put the value on one line");
    }
}

fn check_secret(name: &Located<String>, location: &Located<String>, m: &mut Diagnostics<'_>) -> Option<Secret> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match location.value.strip_prefix(CREDENTIAL_PREFIX) {
        Some(id) if !id.is_empty() && !id.starts_with('.') && id.chars().all(fits) => {
            Some(Secret::Credential(id.to_owned()))
        }
        None if Path::new(&location.value).is_absolute() => Some(Secret::File(PathBuf::from(&location.value))),
        _ => {
            // The value may be the secret itself, so the message must not repeat it.
            let message = format!("invalid location for secret `{}`", name.value);
            let help =
                format!("use the absolute path of a file, or \"{CREDENTIAL_PREFIX}NAME\" for a systemd credential");
            m.error(&location.span, message, help);
            None
        }
    }
}

/// Checks that no two nodes share an outlet. Fencing one of them would also power off the other.
fn check_outlets(
    devices: &[(&RawFenceDevice, FenceDevice)],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) {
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
    use crate::{Secret, tests::diagnostics, tests::parsed};

    const DEVICE: &str = "\n[[fence_device]]\nname = \"ipmi-lb1\"\nagent = \"fence_ipmilan\"\n";

    #[test]
    fn device_is_parsed_with_plugs_and_secret_locations() {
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
    fn inline_password_is_rejected_without_echoing_it() {
        for line in ["parameters = { password = \"s3cret\" }", "parameters = { hexadecimal_kg = \"s3cret\" }"] {
            let errors = diagnostics(&format!("{DEVICE}nodes = [\"lb1\"]\n{line}\n"));
            assert!(
                matches!(&errors[..], [one] if one.contains("is a secret") && !one.contains("s3cret")),
                "{errors:?}"
            );
        }
        let errors = diagnostics(&format!("{DEVICE}nodes = [\"lb1\"]\nsecrets = {{ password = \"s3cret\" }}\n"));
        assert!(
            matches!(&errors[..], [one] if one.contains("invalid location for secret") && !one.contains("s3cret")),
            "{errors:?}"
        );
        assert_eq!(
            diagnostics(&format!("{DEVICE}nodes = [\"lb1\"]\nparameters = {{ password_script = \"/x\" }}\n")),
            [""; 0]
        );
    }

    #[test]
    fn one_outlet_for_two_nodes_is_refused() {
        let same = "parameters = { ip = \"10.9.0.1\" }\n";
        let two = |second: &str| {
            let other = DEVICE.replace("ipmi-lb1", "ipmi-lb2");
            diagnostics(&format!("{DEVICE}nodes = [\"lb1\"]\n{same}{other}nodes = [\"lb2\"]\n{second}"))
        };
        let errors = two(same);
        assert!(matches!(&errors[..], [one] if one.contains("lb1 and lb2 through the same device")), "{errors:?}");
        assert_eq!(two("parameters = { ip = \"10.9.0.2\" }\n"), [""; 0]);
        let errors = diagnostics(&format!("{DEVICE}nodes = [\"lb1\", \"lb2\"]\n{same}"));
        assert!(matches!(&errors[..], [one] if one.contains("through the same device")), "{errors:?}");
        let errors = diagnostics(&format!("{DEVICE}plugs = {{ lb1 = \"1\", lb2 = [\"2\", \"1\"] }}\n{same}"));
        assert!(matches!(&errors[..], [one] if one.contains("through the same plug \"1\"")), "{errors:?}");
    }

    #[test]
    fn a_group_that_is_fenced_by_devices_needs_one_for_each_node() {
        let group = "\n[[group]]\nname = \"db\"\nfence = [\"device\"]\n[[group.resource]]\nname = \"data\"\n\
            kind = \"check\"\nping = \"10.9.0.9\"\n";
        let errors = diagnostics(&format!("{DEVICE}nodes = [\"lb1\"]\n{group}"));
        assert!(matches!(&errors[..], [one] if one.contains("no fence device can power off lb2")), "{errors:?}");
        assert_eq!(diagnostics(&format!("{DEVICE}plugs = {{ lb1 = \"1\", lb2 = \"2\" }}\n{group}")), [""; 0]);
    }

    #[test]
    fn invalid_devices_are_rejected_with_a_reason() {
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
            let errors = diagnostics(&format!("{DEVICE}{lines}\n"));
            assert!(matches!(&errors[..], [one] if one.contains(expected)), "{lines}: {errors:?}");
        }
        let errors = diagnostics(
            &DEVICE.replace("fence_ipmilan", "stonith:fence_ipmilan").replace("agent", "nodes = [\"lb1\"]\nagent"),
        );
        assert!(matches!(&errors[..], [one] if one.contains("invalid fence agent")), "{errors:?}");
    }
}
