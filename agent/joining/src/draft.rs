//! A configuration out of a few words: what `baton cluster init` writes when there is none, with comments for whoever edits it later.

use std::{collections::BTreeMap, fmt::Write as _, net::IpAddr, str::FromStr};

use toml::Value;

use super::invitees::Invitee;
use baton_cluster::ids::Role;
use baton_host::secrets::is_telling;

/// `lb1=10.0.0.1,10.1.0.1,interface=eth0`: a machine. `front=` is the older name of `interface=`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Its name.
    pub name: String,
    /// Its backplane addresses, one a link.
    pub backplane: Vec<IpAddr>,
    /// Its devices towards the clients; it finds them itself if there are none here.
    pub front: Vec<String>,
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rest) = text.split_once('=').ok_or("expected NAME=ADDRESS, such as lb1=10.0.0.1")?;
        let mut machine = Self { name: name.to_owned(), backplane: Vec::new(), front: Vec::new() };
        for part in rest.split(',') {
            match part.split_once('=') {
                Some(("interface" | "front", device)) => machine.front.push(device.to_owned()),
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

/// `web=192.0.2.10/24`: a VIP and its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    /// The group that it moves with.
    pub group: String,
    /// The address.
    pub address: IpAddr,
    /// The prefix length of its network.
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

/// `lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password`: what switches a machine off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The machine.
    pub node: String,
    /// The fence agent.
    pub agent: String,
    /// What it is told; of secrets the file that has them.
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
    /// Its section of the configuration.
    fn section(&self) -> String {
        let table = |secret: bool| {
            let mine = self.parameters.iter().filter(|(name, _)| is_telling(name) == secret);
            mine.map(|(name, value)| format!("{} = {}", quoted(name), quoted(value))).collect::<Vec<_>>().join(", ")
        };
        let (node, agent) = (quoted(&self.node), quoted(&self.agent));
        let mut text = format!(
            "\n[[fence_device]]\nname = {}\nagent = {agent}\nnodes = [{node}]\n",
            quoted(&format!("power-{}", self.node))
        );
        for (key, table) in [("parameters", table(false)), ("secrets", table(true))] {
            if !table.is_empty() {
                writeln!(text, "{key} = {{ {table} }}").unwrap_or_default();
            }
        }
        text
    }
}

/// What the options say of the whole cluster.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The cluster's name.
    pub cluster: String,
    /// Its timing.
    pub profile: String,
    /// The port of heartbeats and RPC, if not the usual one.
    pub port: Option<u16>,
    /// Its nodes.
    pub nodes: Vec<Machine>,
    /// Its arbiters.
    pub arbiters: Vec<Machine>,
    /// What it serves.
    pub vips: Vec<Vip>,
    /// What switches its nodes off.
    pub fences: Vec<Fence>,
}

impl Draft {
    /// Whether it is two machines without an arbiter.
    pub fn is_pair(&self) -> bool {
        self.nodes.len() == 2 && self.arbiters.is_empty()
    }

    /// The machines, nodes first.
    pub fn invitees(&self) -> Vec<Invitee> {
        let invitee = |m: &Machine, role| Invitee::new(&m.name, role, m.backplane.clone(), m.front.clone());
        let nodes = self.nodes.iter().map(|m| invitee(m, Role::Node));
        nodes.chain(self.arbiters.iter().map(|m| invitee(m, Role::Arbiter))).collect()
    }

    /// The configuration of the first machine. A node whose front is not known yet gets a stand-in, so that the rest can be checked.
    pub fn text(&self, me: &str, invitees: &[Invitee]) -> String {
        let (cluster, profile, me) = (quoted(&self.cluster), quoted(&self.profile), quoted(me));
        let two = if self.is_pair() {
            "# Two nodes without an arbiter. See docs/how-to/two-node-cluster.md.\ntwo_nodes = true\n"
        } else {
            ""
        };
        let port = self.port.map_or_else(String::new, |port| format!("port = {port}\n"));
        let mut text = format!(
            "# Generated by `baton cluster init`. See docs/reference/configuration.md for all keys.\n\
             # After editing, validate it with `baton check` and apply it with `systemctl reload baton`.\n#\n\
             # Keep this file identical on all members, except for [this]. The agents report any mismatch.\n\n\
             [cluster]\nname = {cluster}\n\
             # Relative to this file. The key must be the same on all members and have mode 0600.\n\
             key_file = \"cluster.key\"\n\
             # \"default\" is a 10 ms heartbeat and a 50 ms lease. `baton doctor` recommends a profile.\n\
             profile = {profile}\n{port}{two}\n\
             [this]\n# The member name of this machine.\nname = {me}\n\
             # Prometheus metrics and the status page. 127.0.0.1 allows only local access.\n\
             metrics = \"127.0.0.1:9420\"\n\n\
             # The members. `backplane` lists the addresses for cluster traffic, one per link.\n\
             # `interfaces` lists the client-facing interfaces, which carry the VIPs.\n"
        );
        for (number, invitee) in invitees.iter().enumerate() {
            let backplane: Vec<String> = invitee.backplane.iter().map(|a| format!("\"{a}\"")).collect();
            let role = if invitee.role == Role::Node { "node" } else { "arbiter" };
            let section = format!(
                "\n[[voter]]\nid = {}\nname = {}\nrole = \"{role}\"\nbackplane = [{}]\n",
                number + 1,
                quoted(&invitee.name),
                backplane.join(", ")
            );
            text.push_str(&section);
            if invitee.role == Role::Node {
                let front: Vec<String> = invitee.front.iter().map(|device| quoted(device)).collect();
                let front = if front.is_empty() { "\"unknown\"".to_owned() } else { front.join(", ") };
                writeln!(text, "interfaces = [{front}]").unwrap_or_default();
            } else if let Some(device) = invitee.front.first() {
                writeln!(
                    text,
                    "# The interface on which the arbiter probes the VIPs.\nprobe_interface = {}",
                    quoted(device)
                )
                .unwrap_or_default();
            }
        }
        if !self.fences.is_empty() {
            text.push_str(
                "\n# Fence devices power off a failed node before its groups fail over. See \
                 docs/how-to/fencing.md.\n",
            );
            text.extend(self.fences.iter().map(Fence::section));
        }
        for (group, vips) in self.groups() {
            write!(text, "\n[[group]]\nname = {}\n", quoted(group)).unwrap_or_default();
            for vip in vips {
                write!(text, "\n[[group.vip]]\naddress = \"{}/{}\"\n", vip.address, vip.prefix).unwrap_or_default();
            }
        }
        text
    }

    fn groups(&self) -> BTreeMap<&str, Vec<&Vip>> {
        let mut groups: BTreeMap<&str, Vec<&Vip>> = BTreeMap::new();
        self.vips.iter().for_each(|vip| groups.entry(&vip.group).or_default().push(vip));
        groups
    }
}

/// What comes from options and other machines cannot leave its quotes.
fn quoted(text: &str) -> String {
    Value::String(text.to_owned()).to_string()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_config::{self as config, ClusterKey};

    fn draft() -> Draft {
        Draft {
            port: Some(7_500),
            cluster: "lb".into(),
            profile: "default".into(),
            nodes: ["lb1=10.0.0.1,10.1.0.1,interface=eth0", "lb2=10.0.0.2,10.1.0.2"].map(|m| m.parse().unwrap()).into(),
            arbiters: vec!["arb=10.0.0.3,10.1.0.3,front=eth2".parse().unwrap()],
            vips: ["web=192.0.2.10/24", "db=192.0.2.11/24", "web=2001:db8::10/64"].map(|v| v.parse().unwrap()).into(),
            fences: Vec::new(),
        }
    }

    #[test]
    fn what_is_written_is_a_configuration_without_mistakes() {
        let (draft, key) = (draft(), ClusterKey::from_bytes([1; 32]));
        let text = draft.text("lb2", &draft.invitees());
        let loaded = config::check_text(Path::new("baton.toml"), &text, Some("lb2"), &key)
            .unwrap_or_else(|e| panic!("{e:#}\n{text}"));
        assert!(loaded.warnings.is_none());
        assert!(text.contains("\ninterfaces = [\"eth0\"]\n") && text.contains("\nprobe_interface = \"eth2\"\n"));
        let shared = &loaded.config.shared;
        assert_eq!((shared.voters.len(), shared.groups.len(), shared.links()), (3, 2, 2));
        assert_eq!(shared.groups.values().map(|g| g.vips.len()).sum::<usize>(), 3);
        assert_eq!(shared.voter_named("lb1").unwrap().front, ["eth0"]);
        assert_eq!((shared.voter_named("arb").unwrap().asks.as_deref(), shared.port), (Some("eth2"), 7_500));
    }

    #[test]
    fn two_machines_are_written_with_what_switches_them_off() {
        let fence = |node, ip| {
            format!("{node}=fence_ipmilan,ip={ip},username=baton,password=/etc/baton/ipmi.password").parse().unwrap()
        };
        let fences = vec![fence("lb1", "10.9.0.1"), fence("lb2", "10.9.0.2")];
        let draft = Draft { arbiters: Vec::new(), fences, ..draft() };
        let text = draft.text("lb1", &draft.invitees());
        let loaded = config::check_text(Path::new("baton.toml"), &text, Some("lb1"), &ClusterKey::from_bytes([1; 32]))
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
    fn names_cannot_leave_their_quotes() {
        let mut draft = draft();
        draft.nodes[1].front = vec!["eth0\"]\n[[group]]\nname = \"x".into()];
        let text = draft.text("lb1", &draft.invitees());
        let error = config::check_text(Path::new("baton.toml"), &text, Some("lb1"), &ClusterKey::from_bytes([1; 32]));
        let error = format!("{:#}", error.err().unwrap());
        assert!(error.contains("invalid interface name") && !error.contains("invalid TOML"), "{error}");
    }

    #[test]
    fn what_is_written_wrong_is_said_with_what_is_right() {
        for text in ["lb1", "lb1=eth0", "lb1=10.0.0.1,back=eth0"] {
            assert!(text.parse::<Machine>().unwrap_err().contains("expected "), "{text}");
        }
        for text in ["192.0.2.1/24", "web=192.0.2.1", "web=x/24", "web=192.0.2.1/x"] {
            assert!(text.parse::<Vip>().unwrap_err().contains("web=192.0.2.10/24"), "{text}");
        }
    }
}
