//! `kind = "ocf"`: anything that an OCF resource agent runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use baton_types::ids::{MILLISECOND, Nanos};
use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Config, did_you_mean,
    kind::{
        Diagnostics, KindConfig, Located, Properties, Storage, Table,
        values::{self, choice},
    },
};

/// The default of `ocf_root`.
pub const OCF_ROOT: &str = "/usr/lib/ocf";
/// The default of `max_lag`, and its range. The replicas are checked twice per second.
pub const MAX_LAG: Nanos = 10_000 * MILLISECOND;
const MAX_LAG_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 86_400_000 * MILLISECOND);
/// The default of `keep_copies`.
pub const KEEP_COPIES: usize = 2;

/// Agents for storage that only one node may write to at a time. Each entry has the agent, a phrase
/// for messages, and the parameter that names the storage.
const STORAGE_AGENTS: [(&str, &str, &str); 15] = [
    ("Filesystem", "mounts", "device"),
    ("LVM", "activates the volume group", "volgrpname"),
    ("LVM-activate", "activates the volume group", "vgname"),
    ("ZFS", "imports the pool", "pool"),
    ("Raid1", "assembles", "raiddev"),
    ("mdraid", "assembles", "md_dev"),
    ("crypt", "opens", "encrypted_dev"),
    ("vdo-vol", "starts the volume", "volume"),
    ("rbd", "maps the image", "name"),
    ("drbd", "writes to the replicated disk", "drbd_resource"),
    ("VirtualDomain", "runs a VM with writable disks, defined in", "config"),
    ("Xen", "runs a VM with writable disks, defined in", "xmfile"),
    ("iSCSILogicalUnit", "gives clients write access to", "path"),
    ("nvmet-namespace", "gives clients write access to", "backing_path"),
    ("AoEtarget", "gives clients write access to", "device"),
];

/// The configuration keys of an OCF resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Ocf {
    /// The provider of the agent, such as "heartbeat".
    pub provider: String,
    /// The name of the agent, such as "IPaddr2".
    pub agent: String,
    /// The directory that contains `resource.d`.
    pub ocf_root: PathBuf,
    /// The instance parameters of the agent.
    pub parameters: BTreeMap<String, String>,
    pub role: OcfRole,
    /// Whether the resource runs on every node of the group, and is promoted on the owner.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replicas: bool,
    /// For how long a replica may lack writes and still be promoted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag_ns: Option<Nanos>,
    /// How many copies of replaced data a node keeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_copies: Option<usize>,
    /// The times that the configuration sets. The others come from the agent's metadata.
    pub given: ExplicitTimes,
}

/// The role of a resource on the owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OcfRole {
    #[default]
    Started,
    /// Started, then promoted.
    Promoted,
}

/// Records which timeouts and intervals the configuration sets explicitly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ExplicitTimes {
    /// `start_timeout`.
    pub start: bool,
    /// `stop_timeout`.
    pub stop: bool,
    /// `monitor_timeout`.
    pub monitor: bool,
    /// `monitor_interval`.
    pub interval: bool,
}

impl Ocf {
    /// Returns the path of the agent's executable.
    pub fn path(&self) -> PathBuf {
        self.ocf_root.join("resource.d").join(&self.provider).join(&self.agent)
    }

    /// Returns the full name of the agent, such as "ocf:heartbeat:IPaddr2".
    pub fn full_name(&self) -> String {
        format!("ocf:{}:{}", self.provider, self.agent)
    }

    /// Returns a parameter, or the resource agent's default if it is missing or empty.
    pub(crate) fn parameter<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.parameters.get(name).filter(|value| !value.is_empty()).map_or(default, String::as_str)
    }

    /// Returns a Boolean parameter whose default is false.
    pub(crate) fn is_enabled(&self, name: &str) -> bool {
        !["false", "no", "off", "0"].contains(&self.parameter(name, "false").to_lowercase().as_str())
    }

    /// Returns the system user that runs a replicated database.
    pub(crate) fn database_user(&self) -> &str {
        match self.agent.as_str() {
            "pgsql" => self.parameter("pgdba", "postgres"),
            "pgsqlms" => self.parameter("system_user", "postgres"),
            agent => self.parameter("user", agent),
        }
    }

    /// Returns the port from which a database's replicas read.
    pub(crate) fn database_port(&self) -> &str {
        match self.agent.as_str() {
            "mysql" => self.parameter("replication_port", "3306"),
            "redis" => self.parameter("port", "6379"),
            _ => self.parameter("pgport", "5432"),
        }
    }

    /// Whether PostgreSQL's synchronous commits are turned on and off as replicas come and go.
    pub(crate) fn has_managed_commits(&self) -> bool {
        self.parameter("rep_mode", "") == "sync"
    }

    /// Whether this is a stock agent for a replicated database. See [`crate::databases`].
    pub fn may_be_database(&self) -> bool {
        self.replicas
            && self.provider == "heartbeat"
            && ["pgsql", "pgsqlms", "mysql", "redis"].contains(&self.agent.as_str())
    }

    /// Describes the agent's use of exclusive storage, such as "mounts /dev/sdb", if it is known to
    /// use any.
    pub fn takes_storage(&self) -> Option<String> {
        let (_, verb, parameter) = STORAGE_AGENTS.iter().find(|(agent, ..)| *agent == self.agent)?;
        let value = |name: &str| self.parameters.get(name).map_or("", String::as_str);
        let object = value(parameter);
        let shared = match self.agent.as_str() {
            "Filesystem" => {
                let fs_type = value("fstype");
                let options = value("options");
                // A bind mount only exposes a filesystem that is already mounted.
                let binds = fs_type == "none" || options.split(',').any(|o| matches!(o, "bind" | "rbind"));
                binds
                    || crate::filesystem::config::Filesystem::is_network_type(fs_type)
                    || object.starts_with("//")
                    || object.contains(":/")
            }
            "LVM-activate" => value("activation_mode") == "shared",
            _ => false,
        };
        (!shared).then(|| format!("{verb} {object}"))
    }
}

impl KindConfig for Ocf {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let example = "set the agent, such as `agent = \"ocf:heartbeat:IPaddr2\"`";
        let agent = t.required(m, "agent", example);
        let example = "{ ip = \"192.0.2.10\", cidr_netmask = 24 }";
        let parameters = values::parameters(t, m, "parameters", example);
        let parameters = parameters.into_iter().map(|(name, value)| (name.value, value.value)).collect();
        let root = t.string(m, "ocf_root");
        let role = t.string(m, "role");
        let role = choice(&role, "role", &[("started", OcfRole::Started), ("promoted", OcfRole::Promoted)], m);
        let replicas = t.boolean(m, "replicas");
        if let Some(setting) = replicas.as_ref().filter(|r| r.value && role != OcfRole::Promoted) {
            let help = "add `role = \"promoted\"`, or remove `replicas`";
            m.error(&setting.span, "`replicas` requires `role = \"promoted\"`", help);
        }
        let replicas = replicas.is_some_and(|r| r.value);
        let max_lag = t.string(m, "max_lag");
        if let Some(setting) = &max_lag
            && !replicas
        {
            m.error(&setting.span, "`max_lag` requires `replicas = true`", "remove `max_lag`");
        }
        let max_lag_ns = max_lag.and_then(|given| values::check_duration(&given, "max_lag", MAX_LAG_RANGE, m));
        let keep_copies = t.integer(m, "keep_copies", 1, 100);
        if let Some(setting) = &keep_copies
            && !replicas
        {
            m.error(&setting.span, "`keep_copies` requires `replicas = true`", "remove `keep_copies`");
        }
        let keep_copies = keep_copies.and_then(|given| usize::try_from(given.value).ok());
        let given = ExplicitTimes {
            start: t.any("start_timeout").is_some(),
            stop: t.any("stop_timeout").is_some(),
            monitor: t.any("monitor_timeout").is_some(),
            interval: t.any("monitor_interval").is_some(),
        };
        if let Some(root) = root.as_ref().filter(|r| !r.value.starts_with('/') || r.value.contains('\0')) {
            let message = format!("`ocf_root` must be an absolute path, but is \"{}\"", root.value.escape_debug());
            m.error(&root.span, message, format!("use a path such as \"{OCF_ROOT}\""));
        }
        let written = agent?;
        let (provider, agent) = split(&written, m)?;
        if replicas && agent == "galera" {
            let message = "galera promotes its instances on all nodes at the same time, but a group has only one owner";
            let help =
                "run MariaDB under systemd on every node, and put a group with HAProxy in front of the instances";
            m.error(&written.span, message, help);
        }
        let ocf_root = root.map_or_else(|| PathBuf::from(OCF_ROOT), |r| PathBuf::from(r.value));
        Some(Self { provider, agent, ocf_root, parameters, role, replicas, max_lag_ns, keep_copies, given })
    }

    fn properties(&self) -> Properties {
        let is_promoted = self.role == OcfRole::Promoted;
        Properties {
            storage: self.takes_storage().map_or(Storage::None, Storage::LikelyExclusive),
            replicates: self.replicas,
            needs_demotion: is_promoted,
            everywhere: if is_promoted {
                Err("use `replicas = true` to run it on every node and promote it on the owner")
            } else {
                Ok(())
            },
            ..Properties::service(None)
        }
    }
}

impl Kind for Ocf {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Ocf::new(info, self, context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::Executable(self.path())]
    }

    fn replication_ports(&self) -> BTreeSet<u16> {
        self.database_port().parse().ok().filter(|_| self.may_be_database()).into_iter().collect()
    }

    fn validate(config: &Config) -> (Vec<String>, Vec<String>) {
        super::check::validate_local(config)
    }
}

/// Splits a name such as "ocf:heartbeat:IPaddr2" into provider and agent.
fn split(agent: &Located<String>, m: &mut Diagnostics<'_>) -> Option<(String, String)> {
    let plain = |s: &&str| {
        !s.is_empty() && !s.starts_with('.') && s.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let parts: Vec<&str> = agent.value.split(':').collect();
    let (class, rest) = match parts.as_slice() {
        [class, rest @ ..] if rest.len() == 2 => (*class, rest),
        _ => ("", parts.as_slice()),
    };
    if let ("ocf", [provider, name]) = (class, rest)
        && plain(provider)
        && plain(name)
    {
        return Some(((*provider).to_owned(), (*name).to_owned()));
    }
    let help = match parts[0] {
        "systemd" | "service" => "for a systemd unit, use `kind = \"systemd\"`".to_owned(),
        "lsb" => "for an init script, use `kind = \"script\"`".to_owned(),
        "stonith" => "for a fence device, use a `[[fence_device]]` section instead of a resource".to_owned(),
        "ocf" if parts.len() == 2 => format!("include the provider: \"ocf:heartbeat:{}\"", parts[1]),
        _ if parts.len() == 1 && plain(&parts[0]) => format!("use the full name: \"ocf:heartbeat:{}\"", parts[0]),
        _ => "use the form \"ocf:heartbeat:IPaddr2\"; the agents are in /usr/lib/ocf/resource.d".to_owned(),
    };
    let hint = did_you_mean(class, ["ocf"]);
    m.error(&agent.span, format!("invalid OCF agent \"{}\"{hint}", agent.value.escape_debug()), help);
    None
}
