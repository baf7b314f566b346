//! The routes and rules that go with a group's addresses: they are there on the node that serves the group, and nowhere else.
//!
//! While a planned move goes on, both nodes answer clients, so both have them; but only the owner's routes name an address of the
//! group as preferred source. Elsewhere the node itself would speak by it, and the gate would drop all that it says.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use rustix::io::Errno;

use super::Tally;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::Outcome,
    batch::Batch,
    link::{self, Link},
    route::Route,
    rule::Rule,
};

/// The routes and rules of a group on this machine, as the configuration has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathSpecs {
    /// The routes, in the order in which they are added, each with the device by which packets leave; none where they do not.
    /// [`Route::index`] is not read.
    pub routes: Vec<(Route, Option<Arc<str>>)>,
    /// The rules.
    pub rules: Vec<Rule>,
}

/// Them, prepared.
#[derive(Debug)]
pub(super) struct Paths {
    specs: PathSpecs,
    /// The numbers of the devices; those that do not exist are missing.
    devices: BTreeMap<Arc<str>, u32>,
    /// The numbers of the devices that the gate is on; `None`: any.
    gated: Option<BTreeSet<u32>>,
    /// For the owner.
    own: Batch,
    /// For the other side of a planned move.
    beside: Batch,
    /// What is missing for the owner.
    restore: Batch,
    /// What is missing for the other side of a planned move.
    restore_beside: Batch,
    remove: Batch,
    /// Whether some may be there: not known at first.
    perhaps: bool,
}

impl Paths {
    pub(super) fn new(specs: PathSpecs, requests: &mut RequestSocket) -> Result<Self, NetlinkError> {
        let batch = Batch::new;
        let (own, beside, restore, remove) = (batch(), batch(), batch(), batch());
        let devices = BTreeMap::new();
        let mut paths =
            Self { specs, devices, gated: None, own, beside, restore, restore_beside: batch(), remove, perhaps: true };
        paths.prepare(requests)?;
        Ok(paths)
    }

    /// From now on only devices of these numbers are used.
    pub(super) fn confine(&mut self, gated: &BTreeSet<u32>, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.gated = Some(gated.clone());
        self.prepare(requests)
    }

    /// The addresses that routes name as their source: they must be there before the routes.
    pub(super) fn sources(&self) -> BTreeSet<IpAddr> {
        self.specs.routes.iter().filter_map(|(route, _)| route.source).collect()
    }

    /// Finds the devices and encodes all requests.
    fn prepare(&mut self, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.devices.clear();
        for device in self.specs.routes.iter().filter_map(|(_, device)| device.as_ref()) {
            match link::by_name(requests, device) {
                Ok(link) if self.gated.as_ref().is_none_or(|gated| gated.contains(&link.index)) => {
                    self.devices.insert(Arc::clone(device), link.index);
                }
                Ok(_) => {}
                Err(error) if error.errno() == Some(Errno::NODEV) => {}
                Err(error) => return Err(error),
            }
        }
        let batch = Batch::new;
        (self.own, self.beside, self.restore, self.remove) = (batch(), batch(), batch(), batch());
        self.restore_beside = batch();
        // What stands on another is added after it and removed before it.
        let routes = self.specs.routes.len();
        for (at, rule) in self.specs.rules.iter().enumerate() {
            rule.push_remove(&mut self.remove, routes + at)?;
        }
        let ready: Vec<(usize, Route)> =
            self.specs.routes.iter().enumerate().filter_map(|(at, spec)| Some((at, self.ready(spec)?))).collect();
        for (at, route) in ready.iter().rev() {
            route.push_remove(&mut self.remove, *at);
        }
        for (at, route) in ready {
            route.push_place(&mut self.own, at);
            route.push_restore(&mut self.restore, at);
            let route = Route { source: None, ..route };
            route.push_place(&mut self.beside, at);
            route.push_restore(&mut self.restore_beside, at);
        }
        for (at, rule) in self.specs.rules.iter().enumerate() {
            for batch in [&mut self.own, &mut self.beside, &mut self.restore] {
                rule.push_add(batch, routes + at)?;
            }
        }
        Ok(())
    }

    /// A route with the number of its device; `None` while that does not exist.
    fn ready(&self, (route, device): &(Route, Option<Arc<str>>)) -> Option<Route> {
        let index = match device {
            Some(device) => Some(*self.devices.get(device)?),
            None => None,
        };
        Some(Route { index, ..route.clone() })
    }

    /// Puts all in place for the owner.
    pub(super) fn own(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        self.perhaps |= !self.own.is_empty();
        self.missing(tally);
        tally.take(run(requests, &mut self.own, &self.specs, "add", refused));
    }

    /// Puts all in place for a node that serves flows of a planned move, and is not to speak by the addresses itself.
    pub(super) fn beside(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        self.perhaps |= !self.beside.is_empty();
        tally.take(run(requests, &mut self.beside, &self.specs, "add", refused));
    }

    /// Adds the routes of [`Self::beside`] that have gone missing.
    pub(super) fn restore_beside(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        tally.take(run(requests, &mut self.restore_beside, &self.specs, "add", |_, errno| errno == Errno::EXIST));
    }

    /// Adds what has gone missing on the owner. Returns how many that were.
    pub(super) fn restore(&mut self, requests: &mut RequestSocket, tally: &mut Tally) -> usize {
        let outcome = run(requests, &mut self.restore, &self.specs, "add", |_, errno| errno == Errno::EXIST);
        let there = outcome.as_ref().map_or(self.restore.len(), |o| o.unchanged + o.failures.len());
        tally.take(outcome);
        self.restore.len().saturating_sub(there)
    }

    /// Removes all.
    pub(super) fn remove(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        if !self.perhaps {
            return;
        }
        let outcome = run(requests, &mut self.remove, &self.specs, "delete", |_, errno| is_gone(errno));
        self.perhaps = !outcome.as_ref().is_ok_and(|outcome| outcome.failures.is_empty());
        tally.take(outcome);
    }

    /// A device changed. Returns whether routes over it may have gone and can be back now.
    pub(super) fn link_changed(
        &mut self,
        now: &Link,
        before: Option<&Link>,
        requests: &mut RequestSocket,
    ) -> Result<bool, NetlinkError> {
        let mut devices = self.specs.routes.iter().filter_map(|(_, device)| device.as_ref());
        let Some(device) = devices.find(|device| now.goes_by(device)) else { return Ok(false) };
        if self.devices.get(device) != Some(&now.index) {
            self.prepare(requests)?;
        }
        Ok(now.up && !before.is_some_and(|before| before.up))
    }

    fn missing(&self, tally: &mut Tally) {
        for spec in self.specs.routes.iter().filter(|spec| self.ready(spec).is_none()) {
            tally.fail(NetlinkError::Refused {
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

/// What a delete may find: nothing there.
fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::SRCH | Errno::NOENT | Errno::NODEV | Errno::NETUNREACH | Errno::ADDRNOTAVAIL)
}

/// When all is put in place: the old form may not be there, and a rule may be there already. An IPv6 route that is there is another's.
fn refused(is_rule: bool, errno: Errno) -> bool {
    errno == Errno::SRCH || is_rule && errno == Errno::EXIST
}

fn run(
    requests: &mut RequestSocket,
    batch: &mut Batch,
    specs: &PathSpecs,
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
