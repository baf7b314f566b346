//! The ways in which the network learns which node has a group's VIPs.
//!
//! An announcement only decides which node is *reached*. The gate decides which node *serves*, so
//! a late or stale announcement can cause an outage but never a second owner.
//!
//! To add a way, implement [`Announcer`] in a module of this directory and add it to [`configured`].

mod bgp;
mod neighbor;
mod provider;
mod set;
#[cfg(test)]
mod tests;

use std::{fmt, net::IpAddr, time::Duration};

use super::VipSpec;
use crate::{Notifier, ResourceError, Work};
use baton_config::{Announce, Config, Group};
use baton_netlink::{NetlinkError, link::Link};
use baton_types::ids::Epoch;

pub use self::provider::check_provider;
pub(super) use self::{neighbor::NeighborAnnouncer, set::Announcers};

/// Returns the announcers of a group.
pub(super) fn configured(
    resource: &str,
    (config, group): (&Config, &Group),
    vips: &[VipSpec],
    notifier: &Notifier,
) -> Result<Vec<Box<dyn Announcer>>, NetlinkError> {
    let mut announcers: Vec<Box<dyn Announcer>> = Vec::new();
    match (group.announce, &config.this.bgp) {
        (Announce::Arp, _) => announcers.push(Box::new(NeighborAnnouncer::new(resource))),
        (Announce::Bgp, Some(settings)) => {
            let announcer = bgp::BgpAnnouncer::new(&group.id, vips.to_vec(), settings, notifier.memory())?;
            announcers.push(Box::new(
                announcer.with_fallbacks(config.me().map(|me| me.interfaces.clone()).unwrap_or_default()),
            ));
        }
        (Announce::Bgp | Announce::None, _) => {}
    }
    for provider in &group.providers {
        announcers.push(Box::new(provider::ProviderAnnouncer::new(config, group, provider)));
    }
    Ok(announcers)
}

/// The VIPs that an announcement must cover. An announcer may cover more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection<'a> {
    All,
    /// The VIPs on the interface with this configured name.
    Interface(&'a str),
    /// One VIP on the interface with this configured name.
    Address(&'a str, IpAddr),
}

/// One way to direct the traffic for a group's VIPs to this node.
///
/// The methods are called on the failover path and must not block. Slow work belongs in a
/// [`Work::Pending`] future, which runs in the background, must limit its own duration, and is dropped when
/// the node's lease or epoch ends.
///
/// A group counts as started once its VIPs accept packets, whether or not the announcement is
/// confirmed. An unconfirmed announcement is retried with backoff, and the group is not `serving`
/// until then. It leaves the node only if another one is better off.
///
/// Each implementation must document what happens to its announcement when the agent dies.
pub trait Announcer: fmt::Debug + Send {
    /// Returns the name for messages, such as "gratuitous ARP or unsolicited NA".
    fn name(&self) -> &str;

    /// Prepares to announce the VIPs of one interface. This is called in advance for each
    /// interface, and again whenever the interface is re-created or its MAC address changes. `link`
    /// is `None` while the interface does not exist.
    fn prepare(&mut self, interface: &str, link: Option<&Link>, vips: &[IpAddr]) -> Result<(), NetlinkError>;

    /// Announces the VIPs, which already accept packets on this node. Success confirms the
    /// announcement. Epochs increase with every change of owner.
    fn announce(&mut self, epoch: Epoch, selection: Selection<'_>) -> Work<'static, ()>;

    /// Repeats an announcement that cannot be verified, for the VIPs that are due. Returns `None` if nothing was sent.
    fn repeat(&mut self, _is_due: &dyn Fn(IpAddr) -> bool) -> Option<Result<(), ResourceError>> {
        None
    }

    /// Directs the traffic to the target of a planned move while the old owner still serves. Only a
    /// slow announcer needs this, and only if the old owner cannot forward packets afterward.
    fn attract(&mut self, _epoch: Epoch) -> Work<'static, ()> {
        Work::ok(())
    }

    /// Gives this node's announcement the lowest preference, at the start of a drain.
    fn retreat(&mut self) -> Work<'static, ()> {
        Work::ok(())
    }

    /// Records that every owner before `epoch` has withdrawn its announcement or has retreated.
    fn set_uncontested(&mut self, _epoch: Epoch) {}

    /// Adapts the announcement after an interface has gone up or down.
    fn link_changed(&mut self) {}

    /// Withdraws this node's announcement, if there is one. The next owner may already have made
    /// its own, which must stay in effect. After a planned move, this comes at the end of the drain.
    fn withdraw(&mut self) -> Work<'static, ()>;

    /// Returns whether the announcement is still in effect. If it is not, it is made again. After an
    /// error, it is only verified again.
    fn verify(&mut self, epoch: Epoch) -> Work<'static, bool>;

    /// Returns the time between calls to [`Self::verify`]. With `None`, the announcement cannot be
    /// verified, and is instead repeated after a takeover, after repairs and periodically.
    fn verify_interval(&self) -> Option<Duration>;
}
