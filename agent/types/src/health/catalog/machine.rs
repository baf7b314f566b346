//! Problems of one machine: its lease, its gate, its disk and its settings.

use std::time::Duration;

use super::{DISK_HUNG, NO_QUORUM, RUNNING_ALONE, WAITING_FOR_PEER};
use crate::health::{CausedBy, Declaration, Effect, ProblemKind};

declare! {
    ALERT_DELIVERY = Declaration {
        code: "alert_delivery",
        is_shared: true,
        examples: &["cannot deliver alerts to"],
        manual: "The member keeps retrying. Correct the receiver, and run `baton alert test`.",
        ..Declaration::NOTE
    };
    NO_LEASE = Declaration {
        code: "no_lease",
        kind: ProblemKind::Lease,
        is_obstacle: true,
        caused_by: &[CausedBy::Any(&[&NO_QUORUM, &WAITING_FOR_PEER, &RUNNING_ALONE])],
        examples: &["lb1 holds no lease"],
        manual: "No majority acknowledges the node's heartbeats. This is normal for a moment after a start. \
                 Otherwise check its backplane.",
        ..Declaration::WARNING
    };
    LEASE_EXPIRED = Declaration {
        code: "lease_expired",
        kind: ProblemKind::Lease,
        examples: &["the lease expired 2 times since the agent started"],
        manual: "The machine stalled, or heartbeats were lost. If it recurs, [use a longer \
                 lease](../operations/tune-timing.md).",
        ..Declaration::NOTE
    };
    FALSE_ALARMS = Declaration {
        code: "false_alarms",
        kind: ProblemKind::FalseAlarms,
        examples: &["3 failovers in 24 hours were false alarms"],
        manual: "Owners were paused or briefly disconnected. See [BatonFalseAlarms](alerts.md#batonfalsealarms).",
        ..Declaration::NOTE
    };
    FAILOVER_DELAYED = Declaration {
        code: "failover_delayed",
        examples: &["… waits up to … for … to return before it fails over"],
        manual: "The owner may only be paused. See \
                 [`failover_delay`](../operations/tune-timing.md#let-expensive-groups-wait).",
        ..Declaration::NOTE
    };
    LEASE_NOT_ENFORCED = Declaration {
        code: "lease_not_enforced",
        kind: ProblemKind::Lease,
        can_be_accepted: true,
        caused_by: &[CausedBy::OnSameNode(&[&GATE_FAILED]), CausedBy::SameItem],
        examples: &["the lease is not enforced in the kernel"],
        manual: "The node runs without BPF, so a hung agent can cause a split brain. Remove `unenforced_lease` and \
                 restart the agent, which then uses nftables.",
        ..Declaration::WARNING
    };
    FOREIGN_XDP = Declaration {
        code: "foreign_xdp",
        can_be_accepted: true,
        examples: &["foreign XDP program … can bypass the gate", "cannot check for XDP programs"],
        manual: "Another program may handle packets before the gate. Remove it (`bpftool net`), or verify that it \
                 passes VIP traffic on.",
        ..Declaration::WARNING
    };
    GATE_MISSING = Declaration {
        code: "gate_missing",
        caused_by: &[CausedBy::OnSameNode(&[&GATE_FAILED, &GATE_BYPASSED])],
        examples: &["packets may bypass the gate until it is restored", "the gate does not cover an interface"],
        manual: "Another program displaced the gate, or Baton could not attach it and will retry. Check `bpftool \
                 net` and `tc filter show dev eth0 ingress`.",
        ..Declaration::WARNING
    };
    GATE_BYPASSED = Declaration {
        code: "gate_bypassed",
        effect: Effect::Release,
        fallback: Some(Effect::LastChoice),
        examples: &["incoming packets on eth0 bypass the eBPF gate"],
        manual: "Another program keeps taking the packets first, so nftables enforces the lease. The node serves \
                 only if no other can. Find the program with `bpftool net`.",
        ..Declaration::WARNING
    };
    GATE_FAILED = Declaration {
        code: "gate_failed",
        effect: Effect::Release,
        fallback: None,
        examples: &["the gate does not work"],
        manual: "Baton cannot repair the gate, so the node serves nothing until it works again. Fix the cause in \
                 the message.",
        ..Declaration::CRITICAL
    };
    GATE_UNPROVEN = Declaration {
        code: "gate_unproven",
        delay: Duration::from_secs(2),
        can_be_accepted: true,
        examples: &["cannot test the gate"],
        manual: "The gate is in place, but another filter drops its [test \
                 packets](../internals/safety.md#testing-the-gate).",
        ..Declaration::NOTE
    };
    CAPABILITY_MISSING = Declaration {
        code: "capability_missing",
        can_be_accepted: true,
        caused_by: &[CausedBy::SameItem],
        examples: &["nftables enforces the lease instead of eBPF", "the agent has no real-time priority"],
        manual: "The agent works without an optional [capability](../reference/support-matrix.md#capabilities). \
                 `baton doctor` shows the cause and the remedy.",
        ..Declaration::NOTE
    };
    BPF_UNUSED = Declaration {
        code: "bpf_unused",
        can_be_accepted: true,
        examples: &["the machine supports eBPF, but it failed when the agent started"],
        manual: "The cause has probably passed, but a reload keeps the kind of gate. Run `systemctl restart baton` on \
                 that node. Its groups fail over without a drain.",
        ..Declaration::WARNING
    };
    XDP_UNAVAILABLE = Declaration {
        code: "xdp_unavailable",
        can_be_accepted: true,
        examples: &["eth1 uses tc instead of XDP"],
        manual: "The driver has no native XDP. Set `hook = \"auto\"`.",
        ..Declaration::NOTE
    };
    CONNECTION_TRACKING = Declaration {
        code: "connection_tracking",
        can_be_accepted: true,
        examples: &["connections are tracked by polling", "the limit of … tracked connections was reached"],
        manual: "Some clients may hang after a failover instead of being \
                 [reset](../concepts/connection-recovery.md).",
        ..Declaration::NOTE
    };
    DATA_DIRECTORY = Declaration {
        code: "data_directory",
        examples: &["data directory … has only … of free disk space"],
        manual: "The Raft log will soon be unable to grow. Free some space.",
        ..Declaration::WARNING
    };
    RAFT_LOG_DISK = Declaration {
        code: "raft_log_disk",
        caused_by: &[CausedBy::OnSameNode(&[&DISK_HUNG, &DATA_DIRECTORY])],
        examples: &["the disk that holds … has not responded", "… free disk space soon"],
        manual: "See [disk problems](symptoms.md#the-disk-is-full-hung-or-failed).",
        ..Declaration::WARNING
    };
    SLOW_DISK = Declaration {
        code: "slow_disk",
        examples: &["a write to the Raft log on lb1 takes 500 ms"],
        manual: "Every failover and command waits for such writes. Put `data_dir` on a faster disk, or reduce its load.",
        ..Declaration::WARNING
    };
    SYSCTLS = Declaration {
        code: "sysctls",
        manual: "Baton cannot set a kernel parameter that the VIPs need. Set it as the message describes.",
        ..Declaration::WARNING
    };
    NONLOCAL_BIND = Declaration {
        code: "nonlocal_bind",
        is_shared: true,
        can_be_accepted: true,
        caused_by: &[CausedBy::SameItem],
        examples: &["net.ipv4.ip_nonlocal_bind is 0 but should be 1"],
        manual: "A container cannot set this parameter. Set it on the host if a service binds to a VIP.",
        ..Declaration::NOTE
    };
    VIP_INTERFACE = Declaration {
        code: "vip_interface",
        examples: &["VIP … is in the subnet of eth1, but is configured on eth0"],
        manual: "A VIP does not fit its interface, or the interface is a port of a bridge or bond. Correct \
                 `interfaces` or the VIP's `device`. A macvlan or ipvlan cannot have a `virtual_mac`.",
        ..Declaration::WARNING
    };
    ROUTE_GUARD = Declaration {
        code: "route_guard",
        examples: &["cannot run the route guard"],
        manual: "If the agent hangs, the node keeps announcing its routes. Fix the error in the message.",
        ..Declaration::WARNING
    };
    WORKER_FAILED = Declaration {
        code: "worker_failed",
        examples: &["the agent's worker … has failed 2 times"],
        manual: "This is a bug in Baton, which does not affect clients. The worker was started again, and the warning \
                 ends after 10 minutes. Report it with the agent log.",
        ..Declaration::WARNING
    };
    WORKER_HUNG = Declaration {
        code: "worker_hung",
        caused_by: &[CausedBy::OnSameNode(&[&DISK_HUNG])],
        examples: &["the agent's worker … is hung"],
        manual: "Check the machine's disks and mounts. If they work, restart the agent. If serving needs the worker, \
                 the agent aborts as soon as another node can take over, or after 10 s without a lease.",
        ..Declaration::WARNING
    };
    METRICS_LISTENER = Declaration {
        code: "metrics_listener",
        examples: &["cannot serve metrics on …"],
        manual: "Free the port, or change `metrics`.",
        ..Declaration::WARNING
    };
    STATUS_GROUP = Declaration {
        code: "status_group",
        examples: &["only root can read the status"],
        manual: "Create the group that `status_group` names, and reload Baton.",
        ..Declaration::WARNING
    };
    POWER_ON_FAILED = Declaration {
        code: "power_on_failed",
        manual: "A fenced node could not be powered on again, and Baton keeps trying. Run `baton fence test`.",
        ..Declaration::WARNING
    };
    KEPT_OFF_NOT_RECORDED = Declaration {
        code: "kept_off_not_recorded",
        examples: &["cannot record which nodes must stay off"],
        manual: "Check that `data_dir` is writable.",
        ..Declaration::WARNING
    };
    OLDER_AGENT = Declaration {
        code: "older_agent",
        manual: "An agent of version 0.3 or earlier has sent a warning without a code. Look up its text on this \
                 page.",
        ..Declaration::WARNING
    };
}
