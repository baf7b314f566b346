//! Mutations disable one safety rule each, to show that the simulation detects the resulting
//! violation.

use baton_cluster::mutations::Mutations;

/// A disabled rule, in the production code or in a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A mutation of the core, by its name in [`Mutations::NAMES`].
    Core(&'static str),
    /// Kernel: the program does not check the floor again after updating R (rule 3).
    SkipSecondFloorCheck,
    /// Kernel: programs that run concurrently on two links may decrease R.
    PlainExchange,
    /// Heartbeat thread: heartbeats carry the applied index instead of the gate index (rule 1).
    HeartbeatClaimsApplied,
    /// Restart helper: heartbeats carry the newest index in the cluster instead of the gate index
    /// (rule 10).
    RestartHelperClaimsNewest,
    /// Executor: a client writes to the storage before the log has its claim (rule 11).
    StartUnclaimed,
    /// Watchdog: the agent sends keepalives for as long as it runs (rule 11).
    FedAlways,
    /// Events: the part of an outage that a member has seen is reported as the whole.
    BoundAsDowntime,
    /// Status: an owner takes its group to be served even without a lease.
    WatchIgnoresLease,
    /// Status: an owner does not tell the other members whether it serves.
    LoseServiceReports,
    /// Kernel: a lease from the previous electorate survives a membership change (rule 9).
    KeepLease,
    /// Kernel: the acknowledgments that a replaced machine has already sent still count (rule 9).
    KeepReplacedLease,
    /// Agent: the gates stay open if the restart helper exits before the agent's barrier (rule 10).
    OrphanKeepsGates,
    /// Log: one node of a pair commits without the other (rule 12).
    CommitsAlone,
    /// Fence device: a fence that failed or timed out counts as successful (rule 12).
    FenceUnverified,
    /// Log: a node takes the tie-breaker although the other has restarted since it was fenced (rule
    /// 12).
    TakeVoid,
    /// Machine: the permission to fence survives a power cut (rule 12).
    PermissionStays,
    /// Log: a node of a network pair lets its partner replace committed entries (rule 15).
    OverwriteCommitted,
    /// Log: a node of a network pair commits entries before `alone` is on its disk (rule 15).
    CommitBeforeAlone,
    /// Event loop: an input is judged by the heartbeats of the last step, however old they are.
    StaleView,
    /// Executor: the VIPs have no lifetime.
    PermanentVips,
}

impl Mutation {
    /// The mutations outside the core, by name.
    pub const KERNEL: [(&'static str, Self); 20] = [
        ("skip_second_floor_check", Self::SkipSecondFloorCheck),
        ("plain_exchange", Self::PlainExchange),
        ("heartbeat_claims_applied", Self::HeartbeatClaimsApplied),
        ("helper_claims_newest", Self::RestartHelperClaimsNewest),
        ("keep_lease", Self::KeepLease),
        ("keep_replaced_lease", Self::KeepReplacedLease),
        ("orphan_keeps_gates", Self::OrphanKeepsGates),
        ("start_unclaimed", Self::StartUnclaimed),
        ("fed_always", Self::FedAlways),
        ("bound_as_downtime", Self::BoundAsDowntime),
        ("watch_ignores_lease", Self::WatchIgnoresLease),
        ("lose_service_reports", Self::LoseServiceReports),
        ("commits_alone", Self::CommitsAlone),
        ("fence_unverified", Self::FenceUnverified),
        ("take_void", Self::TakeVoid),
        ("permission_stays", Self::PermissionStays),
        ("overwrite_committed", Self::OverwriteCommitted),
        ("commit_before_alone", Self::CommitBeforeAlone),
        ("stale_view", Self::StaleView),
        ("permanent_vips", Self::PermanentVips),
    ];

    pub fn named(name: &str) -> Option<Self> {
        let core = Mutations::NAMES.iter().find(|known| **known == name).map(|known| Self::Core(known));
        core.or_else(|| Self::KERNEL.iter().find(|(known, _)| *known == name).map(|(_, mutation)| *mutation))
    }

    /// Returns the name that [`Self::named`] accepts.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Self::Core(name) => Some(name),
            _ => Self::KERNEL.iter().find(|(_, mutation)| *mutation == self).map(|(name, _)| *name),
        }
    }

    /// Returns whether the rule concerns changes of the voters or of the lease (rule 9).
    pub fn concerns_membership(self) -> bool {
        let core_rules = ["skip_settled", "skip_change_conclusion", "shorten_at_once"];
        matches!(self, Self::Core(name) if core_rules.contains(&name)) || self == Self::KeepLease
    }

    /// Returns whether the rule concerns only what is reported to operators.
    pub fn concerns_reports(self) -> bool {
        matches!(self, Self::BoundAsDowntime | Self::WatchIgnoresLease | Self::LoseServiceReports)
    }

    /// Returns whether the rule concerns the replacement of a machine (rule 9).
    pub fn concerns_replacements(self) -> bool {
        matches!(self, Self::KeepReplacedLease | Self::Core("count_replaced" | "start_while_retiring"))
    }

    /// Returns whether the rule concerns groups that wait for their owner (rule 17).
    pub fn concerns_delays(self) -> bool {
        self == Self::Core("keep_floor")
    }

    /// Returns whether the rule concerns the network tie-breaker (rule 15).
    pub fn concerns_network_pair(self) -> bool {
        matches!(self, Self::OverwriteCommitted | Self::CommitBeforeAlone | Self::Core("ignore_probe_time"))
    }

    /// Returns whether the rule concerns adding a third member to a pair (rule 12).
    pub fn concerns_third_member(self) -> bool {
        self == Self::Core("keep_own_lease")
    }

    /// Returns whether the rule keeps a group reachable. Its absence causes an outage, not two owners.
    pub fn concerns_reachability(self) -> bool {
        matches!(self, Self::Core("stay_cut_off" | "leave_uncompared"))
    }

    /// Returns the flags that enable this mutation in the core.
    pub fn core_mutations(self) -> Mutations {
        match self {
            Self::Core(name) => Mutations::for_simulation(name).unwrap_or_default(),
            _ => Mutations::default(),
        }
    }
}
