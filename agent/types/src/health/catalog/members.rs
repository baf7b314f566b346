//! Problems of the quorum, the members and the backplane.

use std::time::Duration;

use super::{GATE_BYPASSED, GATE_FAILED, KEPT_OFF};
use crate::health::{CausedBy, Declaration, ProblemKind};

declare! {
    NO_QUORUM = Declaration {
        code: "no_quorum",
        kind: ProblemKind::NoQuorum,
        examples: &["no quorum: 1 of 3 members online"],
        manual: "This member cannot reach a majority. See [There is no quorum](symptoms.md#there-is-no-quorum).",
        ..Declaration::CRITICAL
    };
    NO_LEADER = Declaration {
        code: "no_leader",
        kind: ProblemKind::NoLeader,
        examples: &["no leader is elected"],
        manual: "Groups cannot move, but owners with a lease keep serving. If it persists, check TCP port 7420, the \
                 key, the cluster name and the disks.",
        ..Declaration::WARNING
    };
    MEMBER_UNREACHABLE = Declaration {
        code: "member_unreachable",
        kind: ProblemKind::MemberUnreachable,
        is_obstacle: true,
        caused_by: &[CausedBy::Any(&[&NO_QUORUM, &WAITING_FOR_PEER]), CausedBy::OnSameNode(&[&KEPT_OFF])],
        examples: &["lb2 is unreachable", "TCP works but heartbeats do not arrive"],
        manual: "No heartbeats arrive from the member. Check the machine, its agent log, the backplane and UDP port \
                 7420 in the firewalls. See also [The arbiter is down](symptoms.md#the-arbiter-is-down).",
        ..Declaration::WARNING
    };
    AGENT_STOPPED = Declaration {
        code: "agent_stopped",
        kind: ProblemKind::MemberUnreachable,
        is_obstacle: true,
        caused_by: &[CausedBy::Any(&[&NO_QUORUM, &WAITING_FOR_PEER])],
        examples: &["the agent on lb2 is stopped"],
        manual: "The agent was stopped cleanly. Run `systemctl start baton` there.",
        ..Declaration::WARNING
    };
    AGENT_HUNG = Declaration {
        code: "agent_hung",
        kind: ProblemKind::MemberHung,
        is_obstacle: true,
        examples: &["the agent on lb2 is hung"],
        manual: "Only its heartbeats still work, so its groups fail over. Save its agent log, then run `systemctl \
                 restart baton` there.",
        ..Declaration::WARNING
    };
    DISK_HUNG = Declaration {
        code: "disk_hung",
        kind: ProblemKind::MemberHung,
        is_obstacle: true,
        examples: &["the disk of lb2 does not respond"],
        manual: "The member cannot vote. See [disk problems](symptoms.md#the-disk-is-full-hung-or-failed).",
        ..Declaration::WARNING
    };
    MEMBER_DISCONNECTED = Declaration {
        code: "member_disconnected",
        kind: ProblemKind::MemberUnreachable,
        is_obstacle: true,
        examples: &["lb2 sends heartbeats but is not connected"],
        manual: "TCP is blocked, or the handshake fails. Allow TCP port 7420, then compare the keys.",
        ..Declaration::WARNING
    };
    MEMBERS_PARTITIONED = Declaration {
        code: "members_partitioned",
        kind: ProblemKind::MemberUnreachable,
        is_obstacle: true,
        caused_by: &[CausedBy::OnSameNode(&[&MEMBER_DISCONNECTED])],
        examples: &["lb1 and lb2 cannot reach each other"],
        manual: "Both members are online, as seen from this one. Run `baton status` on them, and check the firewalls \
                 and the backplane between them.",
        ..Declaration::WARNING
    };
    ADDRESS_CHANGED = Declaration {
        code: "address_changed",
        kind: ProblemKind::Backplane,
        caused_by: &[CausedBy::SameItem],
        examples: &["the backplane address of lb2 has changed from … to …"],
        manual: "The members use the new address. Restore the old one, or [record the new \
                 one](../operations/members.md#change-the-address-of-a-member).",
        ..Declaration::WARNING
    };
    ADDRESS_MISSING = Declaration {
        code: "address_missing",
        kind: ProblemKind::Backplane,
        delay: Duration::from_secs(2),
        caused_by: &[CausedBy::OnSameNode(&[&INTERFACE_DOWN])],
        examples: &["no interface has the backplane address"],
        manual: "Restore the address, or [name the new one](../operations/members.md#change-the-address-of-a-member).",
        ..Declaration::WARNING
    };
    NO_FORWARDING = Declaration {
        code: "no_forwarding",
        kind: ProblemKind::Backplane,
        can_be_accepted: true,
        delay: Duration::from_secs(2),
        caused_by: &[CausedBy::OnSameNode(&[&BACKPLANE_DEGRADED]), CausedBy::SameItem],
        examples: &["cannot forward connections to lb2"],
        manual: "Neither a link nor the tunnel [carries the clients' \
                 packets](../concepts/connection-draining.md#forwarding-paths), so a switchover breaks open \
                 connections. Allow UDP port 7420 between the nodes, and give the agents `/dev/net/tun`.",
        ..Declaration::WARNING
    };
    HEARTBEATS_NOT_SENT = Declaration {
        code: "heartbeats_not_sent",
        caused_by: &[CausedBy::OnSameNode(&[&ADDRESS_MISSING])],
        has_own_event: true,
        examples: &["this member cannot send heartbeats"],
        manual: "The local kernel rejects them. Allow outgoing UDP port 7420, or fix the address or the route.",
        ..Declaration::WARNING
    };
    INTERFACE_DOWN = Declaration {
        code: "interface_down",
        kind: ProblemKind::InterfaceDown,
        is_obstacle: true,
        examples: &["interface eth0 is down on lb1", "an interface is down on lb2"],
        manual: "A client-facing interface has no link. Check the cable, the switch and the driver. \
                 [Placement](../concepts/placement.md#faults-of-a-node) describes what the groups do.",
        ..Declaration::WARNING
    };
    BACKPLANE_DOWN = Declaration {
        code: "backplane_down",
        kind: ProblemKind::Backplane,
        delay: Duration::from_secs(1),
        caused_by: &[
            CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG]),
            CausedBy::OnSameNode(&[&INTERFACE_DOWN, &ADDRESS_MISSING, &GATE_BYPASSED, &GATE_FAILED]),
            CausedBy::SameItem,
        ],
        examples: &["backplane links to lb2 down: 1 of 2"],
        manual: "Redundancy is reduced. A switch or a firewall can block a link that is up.",
        ..Declaration::WARNING
    };
    BACKPLANE_DEGRADED = Declaration {
        code: "backplane_degraded",
        kind: ProblemKind::Backplane,
        delay: Duration::from_secs(1),
        caused_by: &[CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG, &GATE_BYPASSED, &GATE_FAILED]), CausedBy::SameItem],
        examples: &["backplane link eth1 to lb2 is losing …", "… has a round-trip time of …"],
        manual: "The link is lossy or slow, so the other links are used. Check the cables, the switch and other \
                 traffic on the link.",
        ..Declaration::WARNING
    };
    DROPPED_TRAFFIC = Declaration {
        code: "dropped_traffic",
        kind: ProblemKind::DroppedTraffic,
        caused_by: &[CausedBy::SameItem],
        examples: &["dropped 948 … in the last 2 minutes"],
        manual: "See [Dropped traffic on the backplane](#dropped-traffic-on-the-backplane).",
        ..Declaration::WARNING
    };
    NOT_A_MEMBER = Declaration {
        code: "not_a_member",
        kind: ProblemKind::Membership,
        examples: &["lb2 is in the configuration but is not a member"],
        manual: "The machine was removed, or has not been added yet. Delete its section with `baton config edit`, or \
                 run `baton member add lb2`.",
        ..Declaration::NOTE
    };
    MEMBER_NOT_CONFIGURED = Declaration {
        code: "member_not_configured",
        caused_by: &[CausedBy::SameItem],
        examples: &["member ID 3 is missing from the configuration"],
        manual: "Its `[[voter]]` section was deleted before the member was removed. Restore the section with `baton \
                 config edit`, and remove the member.",
        ..Declaration::WARNING
    };
    WAITING_FOR_PEER = Declaration {
        code: "waiting_for_peer",
        kind: ProblemKind::PeerMissing,
        examples: &["lb2 has been unreachable for …"],
        manual: "One node of a pair may not continue alone yet. See [Two-node clusters](#two-node-clusters).",
        ..Declaration::WARNING
    };
    RUNNING_ALONE = Declaration {
        code: "running_alone",
        kind: ProblemKind::PeerMissing,
        is_obstacle: true,
        caused_by: &[CausedBy::OnSameNode(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED, &AGENT_HUNG])],
        examples: &["lb1 is alone", "lb1 is alone, and lb2 rejoins automatically"],
        manual: "One node of a pair serves without the other. Start the other machine and its agent, and wait until \
                 it has rejoined.",
        ..Declaration::WARNING
    };
    NO_PROBE_TARGET = Declaration {
        code: "no_probe_target",
        kind: ProblemKind::TieBreaker,
        caused_by: &[CausedBy::OnSameNode(&[&INTERFACE_DOWN]), CausedBy::SameItem],
        examples: &["no probe target answers lb1, so it cannot serve without lb2"],
        manual: "Check the default gateway, or set `probe_targets`.",
        ..Declaration::WARNING
    };
    BEACONS_LOST = Declaration {
        code: "beacons_lost",
        kind: ProblemKind::TieBreaker,
        can_be_accepted: true,
        caused_by: &[CausedBy::Any(&[&INTERFACE_DOWN, &NO_PROBE_TARGET]), CausedBy::SameItem],
        examples: &["the client network does not carry the beacons of lb1"],
        manual: "A failover waits until nothing answers for the VIPs, which takes minutes if a switch caches ARP. \
                 Allow ARP packets between the nodes, or add an arbiter.",
        ..Declaration::WARNING
    };
    LOGS_DIVERGED = Declaration {
        code: "logs_diverged",
        kind: ProblemKind::TieBreaker,
        has_own_event: true,
        examples: &["both nodes had run alone when contact returned"],
        manual: "See [After both nodes have run alone](../concepts/network-tie-breaker.md#after-both-nodes-have-run-alone).",
        ..Declaration::WARNING
    };
    SPLIT_BRAIN = Declaration {
        code: "split_brain",
        kind: ProblemKind::SplitBrain,
        has_own_event: true,
        examples: &["a split brain ended … ago"],
        manual: "See [BatonSplitBrain](alerts.md#batonsplitbrain).",
        ..Declaration::WARNING
    };
}
