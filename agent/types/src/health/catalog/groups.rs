//! Problems of groups, and of their resources, checks and VIPs.

use std::time::Duration;

use super::{AGENT_HUNG, AGENT_STOPPED, INTERFACE_DOWN, MEMBER_UNREACHABLE, NO_LEASE, NO_QUORUM, WAITING_FOR_PEER};
use crate::health::{CausedBy, Declaration, Effect, ProblemKind};

declare! {
    NOT_SERVED = Declaration {
        code: "not_served",
        kind: ProblemKind::NotServed,
        caused_by: &[
            CausedBy::Any(&[&NO_QUORUM, &WAITING_FOR_PEER]),
            CausedBy::OutageOfGroup,
            CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG]),
            CausedBy::OnSameNode(&[&NO_LEASE, &INTERFACE_DOWN]),
        ],
        examples: &["web has no owner", "web is not served"],
        manual: "This is normal for a moment while the group starts or moves. Otherwise run `baton explain web`.",
        ..Declaration::CRITICAL
    };
    STATE_UNKNOWN = Declaration {
        code: "state_unknown",
        kind: ProblemKind::StateUnknown,
        caused_by: &[CausedBy::Any(&[&NO_QUORUM, &WAITING_FOR_PEER]), CausedBy::OutageOfGroup, CausedBy::Obstacle],
        examples: &["lb2 cannot verify that lb1 serves web"],
        manual: "This member has no current report from the owner. Run `baton status` on the owner.",
        ..Declaration::WARNING
    };
    BLOCKED = Declaration {
        code: "blocked",
        kind: ProblemKind::Blocked,
        is_obstacle: true,
        has_own_event: true,
        examples: &["web is blocked on lb1"],
        manual: "A resource cannot be stopped. See [A group is blocked](symptoms.md#a-group-is-blocked).",
        ..Declaration::CRITICAL
    };
    FENCE_PENDING = Declaration {
        code: "fence_pending",
        kind: ProblemKind::FencePending,
        examples: &["web cannot start until its previous owner lb1 is fenced"],
        manual: "That node may still write to the storage. Start its agent, or verify that it is off and run `baton \
                 fence confirm lb1`.",
        ..Declaration::CRITICAL
    };
    RESOURCE_FAILED = Declaration {
        code: "resource_failed",
        kind: ProblemKind::ResourceFailed,
        is_obstacle: true,
        has_own_event: true,
        caused_by: &[CausedBy::OnSameNode(&[&SERVICE_HUNG])],
        examples: &["web/app failed on lb1"],
        manual: "Fix the error, then run `baton group cleanup web`.",
        ..Declaration::CRITICAL
    };
    NOT_READY = Declaration {
        code: "not_ready",
        kind: ProblemKind::NotReady,
        effect: Effect::NoPlannedMove,
        has_own_event: true,
        is_retested_by_gate: true,
        caused_by: &[CausedBy::OnSameNode(&[&CHECK_FAILED, &RESOURCE_FAILED, &INTERFACE_DOWN])],
        examples: &["web is not ready on lb2"],
        manual: "For example, HAProxy is down there, or cannot reach a backend that the owner can. Run `baton group \
                 show web`.",
        ..Declaration::WARNING
    };
    SERVICE_DEGRADED = Declaration {
        code: "service_degraded",
        kind: ProblemKind::NotReady,
        effect: Effect::Degraded,
        is_shared: true,
        is_retested_by_gate: true,
        can_be_accepted: true,
        examples: &["a part of web does not work on lb1"],
        manual: "For example, a backend has no server. This [prevents a move](../concepts/service-health.md#readiness) \
                 only to a node that is worse than the owner.",
        ..Declaration::NOTE
    };
    SERVICE_RESTARTING = Declaration {
        code: "service_restarting",
        kind: ProblemKind::NotReady,
        effect: Effect::LastChoice,
        is_retested_by_gate: true,
        examples: &["web/haproxy is still starting on lb1"],
        manual: "A [restart](../concepts/service-health.md#restarts-stops-and-crashes) takes more than a moment. The \
                 node is eligible again as soon as the service runs.",
        ..Declaration::WARNING
    };
    SERVICE_CRASHED = Declaration {
        code: "service_crashed",
        kind: ProblemKind::ResourceFailed,
        effect: Effect::Degraded,
        has_own_event: true,
        is_retested_by_gate: true,
        caused_by: &[CausedBy::OnSameNode(&[&RESOURCE_FAILED])],
        examples: &["web has recently failed on lb1"],
        manual: "The node takes the group only in a failover or a forced move. Fix the cause, then run `baton group \
                 cleanup web`.",
        ..Declaration::WARNING
    };
    SERVICE_HUNG = Declaration {
        code: "service_hung",
        kind: ProblemKind::ResourceFailed,
        effect: Effect::Release,
        fallback: Some(Effect::LastChoice),
        is_retested_by_gate: true,
        examples: &["web/haproxy is hung on lb1"],
        manual: "The process exists, but does no work. Restart the service on that node.",
        ..Declaration::CRITICAL
    };
    SERVICE_OVERLOADED = Declaration {
        code: "service_overloaded",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Degraded,
        is_retested_by_gate: true,
        examples: &["web seems overloaded on lb1"],
        manual: "The service is serving clients, but does not answer its check. See \
                 [Overload](../concepts/service-health.md#overload).",
        ..Declaration::WARNING
    };
    RUNTIME_STATE_DIFFERS = Declaration {
        code: "runtime_state_differs",
        is_shared: true,
        examples: &["HAProxy differs between the nodes in"],
        manual: "A failover would change what clients get. `baton resource changes` lists the differences. Make the \
                 same [runtime change](../reference/resources/haproxy.md#runtime-changes) on both nodes, or take it \
                 back.",
        ..Declaration::WARNING
    };
    PREPARATION_SKIPPED = Declaration {
        code: "preparation_skipped",
        is_shared: true,
        examples: &["the move of web to lb2 skipped"],
        manual: "The group has moved [without a preparation](../concepts/service-health.md#leaving-a-node). Repeat \
                 any runtime change that the new owner is missing. The note ends after 10 minutes.",
        ..Declaration::NOTE
    };
    CHECK_FAILED = Declaration {
        code: "check_failed",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Release,
        has_own_event: true,
        is_retested_by_gate: true,
        examples: &["a health check of web fails on lb1"],
        manual: "The node is not eligible until the [check](../how-to/health-checks.md) passes. Fix the checked \
                 service.",
        ..Declaration::CRITICAL
    };
    CHECK_PENDING = Declaration {
        code: "check_pending",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Pending,
        is_retested_by_gate: true,
        manual: "A health check has no result yet.",
        ..Declaration::NOTE
    };
    NOT_PRIMARY = Declaration {
        code: "not_primary",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Release,
        fallback: None,
        is_retested_by_gate: true,
        manual: "The group follows a database primary, and the node has a replica.",
        ..Declaration::NOTE
    };
    SCORE_RAISED = Declaration {
        code: "score_raised",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Score,
        is_retested_by_gate: true,
        manual: "The number in a `score_file` raises the node's score.",
        ..Declaration::NOTE
    };
    WEIGHTED_CHECK_FAILED = Declaration {
        code: "weighted_check_failed",
        kind: ProblemKind::CheckFailed,
        effect: Effect::Score,
        is_retested_by_gate: true,
        examples: &["weighted check web/uplink fails on lb1"],
        manual: "The node's score is reduced. Fix the checked service.",
        ..Declaration::WARNING
    };
    CHECKS_FLAPPING = Declaration {
        code: "checks_flapping",
        kind: ProblemKind::CheckFailed,
        caused_by: &[CausedBy::OnSameNode(&[&WEIGHTED_CHECK_FAILED])],
        examples: &["checks of web are flapping on lb1"],
        manual: "A check fails repeatedly, so each return to that node is delayed longer. Fix the checked service, \
                 or increase `fall`.",
        ..Declaration::WARNING
    };
    REPLICA_OUTDATED = Declaration {
        code: "replica_outdated",
        kind: ProblemKind::NotReady,
        is_obstacle: true,
        caused_by: &[CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG])],
        examples: &["lb2 cannot run web until its replica is in sync", "the server is not replicating from lb1"],
        manual: "The replica is missing writes. Fix the replication link, and read the database's log. If the other \
                 copy is lost, see [DRBD](../reference/resources/drbd.md) or [Replicated \
                 databases](../concepts/replicated-databases.md#failover).",
        ..Declaration::WARNING
    };
    TWO_PRIMARIES = Declaration {
        code: "two_primaries",
        examples: &["lb1 and lb2 each claim to be the primary of web"],
        manual: "Stop the server that does not own the group, and make it a replica.",
        ..Declaration::WARNING
    };
    RESOURCE_WARNING = Declaration {
        code: "resource_warning",
        examples: &[
            "… has changed since HAProxy loaded it",
            "… was removed or replaced, for example by a failed reload",
            "web/db is not promoted on lb2",
        ],
        manual: "A resource needs the command in the message. Repair HAProxy's stats socket before you restart the \
                 agent, because only the running agent can still reach it.",
        ..Declaration::WARNING
    };
    CLIENTS_CUT_OFF = Declaration {
        code: "clients_cut_off",
        kind: ProblemKind::Unreachable,
        is_obstacle: true,
        caused_by: &[
            CausedBy::OnSameNode(&[&INTERFACE_DOWN]),
            CausedBy::OnSameNode(&[&VIP_UNANSWERED, &VIP_MISSING, &ANNOUNCEMENT_UNVERIFIED]),
        ],
        examples: &["clients of web cannot reach lb2"],
        manual: "A [reachability](../concepts/reachability.md) test has failed. See \
                 [BatonNodeCutOff](alerts.md#batonnodecutoff).",
        ..Declaration::CRITICAL
    };
    ANNOUNCEMENT_UNVERIFIED = Declaration {
        code: "announcement_unverified",
        kind: ProblemKind::Announcement,
        delay: Duration::from_secs(1),
        examples: &["web is not reached yet", "web may be unable to fail over"],
        manual: "A route or a cloud assignment is not confirmed. See \
                 [BatonAnnouncementUnverified](alerts.md#batonannouncementunverified).",
        ..Declaration::CRITICAL
    };
    VIP_LINK_DOWN = Declaration {
        code: "vip_link_down",
        kind: ProblemKind::Vip,
        has_own_event: true,
        caused_by: &[CausedBy::OnSameNode(&[&INTERFACE_DOWN])],
        examples: &["clients cannot reach web because eth0 is down"],
        manual: "The owner's interface has no link, and no other node is better off. Fix the link.",
        ..Declaration::CRITICAL
    };
    VIP_UNANSWERED = Declaration {
        code: "vip_unanswered",
        kind: ProblemKind::Vip,
        caused_by: &[CausedBy::OnSameNode(&[&VIP_LINK_DOWN, &VIP_MISSING])],
        examples: &["clients may not reach web"],
        manual: "The owner did not respond to another member's probe, or a second machine did. See [A VIP is not \
                 reachable](symptoms.md#a-vip-is-not-reachable).",
        ..Declaration::CRITICAL
    };
    VIP_MISSING = Declaration {
        code: "vip_missing",
        kind: ProblemKind::Vip,
        delay: Duration::from_secs(1),
        examples: &["VIP … is missing from eth0"],
        manual: "Something removed the address, and Baton restores it. If it persists, check for a [network \
                 manager](../how-to/firewalls-and-network-managers.md) that removes it.",
        ..Declaration::CRITICAL
    };
    VIP_WITHHELD = Declaration {
        code: "vip_withheld",
        kind: ProblemKind::Vip,
        delay: Duration::from_secs(1),
        examples: &["VIP … of web is not served yet"],
        manual: "The VIP is new, and a node has a different configuration. Wait for the rollout, or run `baton \
                 config apply`.",
        ..Declaration::WARNING
    };
    REPLIES_LOST = Declaration {
        code: "replies_lost",
        kind: ProblemKind::Announcement,
        examples: &["the network has dropped the replies of lb1 since web left it"],
        manual: "A switchover could not keep its connections, because a router or a cloud accepts packets from a VIP \
                 only from its owner. Use loose uRPF, or disable the source check. The warning ends after 5 minutes.",
        ..Declaration::WARNING
    };
    ADDRESS_CONFLICT = Declaration {
        code: "address_conflict",
        kind: ProblemKind::Vip,
        examples: &["address conflict: MAC address … also claims VIP …"],
        manual: "Another machine has the VIP configured. Find it in the switch's MAC table, and remove the address.",
        ..Declaration::WARNING
    };
}
