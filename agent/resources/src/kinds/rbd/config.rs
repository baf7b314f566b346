//! `kind = "rbd"`: a Ceph RBD image that is mapped only on the owner.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Fence, ResourceKind,
    kind::{
        Diagnostics, Exclusive, KindConfig, Located, Properties, Storage, Table,
        values::{absolute, choice},
    },
};

/// The monitor ports for the msgr1 and msgr2 protocols.
const PORTS: [u16; 2] = [6789, 3300];
/// Options that Baton sets, or that would override them.
const RESERVED_OPTIONS: [&str; 10] =
    ["name", "secret", "key", "exclusive", "share", "noshare", "lock_on_read", "lock_timeout", "_pool_ns", "device"];

/// Separates the image from its monitors in `holds`. Ceph names contain no spaces.
const MONITORS_SEPARATOR: &str = " of ";
/// Separates the monitors in `holds`.
const LIST_SEPARATOR: &str = ", ";

/// The driver that maps an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Driver {
    /// The kernel's RBD driver (krbd).
    #[default]
    Kernel,
    /// `rbd-nbd`, with the kernel's network block device driver.
    Nbd,
}

/// The configuration keys of an RBD image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rbd {
    pub driver: Driver,
    pub monitors: Vec<SocketAddr>,
    /// The Ceph user, without "client.".
    pub user: String,
    /// The file with the user's key.
    pub keyring: PathBuf,
    pub pool: String,
    /// The namespace in the pool.
    pub namespace: Option<String>,
    pub image: String,
    /// The snapshot to map, which is read-only.
    pub snapshot: Option<String>,
    /// Additional map options, in the format of `rbd device map -o`.
    pub options: Vec<String>,
    /// Whether a stop forces the unmap of an image that is still open.
    pub force: bool,
}

impl Rbd {
    /// Returns the name in Ceph's format: "pool/namespace/image@snapshot".
    pub fn full_name(&self) -> String {
        let namespace = self.namespace.as_ref().map(|n| format!("{n}/")).unwrap_or_default();
        let snapshot = self.snapshot.as_ref().map(|s| format!("@{s}")).unwrap_or_default();
        format!("{}/{namespace}{}{snapshot}", self.pool, self.image)
    }

    /// Returns the path of the link to the device, which Ceph's udev rules also create.
    pub fn link(&self) -> PathBuf {
        PathBuf::from("/dev/rbd").join(self.full_name())
    }

    fn mapped(&self) -> String {
        let by = match self.driver {
            Driver::Kernel => "",
            Driver::Nbd => " by rbd-nbd",
        };
        format!("{}{by}", self.full_name())
    }

    /// Returns whether the image is mapped read-only, in which case it needs neither a lock nor a
    /// fence.
    pub fn is_read_only(&self) -> bool {
        self.snapshot.is_some() || self.options.iter().any(|o| o == "ro" || o == "read_only")
    }
}

impl KindConfig for Rbd {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let image = t.required(m, "image", "set the image name, such as `image = \"db\"`");
        let pool = t.string(m, "pool");
        let namespace = t.string(m, "namespace");
        let snapshot = t.string(m, "snapshot");
        let example = "[\"192.0.2.11\", \"192.0.2.12\", \"192.0.2.13\"]";
        let monitors = t.strings(m, "monitors", example);
        let user = t.string(m, "user");
        let keyring = t.string(m, "keyring");
        let options = t.string(m, "options");
        let driver = t.string(m, "driver");
        let driver = choice(&driver, "driver", &[("rbd", Driver::Kernel), ("rbd-nbd", Driver::Nbd)], m);
        let busy = t.string(m, "busy");
        let force = choice(&busy, "busy", &[("force", Some(true)), ("fail", Some(false))], m).unwrap_or(true);
        let options = options.map(|o| check_options(&o, m)).unwrap_or_default();
        let user = user.and_then(|u| check_name(&u, "user", m)).unwrap_or_else(|| "admin".to_owned());
        let keyring = match keyring {
            Some(keyring) => absolute(&keyring, "keyring", "/etc/ceph/ceph.client.baton.keyring", m),
            None => PathBuf::from(format!("/etc/ceph/ceph.client.{user}.keyring")),
        };
        if monitors.as_ref().is_none_or(|monitors| monitors.value.is_empty()) {
            t.missing(m, "monitors", &format!("list the Ceph monitors, such as `monitors = {example}`"));
        }
        let monitors = check_monitors(monitors.map(|m| m.value).unwrap_or_default(), m);
        Some(Self {
            driver,
            monitors,
            user,
            keyring,
            pool: pool.and_then(|p| check_name(&p, "pool", m)).unwrap_or_else(|| "rbd".to_owned()),
            namespace: namespace.and_then(|n| check_name(&n, "namespace", m)),
            image: check_name(&image?, "image", m)?,
            snapshot: snapshot.and_then(|s| check_name(&s, "snapshot", m)),
            options,
            force,
        })
    }

    fn properties(&self) -> Properties {
        // A stop finds the mapping by a text such as "rbd/db of 192.0.2.11, 192.0.2.12".
        let monitors: Vec<String> = self.monitors.iter().map(|m| m.ip().to_string()).collect();
        let holds = Some(format!("{}{MONITORS_SEPARATOR}{}", self.mapped(), monitors.join(LIST_SEPARATOR)));
        if self.is_read_only() {
            return Properties::new(Storage::None, Exclusive::No, holds);
        }
        let storage = Storage::Exclusive(format!("maps the image {}", self.full_name()));
        let exclusive = Exclusive::Always(format!("the image {}", self.full_name()));
        Properties { own_fence: Some(Fence::Rbd), ..Properties::new(storage, exclusive, holds) }
    }

    fn guess_storage(t: &Table<'_, '_>) -> Option<String> {
        let is_snapshot = t.inner().get("snapshot").is_some_and(|value| value.get_ref().as_str().is_some());
        (!is_snapshot).then(|| "maps an image".to_owned())
    }

    /// Another Ceph cluster has other monitors.
    fn is_same_object(&self, other: &ResourceKind, _shares_node: bool) -> bool {
        let is_ours = |monitor: &SocketAddr| self.monitors.iter().any(|m| m.ip() == monitor.ip());
        other.get::<Self>().is_some_and(|other| other.monitors.iter().any(is_ours))
    }

    /// The image and the driver must match, and one shared monitor identifies the cluster.
    fn releases(&self, held: &str) -> bool {
        let ours = |monitor: &str| self.monitors.iter().any(|m| m.ip().to_string() == monitor);
        held.split_once(MONITORS_SEPARATOR)
            .is_some_and(|(mapped, of)| mapped == self.mapped() && of.split(LIST_SEPARATOR).any(ours))
    }
}

impl Kind for Rbd {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Rbd::new(info, self, context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::Executable(super::tool::TOOL.into()), Requirement::File(self.keyring.clone())]
    }
}

fn check_monitors(given: Vec<Located<String>>, m: &mut Diagnostics<'_>) -> Vec<SocketAddr> {
    let mut monitors: Vec<SocketAddr> = Vec::new();
    for monitor in given {
        let text = monitor.value.as_str();
        let plain = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORTS[0]));
        let Ok(address) = plain.or_else(|_| text.parse::<SocketAddr>()) else {
            let message = format!("invalid monitor address \"{}\"", text.escape_debug());
            m.error(
                &monitor.span,
                message,
                "use IP addresses, not host names, such as \"192.0.2.11\" or \"192.0.2.11:3300\"",
            );
            continue;
        };
        let is_msgr2 = |a: &SocketAddr| a.port() == PORTS[1];
        if monitors.first().is_some_and(|first| is_msgr2(first) != is_msgr2(&address)) {
            let help = "omit the port for all monitors, or use port 3300 for all";
            m.error(&monitor.span, "some monitors use port 3300 and others do not", help);
        }
        monitors.push(address);
    }
    monitors
}

fn check_options(options: &Located<String>, m: &mut Diagnostics<'_>) -> Vec<String> {
    let list: Vec<String> = options.value.split(',').filter(|o| !o.is_empty()).map(str::to_owned).collect();
    for option in &list {
        let name = option.split('=').next().unwrap_or_default();
        if RESERVED_OPTIONS.contains(&name) {
            m.error(&options.span, format!("option \"{name}\" is reserved for Baton"), "remove it");
        } else if option.contains(|c: char| c.is_whitespace() || c.is_control()) {
            m.error(
                &options.span,
                "an option contains whitespace",
                "use the format of `rbd device map -o`, such as \"a,b=1\"",
            );
        }
    }
    list
}

/// Validates a Ceph name. The kernel separates names with spaces, and Ceph with "/" and "@".
fn check_name(name: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> Option<String> {
    let text = name.value.as_str();
    let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || "/@,=".contains(c);
    if !text.is_empty() && text != "-" && !text.contains(is_forbidden) {
        return Some(name.value.clone());
    }
    let help = match key {
        "user" => "omit the \"client.\" prefix, as in `user = \"baton\"`",
        _ => "use separate keys for the pool, namespace, image and snapshot, as in `pool = \"rbd\"`, `image = \"db\"`",
    };
    m.error(&name.span, format!("invalid Ceph name \"{}\" for `{key}`", text.escape_debug()), help);
    None
}
