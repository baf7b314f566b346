//! The keys of `[cluster]` that decide when one node of a pair fences the other.

use std::{collections::BTreeMap, net::IpAddr};

use serde::Serialize;

use crate::{
    model::{Group, Voter},
    parse::values::choice_or,
    parse::{diagnostic::Diagnostics, raw::RawCluster, values::check_duration},
};
use baton_types::{
    health::catalog,
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
};

const SECOND: Nanos = 1_000 * MILLISECOND;
const TARGETS_MAX: usize = 16;
const TARGET_HELP: &str =
    "use the IP address of a router or host on the clients' side that is not part of this cluster";

/// The fencing settings of a two-node cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PairFencing {
    /// `fence_delay`: the head start of the node that fences first.
    pub delay_ns: Nanos,
    /// `stall_tolerance`: the longest stall for which a node is not fenced.
    pub stall_tolerance_ns: Nanos,
    /// `probe_targets`: hosts on the clients' side. If the list is empty, the gateways are probed.
    pub probe_targets: Vec<IpAddr>,
    /// `tie_breaker = "network"`: a node continues alone without a fence.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uses_network: bool,
}

impl Default for PairFencing {
    fn default() -> Self {
        // The delay allows 10 s for the device and 2 s for its agent.
        Self { delay_ns: 12 * SECOND, stall_tolerance_ns: SECOND, probe_targets: Vec::new(), uses_network: false }
    }
}

impl PairFencing {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub(crate) fn check(
    raw: &RawCluster,
    voters: &BTreeMap<VoterId, Voter>,
    groups: &BTreeMap<GroupId, Group>,
    m: &mut Diagnostics<'_>,
) -> PairFencing {
    let uses_network = choice_or(&raw.tie_breaker, "tie_breaker", &[("fence", false), ("network", true)], false, m);
    let mut fencing = PairFencing { uses_network, ..PairFencing::default() };
    if let Some(delay) =
        raw.fence_delay.as_ref().and_then(|t| check_duration(t, "fence_delay", (SECOND, 600 * SECOND), m))
    {
        fencing.delay_ns = delay;
    }
    if raw.two_nodes.as_ref().is_some_and(|two| two.value) {
        // A fence ends all groups of a node, so it waits for the most patient one.
        let delays = groups.values().filter_map(|group| group.failover_delay_ns);
        fencing.stall_tolerance_ns = delays.fold(fencing.stall_tolerance_ns, Nanos::max);
    }
    if let Some(given) = &raw.stall_tolerance
        && let Some(tolerance) = check_duration(given, "stall_tolerance", (10 * MILLISECOND, 60 * SECOND), m)
    {
        fencing.stall_tolerance_ns = tolerance;
        if tolerance < SECOND {
            let help = "use at least \"1s\" unless neither machine ever stalls that long";
            m.risk(
                &catalog::SHORT_STALL_TOLERANCE,
                &given.span,
                format!("a stall longer than {} powers off a healthy node", given.value),
                help,
            );
        }
    }
    let Some(targets) = &raw.probe_targets else { return fencing };
    if targets.value.len() > TARGETS_MAX {
        m.error(
            &targets.span,
            format!("there are more than {TARGETS_MAX} probe targets"),
            "keep the most reliable ones",
        );
        return fencing;
    }
    let is_vip = |ip: &IpAddr| groups.values().flat_map(|group| &group.vips).any(|vip| vip.address == *ip);
    for target in &targets.value {
        match target.value.parse::<IpAddr>() {
            Ok(ip) if !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_vip(&ip)) => {
                fencing.probe_targets.push(ip);
                let member = voters.values().find(|member| member.links.iter().any(|link| link.address == ip));
                if uses_network && let Some(Voter { name, .. }) = member {
                    m.warning(
                        &target.span,
                        format!("the tie-breaker ignores {ip}, because that is {name}"),
                        TARGET_HELP,
                    );
                }
            }
            _ => m.error(&target.span, format!("invalid probe target {:?}", target.value), TARGET_HELP),
        }
    }
    fencing
}
