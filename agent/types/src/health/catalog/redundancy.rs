//! Failures that the cluster would not tolerate.

use super::{
    AGENT_HUNG, AGENT_STOPPED, BACKPLANE_DOWN, DISK_HUNG, MEMBER_DISCONNECTED, MEMBER_UNREACHABLE, MEMBERS_PARTITIONED,
    NO_PROBE_TARGET, RUNNING_ALONE,
};
use crate::health::{CausedBy, Declaration, ProblemKind};

declare! {
    NO_SPARE_VOTE = Declaration {
        code: "no_spare_vote",
        kind: ProblemKind::AtRisk,
        caused_by: &[
            CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG]),
            CausedBy::OnSameNode(&[&DISK_HUNG, &MEMBER_DISCONNECTED, &MEMBERS_PARTITIONED]),
        ],
        examples: &["a failure of lb1 would stop web"],
        manual: "Too few members would be left for a failover. Bring the missing member back online.",
        ..Declaration::WARNING
    };
    NO_STANDBY = Declaration {
        code: "no_standby",
        kind: ProblemKind::AtRisk,
        caused_by: &[CausedBy::Obstacle],
        examples: &["no other node is eligible", "the standby lb2 is not ready"],
        manual: "The group is served, but no healthy node could take it over. Run `baton explain web`.",
        ..Declaration::WARNING
    };
    CANNOT_FENCE = Declaration {
        code: "cannot_fence",
        kind: ProblemKind::AtRisk,
        caused_by: &[
            CausedBy::OnSameNode(&[&FENCE_DEVICE_UNUSABLE, &NO_PROBE_TARGET]),
            CausedBy::Any(&[&RUNNING_ALONE]),
        ],
        examples: &["lb2 cannot fence lb1"],
        manual: "A failover would wait for an operator. Run `baton status` and `baton fence test` on the standby.",
        ..Declaration::WARNING
    };
    LAST_LINK = Declaration {
        code: "last_link",
        kind: ProblemKind::AtRisk,
        caused_by: &[CausedBy::Any(&[&BACKPLANE_DOWN])],
        examples: &["it is the last working link between lb1 and lb2"],
        manual: "The other backplane links are down. Repair one of them.",
        ..Declaration::WARNING
    };
    FENCE_DEVICE_UNUSABLE = Declaration {
        code: "fence_device_unusable",
        kind: ProblemKind::FenceDevice,
        caused_by: &[CausedBy::SameItem],
        examples: &["fence device … cannot power off lb1"],
        manual: "Two consecutive tests of the device failed. Fix the error, then run `baton fence test`.",
        ..Declaration::WARNING
    };
    NO_SPARE_RANK = Declaration {
        code: "no_spare_rank",
        kind: ProblemKind::NoSpareRank,
        examples: &["web has no spare route rank"],
        manual: "A routed group changed its owner five times while a node was missing. See [When no rank is \
                 left](../how-to/routed-networks.md#when-no-rank-is-left).",
        ..Declaration::WARNING
    };
    SINGLE_LINK = Declaration {
        code: "single_link",
        can_be_accepted: true,
        examples: &["the heartbeats of lb1 use a single link"],
        manual: "A fault of that network interrupts the service. Add each member's address on a second network to \
                 `backplane`.",
        ..Declaration::NOTE
    };
    NETWORK_TIE_BREAKER = Declaration {
        code: "network_tie_breaker",
        can_be_accepted: true,
        examples: &["the network is the tie-breaker"],
        manual: "The pair has [one risk of a split brain](../how-to/two-plain-machines.md), which an arbiter \
                 removes.",
        ..Declaration::NOTE
    };
    EVEN_MEMBERS = Declaration {
        code: "even_members",
        kind: ProblemKind::Membership,
        can_be_accepted: true,
        examples: &["an even number of members"],
        manual: "One member adds no fault tolerance. Add or remove an arbiter.",
        ..Declaration::NOTE
    };
    SINGLE_NODE = Declaration {
        code: "single_node",
        can_be_accepted: true,
        examples: &["only one member is a node"],
        manual: "Groups cannot fail over. Set `role = \"node\"` on a second member.",
        ..Declaration::NOTE
    };
    UNFENCED_STORAGE = Declaration {
        code: "unfenced_storage",
        can_be_accepted: true,
        examples: &["group \"web\" has no fencing for its storage"],
        manual: "A failed owner could keep writing. See [Storage](#storage).",
        ..Declaration::NOTE
    };
    SHORT_STALL_TOLERANCE = Declaration {
        code: "short_stall_tolerance",
        can_be_accepted: true,
        examples: &["a stall longer than … powers off a healthy node"],
        manual: "Increase `stall_tolerance`.",
        ..Declaration::NOTE
    };
    ASYNCHRONOUS_REPLICATION = Declaration {
        code: "asynchronous_replication",
        can_be_accepted: true,
        examples: &["web/db replicates asynchronously"],
        manual: "A failover can lose the newest writes, unless you use [synchronous \
                 replication](../concepts/replicated-databases.md).",
        ..Declaration::NOTE
    };
}
