//! The third seat of a cluster of two machines (docs/internals/safety.md, rule 12): a voter of raft that is no machine.
//!
//! Whoever is alone by the end of its own log, or has fenced the other, answers for it, and only to itself. For everybody else it cannot be
//! reached. So an entry needs both machines while they are a pair, and one while that is alone.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::EntryPayload;
use tokio::sync::{RwLock, RwLockReadGuard};

use super::{log::Log, state_machine::Shared};
use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, VoterId},
    state::Seating,
};

/// The seat's number in raft. No voter has it.
pub(super) const SEAT: VoterId = VoterId(0);

/// Why the seat could not be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeatError {
    /// The cluster has three voters or more.
    #[error("this is not a two-node cluster, so it has no tie-breaker vote")]
    None,
    /// A start of the other that came after the question to its device.
    #[error("the other node restarted after it was fenced")]
    Started,
    /// Somebody is alone already.
    #[error("one of the two nodes is already running alone")]
    Taken,
}

/// The seat, as this machine answers for it. Every voter has one, since three machines may become two while they run; nobody asks it where
/// raft's members do not name it.
pub(super) struct Seat {
    me: VoterId,
    log: Log,
    view: Shared,
    /// The other was fenced, and `alone` is not in the log yet: who, and its last start by then.
    taking: Mutex<Option<(VoterId, Incarnation)>>,
    /// What the other sends goes through here, so that nothing of it is under way when the seat is taken.
    door: RwLock<()>,
}

impl Seat {
    pub fn new(me: VoterId, log: &Log, view: &Shared) -> Arc<Self> {
        Arc::new(Self { me, log: log.clone(), view: Arc::clone(view), taking: Mutex::default(), door: RwLock::new(()) })
    }

    /// Who is alone, and who has started, by the end of the log.
    pub fn seating(&self) -> Seating {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        self.log.seating(&view.state, view.applied.map(|id| id.index))
    }

    /// Whether this machine is alone by the end of its log.
    pub fn is_alone(&self) -> bool {
        self.seating().alone() == Some(self.me)
    }

    /// Whether this machine answers for the seat.
    pub fn is_mine(&self) -> bool {
        self.is_mine_by(&self.seating())
    }

    fn is_mine_by(&self, seating: &Seating) -> bool {
        let mut taking = self.taking();
        if seating.alone() == Some(self.me) {
            *taking = None;
            return true;
        }
        // A third machine that votes may have led meanwhile, and let the other start.
        *taking =
            taking.filter(|(other, start)| seating.partner(self.me) == Some(*other) && *start == seating.start(*other));
        taking.is_some()
    }

    fn taking(&self) -> MutexGuard<'_, Option<(VoterId, Incarnation)>> {
        self.taking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers a request of raft here to the seat, once this machine's own disk has all up to an entry; `false`: it cannot be reached.
    pub async fn answers(&self, upto: Option<u64>) -> bool {
        if !self.is_mine() {
            return false;
        }
        if let Some(index) = upto
            && self.log.durable(index).await.is_err()
        {
            return false;
        }
        // `pair` may have come into the log meanwhile.
        self.is_mine()
    }

    /// Lets a request in; `None` while nothing is taken from the other. `votes`: it asks for a vote.
    ///
    /// `yields`: the seat may not be enough to elect this machine. Then a word of the other makes it forget its fence, as the end of its agent
    /// would, and the two elect the one with the longer log.
    pub async fn let_in(
        &self,
        from: VoterId,
        votes: bool,
        yields: impl FnOnce() -> bool,
    ) -> Option<RwLockReadGuard<'_, ()>> {
        let inside = self.door.read().await;
        // Until `alone` is in the log here, an entry of the other could be committed before it.
        let seating = self.seating();
        let shut = self.is_mine_by(&seating) && (votes || seating.alone() != Some(self.me));
        if shut && Some(from) == seating.partner(self.me) {
            if !yields() {
                return None;
            }
            *self.taking() = None;
        }
        Some(inside)
    }

    /// Takes the seat after the other was fenced. `incarnation` is its last start by the log here when its device was asked.
    pub async fn take(&self, other: VoterId, incarnation: Incarnation, forced: bool) -> Result<(), SeatError> {
        let _nobody_else = self.door.write().await;
        let seating = self.seating();
        if seating.partner(self.me) != Some(other) {
            return Err(SeatError::None);
        }
        if seating.alone().is_some_and(|alone| !forced || alone == self.me) {
            return Err(SeatError::Taken);
        }
        if seating.start(other) != incarnation {
            return Err(SeatError::Started);
        }
        *self.taking() = Some((other, incarnation));
        Ok(())
    }
}

/// Whether this voter may append an entry as the leader.
pub(super) fn may_append(leader: VoterId, entry: &Entry) -> bool {
    !matches!(entry, Entry::Seat(what) if !what.is_for(leader))
}

/// Whether raft's entry says who is alone: nobody else may hear of that before this machine's own disk has it.
pub(super) fn is_about_seat(payload: &EntryPayload<super::types::TypeConfig>) -> bool {
    matches!(payload, EntryPayload::Normal(Entry::Seat(_)))
}
