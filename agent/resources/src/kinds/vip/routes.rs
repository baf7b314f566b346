//! The routes and rules that move with a group's VIPs. They exist only on the node that serves the
//! group.
//!
//! During a planned move, both nodes respond to clients, so both have them. Only the owner's routes
//! use a VIP as the preferred source. On the other node, local traffic would originate from the
//! VIP, and the gate would drop it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use rustix::io::Errno;

use super::ErrorList;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::Outcome,
    batch::Batch,
    link::{self, Link},
    route::Route,
    rule::Rule,
};

/// The configured routes and rules of a group on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingSpec {
    /// The routes in the order in which they are added, each with its output interface if it has
    /// one. [`Route::index`] is ignored.
    pub routes: Vec<(Route, Option<Arc<str>>)>,
    pub rules: Vec<Rule>,
}

/// The pre-encoded requests for a group's routes and rules.
#[derive(Debug)]
pub(super) struct Routing {
    specs: RoutingSpec,
    /// The indexes of the interfaces that exist.
    interfaces: BTreeMap<Arc<str>, u32>,
    /// The indexes of the interfaces to which the gate is attached, or `None` for any interface.
    gated: Option<BTreeSet<u32>>,
    /// Installs everything on the owner.
    install_owner: Batch,
    /// Installs everything on the other node of a planned move.
    install_moving: Batch,
    /// Adds what is missing on the owner.
    restore: Batch,
    /// Adds what is missing on the other node of a planned move.
    restore_moving: Batch,
    remove: Batch,
    /// Whether any route or rule may be installed. This is initially true, because a previous agent
    /// may have left some.
    maybe_installed: bool,
}

impl Routing {
    pub(super) fn new(specs: RoutingSpec, requests: &mut RequestSocket) -> Result<Self, NetlinkError> {
        let batch = Batch::new;
        let own = batch();
        let beside = batch();
        let restore = batch();
        let remove = batch();
        let devices = BTreeMap::new();
        let mut paths = Self {
            specs,
            interfaces: devices,
            gated: None,
            install_owner: own,
            install_moving: beside,
            restore,
            restore_moving: batch(),
            remove,
            maybe_installed: true,
        };
        paths.prepare(requests)?;
        Ok(paths)
    }

    /// Uses only the interfaces with these indexes from now on.
    pub(super) fn restrict_to_gated(
        &mut self,
        gated: &BTreeSet<u32>,
        requests: &mut RequestSocket,
    ) -> Result<(), NetlinkError> {
        self.gated = Some(gated.clone());
        self.prepare(requests)
    }

    /// Returns the source addresses of the routes, which must exist before the routes are added.
    pub(super) fn sources(&self) -> BTreeSet<IpAddr> {
        self.specs.routes.iter().filter_map(|(route, _)| route.source).collect()
    }

    /// Finds the interfaces and encodes all requests.
    fn prepare(&mut self, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.interfaces.clear();
        for device in self.specs.routes.iter().filter_map(|(_, device)| device.as_ref()) {
            match link::by_name(requests, device) {
                Ok(link) if self.gated.as_ref().is_none_or(|gated| gated.contains(&link.index)) => {
                    self.interfaces.insert(Arc::clone(device), link.index);
                }
                Ok(_) => {}
                Err(error) if error.errno() == Some(Errno::NODEV) => {}
                Err(error) => return Err(error),
            }
        }
        let batch = Batch::new;
        self.install_owner = batch();
        self.install_moving = batch();
        self.restore = batch();
        self.remove = batch();
        self.restore_moving = batch();
        // An entry that depends on another is added after it and removed before it.
        let routes = self.specs.routes.len();
        for (at, rule) in self.specs.rules.iter().enumerate() {
            rule.push_remove(&mut self.remove, routes + at)?;
        }
        let ready: Vec<(usize, Route)> =
            self.specs.routes.iter().enumerate().filter_map(|(at, spec)| Some((at, self.resolve(spec)?))).collect();
        for (at, route) in ready.iter().rev() {
            route.push_remove(&mut self.remove, *at);
        }
        for (at, route) in ready {
            route.push_replace(&mut self.install_owner, at);
            route.push_add(&mut self.restore, at);
            let route = Route { source: None, ..route };
            route.push_replace(&mut self.install_moving, at);
            route.push_add(&mut self.restore_moving, at);
        }
        for (at, rule) in self.specs.rules.iter().enumerate() {
            for batch in [&mut self.install_owner, &mut self.install_moving, &mut self.restore] {
                rule.push_add(batch, routes + at)?;
            }
        }
        Ok(())
    }

    /// Returns a route with its interface index, or `None` while the interface does not exist.
    fn resolve(&self, (route, device): &(Route, Option<Arc<str>>)) -> Option<Route> {
        let index = match device {
            Some(device) => Some(*self.interfaces.get(device)?),
            None => None,
        };
        Some(Route { index, ..route.clone() })
    }

    /// Installs all routes and rules on the owner.
    pub(super) fn install_owner(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        self.maybe_installed |= !self.install_owner.is_empty();
        self.report_missing_interfaces(errors);
        errors.collect(run(requests, &mut self.install_owner, &self.specs, "add", is_harmless_on_install));
    }

    /// Installs all routes and rules on a node that serves flows during a planned move, but must
    /// not originate traffic from the VIPs.
    pub(super) fn install_moving(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        self.maybe_installed |= !self.install_moving.is_empty();
        errors.collect(run(requests, &mut self.install_moving, &self.specs, "add", is_harmless_on_install));
    }

    /// Restores the missing routes of [`Self::install_moving`].
    pub(super) fn restore_moving(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        errors.collect(run(requests, &mut self.restore_moving, &self.specs, "add", |_, errno| errno == Errno::EXIST));
    }

    /// Restores the missing routes and rules on the owner, and returns their number.
    pub(super) fn restore(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) -> usize {
        let outcome = run(requests, &mut self.restore, &self.specs, "add", |_, errno| errno == Errno::EXIST);
        let there = outcome.as_ref().map_or(self.restore.len(), |o| o.unchanged + o.failures.len());
        errors.collect(outcome);
        self.restore.len().saturating_sub(there)
    }

    pub(super) fn remove(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        if !self.maybe_installed {
            return;
        }
        let outcome = run(requests, &mut self.remove, &self.specs, "delete", |_, errno| is_gone(errno));
        self.maybe_installed = !outcome.as_ref().is_ok_and(|outcome| outcome.failures.is_empty());
        errors.collect(outcome);
    }

    /// Tracks a change of an interface. Returns whether routes through it may have been lost and
    /// can now be restored.
    pub(super) fn link_changed(
        &mut self,
        now: &Link,
        before: Option<&Link>,
        requests: &mut RequestSocket,
    ) -> Result<bool, NetlinkError> {
        let mut devices = self.specs.routes.iter().filter_map(|(_, device)| device.as_ref());
        let Some(device) = devices.find(|device| now.has_name(device)) else { return Ok(false) };
        if self.interfaces.get(device) != Some(&now.index) {
            self.prepare(requests)?;
        }
        Ok(now.up && !before.is_some_and(|before| before.up))
    }

    fn report_missing_interfaces(&self, errors: &mut ErrorList) {
        for spec in self.specs.routes.iter().filter(|spec| self.resolve(spec).is_none()) {
            errors.push(NetlinkError::Refused {
                action: "add",
                object: describe(spec),
                errno: Errno::NODEV,
                detail: String::new(),
            });
        }
    }
}

fn describe((route, device): &(Route, Option<Arc<str>>)) -> String {
    let device = device.as_ref().map_or_else(String::new, |device| format!(" (interface {device})"));
    format!("{}{device}", route.describe())
}

/// Returns whether a failed deletion means that the object is already absent.
fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::SRCH | Errno::NOENT | Errno::NODEV | Errno::NETUNREACH | Errno::ADDRNOTAVAIL)
}

/// During an installation, the old form of a route may be absent, and a rule may already exist. An
/// existing IPv6 route belongs to other software, so that is an error.
fn is_harmless_on_install(is_rule: bool, errno: Errno) -> bool {
    errno == Errno::SRCH || is_rule && errno == Errno::EXIST
}

fn run(
    requests: &mut RequestSocket,
    batch: &mut Batch,
    specs: &RoutingSpec,
    action: &'static str,
    harmless: impl Fn(bool, Errno) -> bool,
) -> Result<Outcome, NetlinkError> {
    let mut outcome = Outcome::default();
    if batch.is_empty() {
        return Ok(outcome);
    }
    let routes = specs.routes.len();
    let all = 0..batch.len();
    requests.transact(batch, all, |tag, errno, detail| {
        if harmless(tag >= routes, errno) {
            outcome.unchanged += 1;
            return;
        }
        let object = match specs.routes.get(tag) {
            Some(spec) => describe(spec),
            None => specs.rules.get(tag - routes).map_or_else(String::new, Rule::describe),
        };
        outcome.failures.push(NetlinkError::Refused { action, object, errno, detail: detail.to_owned() });
    })?;
    Ok(outcome)
}
