//! Generates the commented configuration that `baton cluster init` writes from its options.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr};

use super::{
    invitees::{Invitee, UNKNOWN_INTERFACE},
    writer::{Document, Group, Section, Value},
};
use baton_host::secrets::is_secret_fence_parameter;
use baton_types::ids::Role;

/// A member, written as `lb1=10.0.0.1,10.1.0.1,interface=eth0`. `front=` is the older name of
/// `interface=`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    pub name: String,
    /// The backplane addresses, one per link.
    pub backplane: Vec<IpAddr>,
    /// The client-facing interfaces. If the list is empty, they are detected when the member joins.
    pub interfaces: Vec<String>,
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rest) = text.split_once('=').ok_or("expected NAME=ADDRESS, such as lb1=10.0.0.1")?;
        let mut machine = Self { name: name.to_owned(), backplane: Vec::new(), interfaces: Vec::new() };
        for part in rest.split(',') {
            match part.split_once('=') {
                Some(("interface" | "front", interface)) => machine.interfaces.push(interface.to_owned()),
                Some((other, _)) => {
                    return Err(format!("unknown option `{other}`; expected {name}=ADDRESS,interface=INTERFACE"));
                }
                None => machine.backplane.push(part.parse().map_err(|_| {
                    format!(
                        "invalid backplane address \"{part}\"; expected {name}=ADDRESS, or {name}=ADDRESS,ADDRESS \
                         for two links"
                    )
                })?),
            }
        }
        Ok(machine)
    }
}

/// A VIP and its group, written as `web=192.0.2.10/24`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    pub group: String,
    pub address: IpAddr,
    pub prefix: u8,
}

impl FromStr for Vip {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let help = || "expected GROUP=ADDRESS/PREFIX, such as web=192.0.2.10/24".to_owned();
        let (group, rest) = text.split_once('=').ok_or_else(help)?;
        let (address, prefix) = rest.split_once('/').ok_or_else(help)?;
        let address = address.parse().map_err(|_| help())?;
        Ok(Self { group: group.to_owned(), address, prefix: prefix.parse().map_err(|_| help())? })
    }
}

/// A fence device, written as
/// `lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The node that the device fences.
    pub node: String,
    pub agent: String,
    /// The agent's parameters. The value of a secret parameter is the path of a file that contains
    /// it.
    pub parameters: Vec<(String, String)>,
}

impl FromStr for Fence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let help = || {
            "expected NODE=AGENT,NAME=VALUE, such as \
             lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password"
                .to_owned()
        };
        let (node, rest) = text.split_once('=').ok_or_else(help)?;
        let mut parts = rest.split(',');
        let agent = parts.next().filter(|agent| !agent.is_empty() && !agent.contains('=')).ok_or_else(help)?;
        let parameters = parts.map(|part| part.split_once('=').ok_or_else(help));
        let parameters = parameters.map(|part| part.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(Self { node: node.to_owned(), agent: agent.to_owned(), parameters: parameters.collect::<Result<_, _>>()? })
    }
}

impl Fence {
    fn section(&self) -> Section {
        let section = Section::default().with("name", format!("power-{}", self.node));
        let mut section = section.with("agent", self.agent.as_str()).with("nodes", [self.node.as_str()]);
        for (key, is_secret) in [("parameters", false), ("secrets", true)] {
            let selected = self.parameters.iter().filter(|(name, _)| is_secret_fence_parameter(name) == is_secret);
            let table: Vec<_> = selected.map(|(name, value)| (name.clone(), value.as_str().into())).collect();
            if !table.is_empty() {
                section.set(key, Value::Table(table));
            }
        }
        section
    }
}

/// The cluster that the options describe.
#[derive(Clone, Debug)]
pub struct Draft {
    /// Whether the nodes require an admin key for changes.
    pub admin_key: bool,
    /// The cluster name.
    pub cluster: String,
    /// The timing profile, or `None` for a lease that adapts.
    pub profile: Option<String>,
    /// The port for heartbeats and RPC, if it is not the default.
    pub port: Option<u16>,
    pub nodes: Vec<Machine>,
    pub arbiters: Vec<Machine>,
    pub vips: Vec<Vip>,
    pub fences: Vec<Fence>,
    /// Whether a pair uses the network as its tie-breaker.
    pub network_tie_breaker: bool,
    /// The HAProxy that serves all groups.
    pub haproxy: Option<Haproxy>,
}

/// An HAProxy that is installed on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Haproxy {
    pub config: String,
    /// Whether `haproxy.service` runs it. Otherwise Baton adopts or starts it.
    pub has_unit: bool,
}

impl Haproxy {
    pub const DEFAULT_CONFIG: &str = "/etc/haproxy/haproxy.cfg";

    /// Returns the `[[group.haproxy]]` section.
    pub fn section(&self) -> Section {
        let section = Section::default().with("config", self.config.as_str());
        if self.has_unit { section.with("managed", "systemd") } else { section }
    }
}

impl Draft {
    /// Returns whether the cluster has two nodes and no arbiter.
    pub fn is_two_node(&self) -> bool {
        self.nodes.len() == 2 && self.arbiters.is_empty()
    }

    /// Returns all members, nodes first.
    pub fn invitees(&self) -> Vec<Invitee> {
        let invitee = |m: &Machine, role| Invitee::new(&m.name, role, m.backplane.clone(), m.interfaces.clone());
        let nodes = self.nodes.iter().map(|m| invitee(m, Role::Node));
        nodes.chain(self.arbiters.iter().map(|m| invitee(m, Role::Arbiter))).collect()
    }

    /// Renders the configuration of member `me`. A node whose interfaces are not known yet gets a
    /// placeholder, so that the rest can be validated.
    pub fn text(&self, me: &str, invitees: &[Invitee]) -> String {
        let comments = [
            "Generated by `baton cluster init`. See docs/reference/configuration.md for all keys.",
            "Change a running cluster with `baton config edit` (docs/operations/change-configuration.md).",
            "",
            "Keep this file identical on all members, except for [this]. The agents report any mismatch.",
        ];
        let this = Section::default().with_comment("name", me, "The member name of this machine.");
        let mut document = Document {
            comments: comments.map(str::to_owned).into(),
            cluster: self.cluster_section(),
            this: with_metrics(this),
            voters: (1..).zip(invitees).map(|(id, invitee)| voter_section(id, invitee)).collect(),
            fence_devices: self.fences.iter().map(Fence::section).collect(),
            groups: self.groups(invitees),
            ..Document::default()
        };
        if let Some(first) = document.voters.first_mut() {
            first.comments = vec![
                "The members. `backplane` lists the addresses for cluster traffic, one per link.".to_owned(),
                "`interfaces` lists the client-facing interfaces, which carry the VIPs.".to_owned(),
            ];
        }
        if let Some(first) = document.fence_devices.first_mut() {
            let text = "Fence devices power off a failed node before its groups fail over. See docs/how-to/fencing.md.";
            first.comments.push(text.to_owned());
        }
        document.render()
    }

    fn cluster_section(&self) -> Section {
        let key = "Relative to this file. The key must be the same on all members and have mode 0600.";
        let mut section =
            Section::default().with("name", self.cluster.as_str()).with_comment("key_file", "cluster.key", key);
        if let Some(name) = &self.profile {
            section = section.with_comment("profile", name.as_str(), "Without this key, the lease adapts.");
        }
        section = with_failover_delay(section);
        if self.admin_key {
            section = with_admin_key(section);
        }
        section.keys.extend(self.port.map(|port| ("port", i64::from(port).into())));
        if self.is_two_node() {
            let comment = if self.network_tie_breaker {
                "Two nodes without an arbiter. See docs/how-to/two-plain-machines.md."
            } else {
                "Two nodes without an arbiter. See docs/how-to/two-node-cluster.md."
            };
            section = section.with_comment("two_nodes", true, comment);
        }
        if self.network_tie_breaker {
            section = section.with_comment("tie_breaker", "network", baton_config::SPLIT_BRAIN_RISK);
        }
        section
    }

    fn groups(&self, invitees: &[Invitee]) -> Vec<Group> {
        let nodes: Vec<&Invitee> = invitees.iter().filter(|invitee| invitee.role == Role::Node).collect();
        let mut groups = BTreeMap::new();
        for vip in &self.vips {
            let group = groups.entry(&vip.group).or_insert_with(|| Group::new(&vip.group));
            let mut section = Section::default().with("address", format!("{}/{}", vip.address, vip.prefix));
            if nodes.iter().any(|node| node.interfaces.len() > 1) {
                let device =
                    |node: &&Invitee| (node.name.clone(), node.interface_for((vip.address, vip.prefix)).to_owned());
                section.set("device", Value::per_node(nodes.iter().map(device).collect()));
            }
            group.add("vip", section);
        }
        if let Some(haproxy) = &self.haproxy {
            groups.values_mut().for_each(|group| group.add("haproxy", haproxy.section()));
        }
        groups.into_values().collect()
    }
}

fn voter_section(id: i64, invitee: &Invitee) -> Section {
    let is_node = invitee.role == Role::Node;
    let section = Section::default()
        .with("id", id)
        .with("name", invitee.name.as_str())
        .with("role", if is_node { "node" } else { "arbiter" })
        .with("backplane", invitee.backplane.iter().map(IpAddr::to_string).collect::<Vec<_>>());
    match (is_node, invitee.interfaces.first()) {
        (true, None) => section.with("interfaces", [UNKNOWN_INTERFACE]),
        (true, Some(_)) => section.with("interfaces", invitee.interfaces.clone()),
        (false, None) => section,
        (false, Some(interface)) => {
            let comment = "The interface on which the arbiter probes the VIPs.";
            section.with_comment("probe_interface", interface.as_str(), comment)
        }
    }
}

pub fn with_metrics(this: Section) -> Section {
    this.with_comment(
        "metrics",
        "127.0.0.1:9420",
        "Prometheus metrics and the status page. 127.0.0.1 allows only local access.",
    )
}

pub fn with_admin_key(cluster: Section) -> Section {
    cluster.with_comment("admin_key_file", "admin.key", "Only the nodes have this key, and every change needs it.")
}

/// Adds the failover delay of new clusters to `[cluster]`. A file without this key has no delay, so that
/// an upgrade does not slow its failovers down.
pub fn with_failover_delay(cluster: Section) -> Section {
    let comment = "Groups with storage or a replicated database wait this long for a silent owner.";
    cluster.with_comment("stateful_failover_delay", "3s", comment)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_config::{self as config, ClusterKey};

    fn draft() -> Draft {
        Draft {
            admin_key: false,
            port: Some(7_500),
            cluster: "lb".into(),
            profile: Some("default".into()),
            nodes: ["lb1=10.0.0.1,10.1.0.1,interface=eth0", "lb2=10.0.0.2,10.1.0.2"].map(|m| m.parse().unwrap()).into(),
            arbiters: vec!["arb=10.0.0.3,10.1.0.3,front=eth2".parse().unwrap()],
            vips: ["web=192.0.2.10/24", "db=192.0.2.11/24", "web=2001:db8::10/64"].map(|v| v.parse().unwrap()).into(),
            fences: Vec::new(),
            network_tie_breaker: false,
            haproxy: None,
        }
    }

    #[test]
    fn generated_configuration_is_valid() {
        let (draft, key) = (draft(), ClusterKey::from_bytes([1; 32]));
        let text = draft.text("lb2", &draft.invitees());
        let loaded = config::check_text(Path::new("baton.toml"), &text, Some("lb2"), &key, &[])
            .unwrap_or_else(|e| panic!("{e:#}\n{text}"));
        assert!(loaded.warnings.is_none());
        assert!(text.contains("\ninterfaces = [\"eth0\"]\n") && text.contains("\nprobe_interface = \"eth2\"\n"));
        let shared = &loaded.config.shared;
        assert_eq!((shared.voters.len(), shared.groups.len(), shared.links()), (3, 2, 2));
        assert_eq!(shared.groups.values().map(|g| g.vips.len()).sum::<usize>(), 3);
        assert_eq!(shared.voter_named("lb1").unwrap().interfaces, ["eth0"]);
        assert_eq!((shared.voter_named("arb").unwrap().probe_interface.as_deref(), shared.port), (Some("eth2"), 7_500));
    }

    #[test]
    fn machines_that_are_accepted_give_a_valid_file_with_each_vip_in_its_subnet() {
        use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

        use crate::{
            invitees::Invitees,
            message::{Hello, Interface, PROTOCOL},
        };

        let mut with_several = 0;
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let vips = (0..random.random_range(1..4)).map(|n| {
                let prefix = if random.random_bool(0.2) { 32 } else { 24 };
                format!("g{}=192.0.{}.10{n}/{prefix}", n % 2, random.random_range(0..3)).parse().unwrap()
            });
            let nodes = ["lb1=10.0.0.1", "lb2=10.0.0.2", "lb3=10.0.0.3"].map(|m| m.parse().unwrap()).into();
            let draft = Draft { vips: vips.collect(), nodes, arbiters: Vec::new(), ..draft() };
            let networks = draft.vips.iter().map(|vip| (vip.address, vip.prefix)).collect();
            let mut invitees = Invitees::for_new_config(draft.invitees(), networks);
            let is_accepted = (1..=3).all(|host: u8| {
                let card = |name: String, ip: [u8; 4]| Interface { name, addresses: vec![(ip.into(), 24)] };
                let fronts = (0..3).filter(|_| random.random_bool(0.85));
                let mut interfaces: Vec<_> =
                    fronts.map(|n| card(format!("e{}", n + host), [192, 0, n, host])).collect();
                let names_them = random.random_bool(0.5);
                let client_interfaces = interfaces.iter().filter(|_| names_them).map(|it| it.name.clone()).collect();
                interfaces.push(card("bp".to_owned(), [10, 0, 0, host]));
                let claim = host.to_string();
                let hello =
                    Hello { protocol: PROTOCOL, keepalived: None, claim, name: None, client_interfaces, interfaces };
                invitees.claim(&hello).is_ok()
            });
            if !is_accepted {
                continue;
            }
            let text = draft.text("lb1", invitees.all());
            let key = ClusterKey::from_bytes([1; 32]);
            let loaded = config::check_text(Path::new("baton.toml"), &text, None, &key, &[]);
            let shared = loaded.unwrap_or_else(|e| panic!("seed {seed}: {e:#}\n{text}")).config.shared;
            for vip in shared.groups.values().flat_map(|group| &group.vips) {
                let IpAddr::V4(address) = vip.address else { unreachable!() };
                for (node, device) in vip.interface.iter().filter(|(id, _)| shared.voters[*id].interfaces.len() > 1) {
                    assert_eq!(*device, format!("e{}", address.octets()[2] + node.0), "seed {seed}\n{text}");
                    with_several += 1;
                }
            }
        }
        assert!(with_several > 500, "{with_several}");
    }

    #[test]
    fn fence_parameters_are_secret_if_the_configuration_treats_them_so() {
        let fence =
            |node| format!("{node}=fence_apc_snmp,community=/etc/baton/c,password_script=/bin/p").parse().unwrap();
        let draft = Draft { arbiters: Vec::new(), fences: vec![fence("lb1"), fence("lb2")], ..draft() };
        let text = draft.text("lb1", &draft.invitees());
        assert!(text.contains("secrets = { community = \"/etc/baton/c\" }"), "{text}");
        assert!(text.contains("parameters = { password_script = \"/bin/p\" }"), "{text}");
    }

    #[test]
    fn two_node_configuration_includes_fence_devices() {
        let fence = |node, ip| {
            format!("{node}=fence_ipmilan,ip={ip},username=baton,password=/etc/baton/ipmi.password").parse().unwrap()
        };
        let fences = vec![fence("lb1", "10.9.0.1"), fence("lb2", "10.9.0.2")];
        let draft = Draft { arbiters: Vec::new(), fences, ..draft() };
        let text = draft.text("lb1", &draft.invitees());
        let loaded =
            config::check_text(Path::new("baton.toml"), &text, Some("lb1"), &ClusterKey::from_bytes([1; 32]), &[])
                .unwrap_or_else(|e| panic!("{e:#}\n{text}"));
        let shared = &loaded.config.shared;
        assert!(shared.two_nodes && loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
        assert_eq!(shared.fence_devices[1].parameters["ip"], "10.9.0.2");
        assert!(shared.fence_devices[1].secrets.contains_key("password"));
        for wrong in ["lb1", "lb1=ip=10.9.0.1", "lb1=fence_ipmilan,10.9.0.1"] {
            assert!(wrong.parse::<Fence>().unwrap_err().contains("fence_ipmilan,ip="), "{wrong}");
        }
    }

    #[test]
    fn names_cannot_inject_toml() {
        let mut draft = draft();
        draft.nodes[1].interfaces = vec!["eth0\"]\n[[group]]\nname = \"x".into()];
        let text = draft.text("lb1", &draft.invitees());
        let error =
            config::check_text(Path::new("baton.toml"), &text, Some("lb1"), &ClusterKey::from_bytes([1; 32]), &[]);
        let error = format!("{:#}", error.err().unwrap());
        assert!(error.contains("invalid interface name") && !error.contains("invalid TOML"), "{error}");
    }

    #[test]
    fn invalid_options_are_reported_with_the_expected_syntax() {
        for text in ["lb1", "lb1=eth0", "lb1=10.0.0.1,back=eth0"] {
            assert!(text.parse::<Machine>().unwrap_err().contains("expected "), "{text}");
        }
        for text in ["192.0.2.1/24", "web=192.0.2.1", "web=x/24", "web=192.0.2.1/x"] {
            assert!(text.parse::<Vip>().unwrap_err().contains("web=192.0.2.10/24"), "{text}");
        }
    }
}
