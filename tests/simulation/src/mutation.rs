//! The rules that a simulation can leave out, to show that it would notice.

use baton_cluster::mutations::Mutations;

/// One rule left out, in the real core or in the modelled kernel side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A switch of the real core, by its name in [`Mutations::NAMES`].
    Core(&'static str),
    /// Kernel: the program does not look at the floor again after it exchanged R (rule 3).
    SkipSecondFloorCheck,
    /// Kernel: of two programs on two links the later one may set R back.
    PlainExchange,
    /// Pulse: beats claim the newest applied entry instead of the one whose effect is in the gate (rule 1).
    HeartbeatClaimsApplied,
    /// Keeper: its beats claim the newest entry there is instead of the one whose effect is in the gate (rule 10).
    RestartHelperClaimsNewest,
    /// Executor: a client writes to the storage before the log has its claim (rule 11).
    StartUnclaimed,
    /// Watchdog: the agent feeds it as long as it lives (rule 11).
    FedAlways,
    /// Kernel: a lease that was earned from the voters of before stays when they change (rule 9).
    KeepLease,
    /// Agent: when the keeper ends before the own barrier, the gates stay as they were (rule 10).
    OrphanKeepsGates,
    /// Log: of two machines one alone commits (rule 12).
    CommitsAlone,
    /// Device: a fence that failed, or has not answered, is taken for done (rule 12).
    FenceUnverified,
    /// Log: the seat is taken although the other has started again since it was fenced (rule 12).
    TakeVoid,
    /// Machine: the permission to fence outlives a power cut (rule 12).
    PermissionStays,
    /// Event loop: an input is judged by the heartbeats of the last step, however old they are.
    StaleView,
}

impl Mutation {
    /// The mutations outside the core, by name.
    pub const KERNEL: [(&'static str, Self); 13] = [
        ("skip_second_floor_check", Self::SkipSecondFloorCheck),
        ("plain_exchange", Self::PlainExchange),
        ("beat_claims_applied", Self::HeartbeatClaimsApplied),
        ("keeper_claims_newest", Self::RestartHelperClaimsNewest),
        ("keep_lease", Self::KeepLease),
        ("orphan_keeps_gates", Self::OrphanKeepsGates),
        ("start_unclaimed", Self::StartUnclaimed),
        ("fed_always", Self::FedAlways),
        ("commits_alone", Self::CommitsAlone),
        ("fence_unverified", Self::FenceUnverified),
        ("take_void", Self::TakeVoid),
        ("permission_stays", Self::PermissionStays),
        ("stale_view", Self::StaleView),
    ];

    /// A mutation by its name, of the core or of the kernel side.
    pub fn named(name: &str) -> Option<Self> {
        let core = Mutations::NAMES.iter().find(|known| **known == name).map(|known| Self::Core(known));
        core.or_else(|| Self::KERNEL.iter().find(|(known, _)| *known == name).map(|(_, mutation)| *mutation))
    }

    /// Whether it is a rule about changes of voters and lease (rule 9).
    pub fn concerns_membership(self) -> bool {
        let core_rules = ["skip_settled", "skip_change_conclusion", "shorten_at_once"];
        matches!(self, Self::Core(name) if core_rules.contains(&name)) || self == Self::KeepLease
    }

    /// Whether it is a rule about a third machine for two (rule 12).
    pub fn concerns_third_member(self) -> bool {
        self == Self::Core("keep_own_lease")
    }

    /// The core's switches for it.
    pub fn core_mutations(self) -> Mutations {
        match self {
            Self::Core(name) => Mutations::for_simulation(name).unwrap_or_default(),
            _ => Mutations::default(),
        }
    }
}
