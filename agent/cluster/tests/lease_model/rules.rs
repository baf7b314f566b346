//! The rules of the quorum lease that the model can disable.

/// A rule that the model can disable. At most one is disabled at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Rule 1: a lease counts from the sending of the heartbeat. Disabled: from the arrival of the
    /// acknowledgment.
    DepartureStamp,
    /// Rule 1: a finite floor rejects a heartbeat with a lower gate index. Disabled: only an
    /// infinite floor rejects.
    FloorChecksIndex,
    /// Rule 1: a heartbeat carries the index that the gate reflects. Disabled: the index that the
    /// agent has applied.
    HeartbeatCarriesGateIndex,
    /// Rule 2: the hold. Disabled: a voter promises immediately.
    Hold,
    /// Rule 2: the hold exceeds the lease by the maximum drift. Disabled: it equals the lease.
    HoldCoversDrift,
    /// Rule 3: a conclusion needs the promises of a majority. Disabled: one promise is enough.
    Promise,
    /// Rule 3: a promise raises the floor to infinity. Disabled: the floor is unchanged.
    PromiseRaisesFloor,
    /// Rule 3: the agent reads R after it has raised the floor. Disabled: before.
    ReadAfterFloor,
    /// Rule 3: the program checks the floor again after the exchange of R. Disabled: only before.
    SecondFloorCheck,
    /// Rule 3: the program exchanges R before it replies. Disabled: afterward.
    ExchangeBeforeAnswer,
    /// Rule 4: a conclusion names the last one about the node. Disabled: any promise counts,
    /// however old.
    PromiseIndex,
    /// Rule 4: a promise counts only in the incarnation that gave it. Disabled: in any.
    PromiseIncarnation,
    /// Rule 4: a step of a move is a compare-and-set on (epoch, move, step). Disabled: it always
    /// applies.
    MoveCompareAndSet,
    /// Rule 4: `diverted` counts only in the incarnation that closed the gate. Disabled: in any.
    DivertedIncarnation,
    /// Rule 5: a voter that has lost its maps starts with infinite floors. Disabled: with floors of
    /// zero.
    FloorAfterRestart,
    /// Rule 5: the barrier. Disabled: a voter continues from its log immediately, in its old
    /// incarnation.
    Barrier,
    /// Rule 5: holds start at the barrier. Disabled: a voter that has lost R promises right after
    /// its barrier.
    HoldAfterBarrier,
    /// Rule 5: a node opens its gate only once the gate reflects its barrier. Disabled: as soon as
    /// its log names it.
    OwnerBarrier,
    /// Rule 6: the gate is closed before the release is proposed. Disabled: when the release is
    /// applied.
    CloseBeforeRelease,
    /// Rule 6: a release counts only in the incarnation that closed the gate. Disabled: in any.
    ReleaseIncarnation,
    /// Rule 7: the owner closes its gate before it proposes `diverted`. Disabled: when `diverted`
    /// is applied.
    CloseBeforeDiverted,
    /// Rule 8: a release is for one epoch. Disabled: for whichever epoch the node owns when it
    /// commits.
    RolesByEpoch,
    /// Rule 13: a node with a grace period accepts no new connections. Disabled: its gate stays open.
    GraceOnlyDrains,
}
