//! What a node has found out about whether clients can reach it (docs/concepts/reachability.md).

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Unreachable,
    Unverified,
    Reachable,
}

/// The decisive evidence about one node and one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// The client network passes no packets.
    Silent,
    /// The routing daemon cannot export a route.
    NoRoute,
    /// The cloud provider rejects the calls of a standby.
    ProviderFails,
    /// The network does not deliver the VIPs to their owner.
    NotDelivered,
    /// The node has given up the group as [`Self::NotDelivered`]. Only another move can disprove that.
    FailedBefore,
    /// A probe of the VIPs fails, but nothing shows that another node would do better.
    Unanswered,
    /// The node has become the owner, and waits for the network to follow.
    Confirming,
    /// The BGP sessions are down, but the routers still use the owner's route.
    StaleRoute,
    /// The node passes every test that is possible without taking traffic.
    Connected,
    /// The VIPs' traffic arrives at their owner.
    Delivered,
    /// There is no evidence. This also stands for the findings of other versions.
    #[default]
    #[serde(other)]
    Unverified,
}

impl Finding {
    pub const fn verdict(self) -> Verdict {
        match self {
            Self::Silent
            | Self::NoRoute
            | Self::ProviderFails
            | Self::NotDelivered
            | Self::FailedBefore
            | Self::Unanswered => Verdict::Unreachable,
            Self::Confirming | Self::Unverified => Verdict::Unverified,
            Self::StaleRoute | Self::Connected | Self::Delivered => Verdict::Reachable,
        }
    }
}
