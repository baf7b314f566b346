//! `kind = "lxc"`: an LXC container that runs from its own configuration file.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};
use toml::de::DeValue;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    ResourceKind,
    kind::{
        Diagnostics, Exclusive, KindConfig, Located, Properties, Storage, Table, as_string,
        values::{absolute, kill_after, memory},
    },
};
use baton_types::ids::Nanos;

/// The directory of containers, unless /etc/lxc/lxc.conf overrides it.
const DEFAULT_PATH: &str = "/var/lib/lxc";

/// The LXC key for the signal that requests a shutdown.
const HALT_SIGNAL_KEY: &str = "lxc.signal.halt";

/// Identifies a container on one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerId {
    /// The directory that contains the container's directory.
    pub path: PathBuf,
    /// The name of the container.
    pub container: String,
}

/// The configuration keys of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lxc {
    pub place: ContainerId,
    /// The LXC configuration file. Defaults to the one in the container's directory.
    pub config: Option<PathBuf>,
    /// Additional LXC configuration, by LXC key.
    pub options: BTreeMap<String, String>,
    /// The memory limit, in bytes.
    pub memory: Option<u64>,
    /// How long the container may take to shut down before it is killed, in nanoseconds. Defaults
    /// to most of `stop_timeout`.
    pub kill_after_ns: Option<Nanos>,
}

impl KindConfig for Lxc {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let container =
            t.required(m, "container", "set the container name that `lxc-ls` shows, such as `container = \"web1\"`");
        let path =
            t.string(m, "path").map_or_else(|| PathBuf::from(DEFAULT_PATH), |p| absolute(&p, "path", DEFAULT_PATH, m));
        let config = t.string(m, "config").map(|c| absolute(&c, "config", "/etc/lxc/web1.conf", m));
        let options = options(t, m);
        let memory = memory(t, m);
        let kill_after_ns = kill_after(t, m);
        let container = container.filter(|name| check_name(name, m))?.value;
        Some(Self { place: ContainerId { path, container }, config, options, memory, kill_after_ns })
    }

    fn properties(&self) -> Properties {
        let exclusive = Exclusive::Always(format!("the container {}", self.place.container));
        let holds = self.place.path.join(&self.place.container).display().to_string();
        Properties { writes_files: true, ..Properties::new(Storage::None, exclusive, Some(holds)) }
    }

    fn is_same_object(&self, other: &ResourceKind, shares_node: bool) -> bool {
        shares_node && other.get::<Self>().is_some_and(|other| other.place == self.place)
    }
}

impl Kind for Lxc {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Lxc::new(info, self.clone(), context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        let tool = Requirement::Executable(PathBuf::from(super::tools::BIN_DIR).join("lxc-start"));
        [tool].into_iter().chain(self.config.clone().map(Requirement::File)).collect()
    }
}

fn check_name(name: &Located<String>, m: &mut Diagnostics<'_>) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let good = name.value.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.value.chars().all(plain);
    if !good {
        let message = format!("invalid container name \"{}\"", name.value.escape_debug());
        m.error(
            &name.span,
            message,
            "use the name of the container's directory (letters, digits, \"-\", \"_\" and \".\")",
        );
    }
    good
}

/// Reads a table such as `options = { "lxc.cgroup2.cpu.max" = "50000 100000" }`.
fn options(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> BTreeMap<String, String> {
    let Some(v) = t.any("options") else { return BTreeMap::new() };
    let help = "use keys from lxc.container.conf(5), such as `options = { \"lxc.cgroup2.cpu.weight\" = \"200\" }`";
    let DeValue::Table(entries) = v.value else {
        m.error(&v.span, "`options` must be a table of strings", help);
        return BTreeMap::new();
    };
    let mut options = BTreeMap::new();
    for (key, value) in Table::root(entries).entries() {
        let Some(value) = as_string(m, "`options`", &key.value, &value) else { continue };
        let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !key.value.starts_with("lxc.") || !key.value.chars().all(plain) {
            m.error(&key.span, format!("invalid LXC key \"{}\"", key.value.escape_debug()), help);
        } else if key.value == HALT_SIGNAL_KEY {
            let help = "set it in the container's own configuration, or in the file that `config` specifies";
            m.error(
                &key.span,
                format!("\"{HALT_SIGNAL_KEY}\" has no effect in `options`, because `lxc-stop` does not read them"),
                help,
            );
        } else if value.value.contains(['\0', '\n']) {
            m.error(&value.span, format!("the value of \"{}\" must be one line", key.value), help);
        } else {
            options.insert(key.value, value.value);
        }
    }
    options
}
