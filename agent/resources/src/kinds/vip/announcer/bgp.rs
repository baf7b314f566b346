//! Announces VIPs as kernel routes, which BIRD or FRR exports over BGP.
//!
//! The new owner's route must win while the old one is still there. Its metric, which becomes the
//! MED, therefore falls with every epoch. The MED does not cross an eBGP fabric, so the route also
//! has a rank that falls with each epoch, which the daemon turns into AS path prepends.
//!
//! Once an owner has lasted for `settle_time`, older routes are gone. It then returns to
//! [`rank::AT_REST`], and records its epoch in the log as the one from which the next owners count.
//! If the earlier owners are known to have given up their routes, it returns to the next better rank
//! immediately, so that planned moves use up no ranks.
//!
//! When the agent dies or hangs, the [route guard](crate::bgp::guard) removes its routes.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Announcer, Selection};
use crate::{Operation, ResourceError, Work, bgp::rank, ocf::peers::AttributeStore, vip::VipSpec};
use baton_config::BgpSettings;
use baton_netlink::{
    NetlinkError, RequestSocket, exported,
    link::{self, Link},
    route::Route,
};
use baton_types::{
    attribute::Attribute,
    ids::{Epoch, GroupId},
};

/// FRR takes the top byte of a metric as the administrative distance.
const METRIC_MAX: u32 = 0x00ff_ffff;
const VERIFY_INTERVAL: Duration = Duration::from_millis(500);
/// The new owner's route has reached the routers by then.
const RETREAT_DELAY: Duration = Duration::from_millis(200);
/// Each verification checks this many routes in turn. If one is missing, all are written again.
const VERIFIED_ROUTES: usize = 16;

/// The attributes by which the routers choose among the routes of a VIP. Lower is better in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Preference {
    metric: u32,
    rank: u8,
}

impl Preference {
    fn of(epoch: Epoch, settled: Epoch) -> Self {
        Self {
            // The kernel would replace an IPv6 metric of 0 by its default.
            metric: METRIC_MAX.saturating_sub(u32::try_from(epoch).unwrap_or(u32::MAX)).max(1),
            rank: rank::of(epoch, settled),
        }
    }
}

#[derive(Debug)]
pub struct BgpAnnouncer {
    resource: String,
    settings: BgpSettings,
    requests: RequestSocket,
    vips: Vec<VipSpec>,
    /// The client interfaces. They carry the routes of an interface that is down.
    fallbacks: Vec<String>,
    /// The last epoch that no earlier route competes with.
    uncontested: Option<Epoch>,
    /// The index that the routes of each interface use.
    indexes: BTreeMap<Arc<str>, u32>,
    attributes: Option<AttributeStore>,
    /// The cluster attribute with the last epoch that has settled.
    settled_attribute: String,
    /// The epoch that is announced, and since when.
    tenure: Option<(Epoch, Instant)>,
    /// The preference of the routes that are in the kernel.
    published: Option<Preference>,
    next_to_verify: usize,
}

impl BgpAnnouncer {
    pub fn new(
        group: &GroupId,
        vips: Vec<VipSpec>,
        settings: &BgpSettings,
        attributes: Option<AttributeStore>,
    ) -> Result<Self, NetlinkError> {
        let mut announcer = Self {
            resource: format!("{group}/{}", baton_config::ADDRESSES),
            settings: settings.clone(),
            requests: RequestSocket::open()?,
            indexes: vips.iter().map(|vip| (Arc::clone(&vip.interface), 0)).collect(),
            vips,
            attributes,
            settled_attribute: rank::settled_attribute(group),
            tenure: None,
            published: None,
            next_to_verify: 0,
            fallbacks: Vec::new(),
            uncontested: None,
        };
        announcer.find_interfaces();
        Ok(announcer)
    }

    pub fn with_fallbacks(mut self, fallbacks: Vec<String>) -> Self {
        self.fallbacks = fallbacks;
        self.find_interfaces();
        self
    }

    fn find_interfaces(&mut self) {
        for (name, index) in &mut self.indexes {
            let names = std::iter::once(&**name).chain(self.fallbacks.iter().map(String::as_str));
            let links = names.filter_map(|name| link::by_name(&mut self.requests, name).ok());
            *index = links.min_by_key(|link| (!link.ready(), link.index != *index)).map_or(*index, |link| link.index);
        }
    }

    fn recorded_settled_epoch(&self) -> Epoch {
        let value = self.attributes.as_ref().and_then(|store| store.latest(&self.settled_attribute));
        rank::settled_epoch(value.as_deref())
    }

    fn has_settled(&self) -> bool {
        self.tenure.is_some_and(|(_, since)| since.elapsed() >= Duration::from_nanos(self.settings.settle_time_ns))
    }

    /// Returns the epoch from which the ranks count, if this node knows a later one than the log.
    fn newly_settled_epoch(&self, epoch: Epoch) -> Option<Epoch> {
        let recorded = self.recorded_settled_epoch();
        let settled = if self.has_settled() {
            epoch
        } else if self.uncontested == Some(epoch) {
            epoch.saturating_sub(1)
        } else {
            return None;
        };
        let is_recorded = (settled..=epoch).contains(&recorded);
        if is_recorded { None } else { Some(settled) }
    }

    fn preference(&self, epoch: Epoch) -> Preference {
        Preference::of(epoch, self.newly_settled_epoch(epoch).unwrap_or_else(|| self.recorded_settled_epoch()))
    }

    fn routes<'a>(&self, vips: impl Iterator<Item = &'a VipSpec>, preference: Preference) -> Vec<Route> {
        let route = |vip: &VipSpec| {
            let index = self.indexes.get(&vip.interface).copied().unwrap_or(0);
            exported::route(vip.ip, index, self.settings.table, preference.metric, preference.rank)
        };
        vips.map(route).collect()
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.vips.iter().map(|vip| vip.ip).collect()
    }

    /// Writes the routes, and then removes those of an earlier epoch.
    fn publish(&mut self, preference: Preference) -> Result<(), NetlinkError> {
        let routes = self.routes(self.vips.iter(), preference);
        exported::replace(&mut self.requests, &routes).inspect_err(|_| self.find_interfaces())?;
        if let Some(old) = self.published.replace(preference).filter(|old| old.metric != preference.metric) {
            let vips = self.addresses();
            exported::remove_with_metric(&mut self.requests, self.settings.table, &vips, Some(old.metric))?;
        }
        Ok(())
    }

    fn error(&self, operation: Operation, failure: NetlinkError) -> ResourceError {
        ResourceError::Network { resource: self.resource.clone(), operation, failures: vec![failure] }
    }
}

impl Announcer for BgpAnnouncer {
    fn name(&self) -> &str {
        "the BGP route"
    }

    /// With FRR the VIPs have no interfaces, so this announcer finds them itself.
    fn prepare(&mut self, _interface: &str, _link: Option<&Link>, _vips: &[IpAddr]) -> Result<(), NetlinkError> {
        Ok(())
    }

    /// The announcement counts as confirmed once the kernel has the routes. The group's `bgp`
    /// check watches the sessions.
    fn announce(&mut self, epoch: Epoch, _selection: Selection<'_>) -> Work<'static, ()> {
        if self.tenure.is_none_or(|(announced, _)| announced != epoch) {
            self.tenure = Some((epoch, Instant::now()));
        }
        Work::Done(self.publish(self.preference(epoch)).map_err(|failure| self.error(Operation::Announce, failure)))
    }

    fn retreat(&mut self) -> Work<'static, ()> {
        let Some(published) = self.published else { return Work::ok(()) };
        if self.tenure.is_none() {
            return Work::ok(());
        }
        self.tenure = None;
        let routes = self.routes(self.vips.iter(), Preference { rank: rank::AT_REST, ..published });
        let resource = self.resource.clone();
        Work::pending(async move {
            tokio::time::sleep(RETREAT_DELAY).await;
            let replaced = RequestSocket::open().and_then(|mut requests| exported::replace(&mut requests, &routes));
            replaced.map_err(|failure| ResourceError::Network {
                resource,
                operation: Operation::Drain,
                failures: vec![failure],
            })
        })
    }

    fn set_uncontested(&mut self, epoch: Epoch) {
        self.uncontested = Some(epoch);
    }

    fn link_changed(&mut self) {
        let before = self.indexes.clone();
        self.find_interfaces();
        if let Some(preference) = self.published
            && self.tenure.is_some()
            && self.indexes != before
        {
            // The next verification repeats a failed attempt.
            drop(self.publish(preference));
        }
    }

    fn withdraw(&mut self) -> Work<'static, ()> {
        self.tenure = None;
        self.published = None;
        let vips = self.addresses();
        let removed = exported::remove(&mut self.requests, self.settings.table, &vips);
        Work::Done(removed.map(drop).map_err(|failure| self.error(Operation::Stop, failure)))
    }

    fn verify(&mut self, epoch: Epoch) -> Work<'static, bool> {
        // In this order, the log never records a later epoch than the routes reflect.
        let settled = self.newly_settled_epoch(epoch);
        let preference = self.preference(epoch);
        if self.published != Some(preference) && self.publish(preference).is_err() {
            return Work::ok(false);
        }
        let sample = self.vips.iter().cycle().skip(self.next_to_verify).take(VERIFIED_ROUTES.min(self.vips.len()));
        let routes = self.routes(sample, preference);
        self.next_to_verify = (self.next_to_verify + routes.len()) % self.vips.len().max(1);
        if exported::restore(&mut self.requests, &routes) != Ok(0) {
            return Work::ok(false);
        }
        let Some((store, settled)) = self.attributes.clone().zip(settled) else { return Work::ok(true) };
        let name = self.settled_attribute.clone();
        let value = Some(settled.to_string());
        Work::pending(async move {
            // The next verification tries again. Until then, the next owner only uses a lower rank.
            let write = store.write(Attribute::Set { node: None, name, value, reboot: false });
            drop(tokio::time::timeout(4 * VERIFY_INTERVAL, write).await);
            Ok(true)
        })
    }

    fn verify_interval(&self) -> Option<Duration> {
        Some(VERIFY_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        sync::atomic::{AtomicBool, Ordering::Relaxed},
    };

    use super::*;

    /// The next owner counts from the recorded epoch. Its route would lose against one that still has
    /// the rank from before.
    #[tokio::test]
    async fn an_epoch_is_recorded_only_after_its_route_has_returned_to_rest() {
        const SETTLE_TIME: Duration = Duration::from_millis(200);
        static IS_SLOW: AtomicBool = AtomicBool::new(false);
        static IS_RECORDED: AtomicBool = AtomicBool::new(false);
        let write = |_| {
            IS_RECORDED.store(true, Relaxed);
            Box::pin(ready(Ok(()))) as _
        };
        // The settling time ends in the middle of a verification.
        let latest = |_: &str| {
            if IS_SLOW.swap(false, Relaxed) {
                std::thread::sleep(SETTLE_TIME);
            }
            None
        };
        let store = AttributeStore::new(|| Box::pin(ready(None)), write).with_latest(latest);
        let settings = BgpSettings {
            confirm_time_ns: 0,
            daemon: baton_config::RoutingDaemon::Bird,
            socket: "bird.ctl".into(),
            table: 212,
            sessions: Vec::new(),
            settle_time_ns: SETTLE_TIME.as_nanos().try_into().unwrap(),
        };
        let mut announcer = BgpAnnouncer::new(&GroupId::new("web"), Vec::new(), &settings, Some(store)).unwrap();
        announcer.announce(3, Selection::All).done().await.unwrap();
        IS_SLOW.store(true, Relaxed);
        for _ in 0..3 {
            assert!(announcer.verify(3).done().await.unwrap());
            assert!(!IS_RECORDED.load(Relaxed) || announcer.published.unwrap().rank == rank::AT_REST);
        }
        assert!(IS_RECORDED.load(Relaxed));
    }

    #[test]
    fn every_owner_since_the_last_settled_one_is_preferred_to_its_predecessor() {
        assert_eq!(Preference::of(40, 40).rank, rank::AT_REST);
        for epoch in 41..=45 {
            let (new, old) = (Preference::of(epoch, 40), Preference::of(epoch - 1, 40));
            assert!(new.metric < old.metric && new.rank < old.rank, "{epoch}");
        }
    }

    #[test]
    fn the_preference_saturates_instead_of_wrapping() {
        let epochs = [1, 7, 8, 300, Epoch::from(METRIC_MAX) - 1, METRIC_MAX.into(), 1 << 32, (1 << 32) + 1, Epoch::MAX];
        for pair in epochs.map(|epoch| Preference::of(epoch, 0)).windows(2) {
            let (old, new) = (pair[0], pair[1]);
            assert!((1..=old.metric).contains(&new.metric) && new.rank <= old.rank, "{old:?} {new:?}");
        }
    }
}
