//! `kind = "rbd"`: an image of Ceph that is mapped on the owner alone.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use serde::Serialize;

use crate::{
    diagnostic::Mistakes,
    haproxy::{absolute, choice},
    kinds::{Kind, keys::Keys},
    reader::{At, Table},
};

/// Where monitors listen for the first version of Ceph's protocol, and for the second.
const PORTS: [u16; 2] = [6789, 3300];
/// Options that Baton sets, or that would undo what it sets.
const OWN: [&str; 10] =
    ["name", "secret", "key", "exclusive", "share", "noshare", "lock_on_read", "lock_timeout", "_pool_ns", "device"];

/// Between an image and its monitors, in words; no name of Ceph has a blank.
const OF: &str = " of ";
/// Between its monitors.
const AND: &str = ", ";

/// What maps an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Driver {
    /// The kernel's own driver.
    #[default]
    Kernel,
    /// `rbd-nbd`, behind the kernel's driver of network block devices.
    Nbd,
}

/// The keys of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rbd {
    /// What maps it.
    pub driver: Driver,
    /// The monitors.
    pub monitors: Vec<SocketAddr>,
    /// The user, without "client.".
    pub user: String,
    /// The file with the user's key.
    pub keyring: PathBuf,
    /// The pool.
    pub pool: String,
    /// The namespace in the pool.
    pub namespace: Option<String>,
    /// The image.
    pub image: String,
    /// Its snapshot, which can only be read.
    pub snapshot: Option<String>,
    /// Further options of the mapping, as `rbd device map -o` takes them.
    pub options: Vec<String>,
    /// Whether a stop takes the image away from those who still have it open.
    pub force: bool,
}

impl Rbd {
    /// Its name as Ceph writes it: "pool/namespace/image@snapshot".
    pub fn full_name(&self) -> String {
        let namespace = self.namespace.as_ref().map(|n| format!("{n}/")).unwrap_or_default();
        let snapshot = self.snapshot.as_ref().map(|s| format!("@{s}")).unwrap_or_default();
        format!("{}/{namespace}{}{snapshot}", self.pool, self.image)
    }

    /// Where its device is found, by the name that Ceph's rules for udev give it too.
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

    /// Whether it is mapped to be read only: then it needs neither a lock nor a fence.
    pub fn is_read_only(&self) -> bool {
        self.snapshot.is_some() || self.options.iter().any(|o| o == "ro" || o == "read_only")
    }
}

impl Keys for Rbd {
    fn read(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Self> {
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

    fn storage(&self) -> Option<String> {
        (!self.is_read_only()).then(|| format!("maps the image {}", self.full_name()))
    }

    /// What a stop finds its mapping by: "rbd/db of 192.0.2.11, 192.0.2.12".
    fn holds(&self) -> Option<String> {
        let monitors: Vec<String> = self.monitors.iter().map(|m| m.ip().to_string()).collect();
        Some(format!("{}{OF}{}", self.mapped(), monitors.join(AND)))
    }

    /// By the same driver, and in the same cluster, which one monitor tells.
    fn ends(&self, held: &str) -> bool {
        let ours = |monitor: &str| self.monitors.iter().any(|m| m.ip().to_string() == monitor);
        held.split_once(OF).is_some_and(|(mapped, of)| mapped == self.mapped() && of.split(AND).any(ours))
    }

    fn exclusive(&self, _local: bool) -> Option<String> {
        (!self.is_read_only()).then(|| format!("the image {}", self.full_name()))
    }

    /// Another cluster of Ceph has other monitors.
    fn is_same(&self, other: &Kind, _meet: bool) -> bool {
        let ours = |monitor: &SocketAddr| self.monitors.iter().any(|m| m.ip() == monitor.ip());
        matches!(other, Kind::Rbd(other) if other.monitors.iter().any(ours))
    }
}

fn check_monitors(given: Vec<At<String>>, m: &mut Mistakes<'_>) -> Vec<SocketAddr> {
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
        let second = |a: &SocketAddr| a.port() == PORTS[1];
        if monitors.first().is_some_and(|first| second(first) != second(&address)) {
            let help = "omit the port for all monitors, or use port 3300 for all";
            m.error(&monitor.span, "some monitors use port 3300 and others do not", help);
        }
        monitors.push(address);
    }
    monitors
}

fn check_options(options: &At<String>, m: &mut Mistakes<'_>) -> Vec<String> {
    let list: Vec<String> = options.value.split(',').filter(|o| !o.is_empty()).map(str::to_owned).collect();
    for option in &list {
        let name = option.split('=').next().unwrap_or_default();
        if OWN.contains(&name) {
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

/// The kernel is told names between blanks, and Ceph separates them by "/" and "@".
fn check_name(name: &At<String>, key: &str, m: &mut Mistakes<'_>) -> Option<String> {
    let text = name.value.as_str();
    let foreign = |c: char| c.is_whitespace() || c.is_control() || "/@,=".contains(c);
    if !text.is_empty() && text != "-" && !text.contains(foreign) {
        return Some(name.value.clone());
    }
    let help = match key {
        "user" => "omit the \"client.\" prefix, as in `user = \"baton\"`",
        _ => "use separate keys for the pool, namespace, image and snapshot, as in `pool = \"rbd\"`, `image = \"db\"`",
    };
    m.error(&name.span, format!("invalid Ceph name \"{}\" for `{key}`", text.escape_debug()), help);
    None
}
