//! The parts of rule 12 that the model can disable.

/// A part of the rule that the model can disable. At most one is disabled at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// While the nodes are a pair, an entry needs both disks. Disabled: the leader's disk is
    /// enough.
    BothCommit,
    /// The other node counts as off when its fence device reports that. Disabled: also when the
    /// device times out.
    Verified,
    /// A device's response is void once the other node has restarted. Disabled: it still counts.
    Void,
    /// Only a node with the permission fences. Disabled: any node that has lost contact does.
    Permission,
    /// The permission is lost with the power. Disabled: it is kept.
    PermissionEnds,
    /// A node that was alone needs both disks as soon as `pair` is in its log. Disabled: only once
    /// `pair` is committed.
    PairAppended,
    /// A node with the tie-breaker accepts nothing from the other before `alone` is in its log.
    /// Disabled: it continues as before.
    AloneFirst,
    /// A gate opens only after the barrier of the current incarnation. Disabled: as soon as the log
    /// names the node.
    Barrier,
    /// An owner closes its gate before it gives the group away. Disabled: when it learns of the
    /// next owner.
    CloseFirst,
    /// A node that is alone gives the other nothing before they are a pair. Disabled: once the
    /// other has started.
    PairBeforeGive,
}
