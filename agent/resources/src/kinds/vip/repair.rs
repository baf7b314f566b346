//! Repairs a group's VIPs after network changes. A removed VIP is restored immediately, and a VIP
//! that is added while the group does not run here is removed.

use tracing::warn;

use super::{ErrorList, Selection, interface::VipInterface, loopback::Loopback};
use baton_netlink::{NetlinkError, RequestSocket, watch::Event};

/// The repair that a network change requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    Nothing,
    /// The neighbors must learn a new MAC address.
    Announce,
    /// The VIP at this position has been removed.
    Missing(usize),
    /// Other software added the VIP at this position, and it is unusable or has the wrong prefix
    /// length.
    Mismatched(usize),
    /// A VIP was added in the correct form, which is fine if the group runs here.
    Present,
    /// VIPs may be present although the group does not run here.
    Orphan,
    /// The node has gained its own address, listed after a VIP. The kernel would use the first
    /// address as the source.
    Reorder,
    /// The interface is new or has come back up.
    All,
}

/// Whether the VIPs should be on the client interfaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// A previous agent may have left the VIPs there, and they may yet be adopted.
    Unknown,
    Absent,
    Present,
}

impl Repair {
    /// Tracks an event on one interface, and returns the repair that it requires.
    pub fn for_event(
        event: &Event,
        expected: Expected,
        interface: &mut VipInterface,
        requests: &mut RequestSocket,
    ) -> Result<Self, NetlinkError> {
        let repair = match event {
            Event::Link { now, before } => interface.link_changed(now, before.as_ref(), requests)?,
            Event::LinkRemoved(link) => {
                if interface.prepared.as_ref().is_some_and(|ready| ready.link.index == link.index) {
                    interface.forget();
                }
                Self::Nothing
            }
            Event::AddressRemoved(gone) => interface.address_gone(gone),
            Event::Address(found) => interface.address_added(found, requests)?,
            Event::Resynced if expected == Expected::Absent => Self::Orphan,
            Event::Resynced => interface.check(requests)?,
            Event::RouteOrRuleRemoved => Self::Nothing,
        };
        Ok(match (expected, repair) {
            (Expected::Absent, Self::Mismatched(_) | Self::Present | Self::Orphan) => Self::Orphan,
            (Expected::Present, repair) => repair,
            _ => Self::Nothing,
        })
    }

    /// Performs the repair. Returns whether it restored a VIP.
    pub fn apply(
        self,
        resource: &str,
        interface: &mut VipInterface,
        loopback: &mut Loopback,
        requests: &mut RequestSocket,
        errors: &mut ErrorList,
    ) -> bool {
        match self {
            Self::Nothing | Self::Present | Self::Announce => false,
            Self::Orphan => {
                let count = interface.sweep(requests, errors);
                if count > 0 {
                    warn!(
                        resource = %resource,
                        interface = &*interface.name,
                        count,
                        "removing VIPs that were added on a node that does not own the group"
                    );
                }
                false
            }
            Self::Reorder => {
                // The loopback interface accepts packets for the VIPs in the meantime.
                loopback.add(requests, errors);
                loopback.finish(requests, errors);
                interface.move_to_end(requests, errors);
                loopback.remove(requests, errors);
                false
            }
            // The agent's own removals also cause this event, so the VIP may be present again.
            Self::Missing(position) => interface.restore(position, requests, errors),
            Self::Mismatched(position) => {
                interface.recreate_mismatched(requests, errors);
                interface.restore(position, requests, errors);
                true
            }
            Self::All => {
                interface.bring_up(false, requests, errors);
                true
            }
        }
    }

    /// Returns the VIPs to announce after the repair.
    pub fn to_announce(self, interface: &VipInterface) -> Option<Selection<'_>> {
        match self {
            Self::Nothing | Self::Present | Self::Orphan | Self::Reorder => None,
            Self::Announce | Self::All => Some(Selection::Interface(&interface.name)),
            Self::Missing(position) | Self::Mismatched(position) => {
                Some(Selection::Address(&interface.name, interface.specs.get(position)?.ip))
            }
        }
    }
}
