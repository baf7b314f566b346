//! `kind = "libvirt"`: a guest of QEMU that libvirt runs, as its own definition describes it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{
    diagnostic::Mistakes,
    haproxy::absolute,
    kinds::{
        Kind,
        keys::{Keys, SECOND, Times, USUAL},
        kill_after,
    },
    reader::{At, Table},
};
use baton_cluster::ids::Nanos;

/// The machine's own libvirt.
const URI: &str = "qemu:///system";
/// What leads to a libvirt of this machine: a guest elsewhere has no process here.
const LOCAL: [&str; 2] = ["qemu:///", "qemu+unix:///"];

/// Stands for the other node's name in `migrate`.
pub const NODE: &str = "{node}";
/// Stands for its address on the backplane.
pub const ADDRESS: &str = "{address}";

/// What tells a guest from all others of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// Which libvirt has it.
    pub uri: String,
    /// Its name there.
    pub domain: String,
}

/// The keys of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Libvirt {
    /// Which one.
    pub guest: Guest,
    /// The file that describes it; none: libvirt itself has it defined.
    pub definition: Option<PathBuf>,
    /// How long it may take to shut down before it is destroyed, ns; none: most of `stop_timeout`.
    pub kill_after_ns: Option<Nanos>,
    /// How another node's libvirt is reached, for planned moves of the guest as it runs: a URI in which [`NODE`] stands for the node's
    /// name and [`ADDRESS`] for its address on the backplane. None: the guest shuts down for a move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrate: Option<String>,
}

impl Keys for Libvirt {
    fn read(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Self> {
        let domain = t.required(m, "domain", "set the VM name that `virsh list` shows, such as `domain = \"web1\"`");
        let uri = t.string(m, "uri").map_or_else(|| URI.to_owned(), |uri| check_uri(uri, m));
        let definition = t.string(m, "definition").map(|d| absolute(&d, "definition", "/etc/baton/guests/web1.xml", m));
        let kill_after_ns = kill_after(t, m);
        let migrate = t.string(m, "migrate").map(|uri| check_target(uri, m));
        let domain = domain.filter(|name| check_name(name, m))?.value;
        Some(Self { guest: Guest { uri, domain }, definition, kill_after_ns, migrate })
    }

    fn storage(&self) -> Option<String> {
        Some(format!("runs the VM {}, which writes to its disks", self.guest.domain))
    }

    fn holds(&self) -> Option<String> {
        None
    }

    fn exclusive(&self, _local: bool) -> Option<String> {
        Some(format!("the VM {}", self.guest.domain))
    }

    fn is_same(&self, other: &Kind, meet: bool) -> bool {
        meet && matches!(other, Kind::Libvirt(other) if other.guest.uri == self.guest.uri)
    }

    fn migrates(&self) -> bool {
        self.migrate.is_some()
    }

    /// A guest shuts down as a machine does.
    fn times(&self) -> Times {
        Times { start: 90 * SECOND, stop: 180 * SECOND, ..USUAL }
    }
}

/// The name stands in the command line of QEMU, where a comma ends it.
fn check_name(name: &At<String>, m: &mut Mistakes<'_>) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.+:@".contains(c);
    let good = name.value.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.value.chars().all(plain);
    if !good {
        let message = format!("unsupported VM name \"{}\"", name.value.escape_debug());
        let help = "use letters, digits, \"-\", \"_\", \".\", \"+\", \":\" and \"@\"; `virsh domrename` renames a VM";
        m.error(&name.span, message, help);
    }
    good
}

/// One text for all nodes must lead each of them to the other one.
fn check_target(uri: At<String>, m: &mut Mistakes<'_>) -> String {
    let leads = uri.value.starts_with("qemu+") && (uri.value.contains(NODE) || uri.value.contains(ADDRESS));
    if !leads || uri.value.contains(char::is_control) {
        let message = format!("invalid migration URI \"{}\"", uri.value.escape_debug());
        let help = format!(
            "set the URI of libvirt on the target node, such as `migrate = \"qemu+ssh://{NODE}/system\"`; \
             `{ADDRESS}` expands to the node's backplane address"
        );
        m.error(&uri.span, message, help);
    }
    uri.value
}

fn check_uri(uri: At<String>, m: &mut Mistakes<'_>) -> String {
    if !LOCAL.iter().any(|local| uri.value.starts_with(local)) || uri.value.contains(char::is_control) {
        let message = format!("`uri` must be a local QEMU URI, but is \"{}\"", uri.value.escape_debug());
        let help = "Baton monitors the VM's process on the node that runs it; use `uri = \"qemu:///system\"`";
        m.error(&uri.span, message, help);
    }
    uri.value
}
