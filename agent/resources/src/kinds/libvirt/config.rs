//! `kind = "libvirt"`: a QEMU guest that libvirt runs from a domain definition.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{BuildContext, Finding, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Config, ResourceKind,
    kind::{
        DefaultTimeouts, Diagnostics, Exclusive, KindConfig, Located, Properties, SECOND, Storage, Table,
        values::{absolute, kill_after},
    },
};
use baton_types::ids::Nanos;

/// The local system instance of libvirt.
const DEFAULT_URI: &str = "qemu:///system";
/// Only local URIs are accepted, because Baton monitors the guest's process.
const LOCAL_URI_PREFIXES: [&str; 2] = ["qemu:///", "qemu+unix:///"];

/// The placeholder in `migrate` for the name of the target node.
pub const NODE: &str = "{node}";
/// The placeholder in `migrate` for the backplane address of the target node.
pub const ADDRESS: &str = "{address}";

/// Identifies a guest on one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// The URI of the libvirt instance.
    pub uri: String,
    /// The domain name in that instance.
    pub domain: String,
}

/// The configuration keys of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Libvirt {
    pub guest: Guest,
    /// The domain XML file. `None` means that the domain is defined in libvirt.
    pub definition: Option<PathBuf>,
    /// How long the guest may take to shut down before it is destroyed, in nanoseconds. Defaults to
    /// most of `stop_timeout`.
    pub kill_after_ns: Option<Nanos>,
    /// The URI of libvirt on the target of a live migration, with the placeholders [`NODE`] and
    /// [`ADDRESS`]. If this is `None`, the guest shuts down for a move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrate: Option<String>,
}

impl KindConfig for Libvirt {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let domain = t.required(m, "domain", "set the VM name that `virsh list` shows, such as `domain = \"web1\"`");
        let uri = t.string(m, "uri").map_or_else(|| DEFAULT_URI.to_owned(), |uri| check_uri(uri, m));
        let definition = t.string(m, "definition").map(|d| absolute(&d, "definition", "/etc/baton/guests/web1.xml", m));
        let kill_after_ns = kill_after(t, m);
        let migrate = t.string(m, "migrate").map(|uri| check_target(uri, m));
        let domain = domain.filter(|name| check_name(name, m))?.value;
        Some(Self { guest: Guest { uri, domain }, definition, kill_after_ns, migrate })
    }

    fn properties(&self) -> Properties {
        let storage = Storage::Exclusive(format!("runs the VM {}, which writes to its disks", self.guest.domain));
        Properties {
            migrates: self.migrate.is_some(),
            // A guest takes as long to boot and shut down as a physical machine.
            timeouts: DefaultTimeouts { start: 90 * SECOND, stop: 180 * SECOND, ..DefaultTimeouts::default() },
            ..Properties::new(storage, Exclusive::Always(format!("the VM {}", self.guest.domain)), None)
        }
    }

    fn guess_storage(_t: &Table<'_, '_>) -> Option<String> {
        Some("runs a VM that writes to its disks".to_owned())
    }

    fn is_same_object(&self, other: &ResourceKind, shares_node: bool) -> bool {
        shares_node && other.get::<Self>().is_some_and(|other| other.guest.uri == self.guest.uri)
    }
}

impl Kind for Libvirt {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Libvirt::new(info, self.clone(), context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        let tool = Requirement::Executable(super::virsh::VIRSH.into());
        [tool].into_iter().chain(self.definition.clone().map(Requirement::File)).collect()
    }

    fn advise(config: &Config) -> Vec<String> {
        super::definition::validate_local(config)
    }

    fn diagnose(config: &Config) -> Vec<Finding> {
        super::doctor::findings(config)
    }
}

/// Validates a domain name. The name appears in QEMU's command line, where a comma would end it.
fn check_name(name: &Located<String>, m: &mut Diagnostics<'_>) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.+:@".contains(c);
    let good = name.value.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.value.chars().all(plain);
    if !good {
        let message = format!("unsupported VM name \"{}\"", name.value.escape_debug());
        let help = "use letters, digits, \"-\", \"_\", \".\", \"+\", \":\" and \"@\"; `virsh domrename` renames a VM";
        m.error(&name.span, message, help);
    }
    good
}

/// Validates a migration URI. All nodes share it, so it must contain a placeholder for the target.
fn check_target(uri: Located<String>, m: &mut Diagnostics<'_>) -> String {
    let is_per_node = uri.value.starts_with("qemu+") && (uri.value.contains(NODE) || uri.value.contains(ADDRESS));
    if !is_per_node || uri.value.contains(char::is_control) {
        let message = format!("invalid migration URI \"{}\"", uri.value.escape_debug());
        let help = format!(
            "set the URI of libvirt on the target node, such as `migrate = \"qemu+ssh://{NODE}/system\"`; \
             `{ADDRESS}` expands to the node's backplane address"
        );
        m.error(&uri.span, message, help);
    }
    uri.value
}

fn check_uri(uri: Located<String>, m: &mut Diagnostics<'_>) -> String {
    if !LOCAL_URI_PREFIXES.iter().any(|local| uri.value.starts_with(local)) || uri.value.contains(char::is_control) {
        let message = format!("`uri` must be a local QEMU URI, but is \"{}\"", uri.value.escape_debug());
        let help = "Baton monitors the VM's process on the node that runs it; use `uri = \"qemu:///system\"`";
        m.error(&uri.span, message, help);
    }
    uri.value
}
