//! The tie-breaker of a two-node cluster: a virtual Raft voter (docs/internals/safety.md, rule 12).
//!
//! A node holds the tie-breaker vote if it has fenced the other node, or is alone as of the end of
//! its own log. The tie-breaker responds only to that node and is unreachable otherwise. An entry
//! therefore needs both nodes while they are a pair, and one node while it is alone.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use baton_host::lock;
use openraft::EntryPayload;
use tokio::{
    sync::{Notify, RwLock, RwLockReadGuard},
    time::{Duration, timeout},
};

use super::{log::Log, state_machine::SharedAppliedState, types::LogId};
use baton_protocol::{entry::Entry, state::TieBreakerState};
use baton_types::ids::{Incarnation, VoterId};

/// The tie-breaker's ID in Raft. No real voter has this ID.
pub(super) const TIE_BREAKER: VoterId = VoterId(0);

/// The core gives up its request for the vote after a second, and must not get the vote later.
const TAKE_TIMEOUT: Duration = Duration::from_millis(800);

/// The core proposes `alone` as soon as this node leads. Raft repeats its request after this time.
const ALONE_TIMEOUT: Duration = Duration::from_secs(1);

/// An append waits this long for the vote to be taken, which is less than the backstop of Raft's requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why the tie-breaker vote could not be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TieBreakerError {
    #[error("this is not a two-node cluster, so it has no tie-breaker vote")]
    NotAPair,
    #[error("the other node restarted after it was fenced")]
    PeerRestarted,
    #[error("one of the two nodes is already running alone")]
    AlreadyAlone,
    #[error("a write to the Raft log has not completed")]
    DiskHangs,
}

/// This node's view of the tie-breaker.
///
/// Every voter has one, because a cluster of three can shrink to two at runtime. It is used only if
/// Raft's membership contains the tie-breaker.
pub(super) struct TieBreaker {
    me: VoterId,
    log: Log,
    view: SharedAppliedState,
    /// The fenced node and its incarnation, from the fence until the `alone` entry is in the log.
    pending_claim: Mutex<Option<(VoterId, Incarnation)>>,
    /// Held for reading while a peer's request is handled, so that none is in progress when the
    /// vote is taken.
    request_lock: RwLock<()>,
    /// Whether the other node may have a log that does not begin like this one.
    may_have_foreign_log: AtomicBool,
    is_contradicted: AtomicBool,
    /// Whether this node has begun with an empty log, and has not received all committed entries. The part that it
    /// has may end at a time when it was alone.
    is_copying: AtomicBool,
    may_split: bool,
    /// Wakes the appends that wait for the vote.
    taken: Notify,
}

impl TieBreaker {
    pub fn new(me: VoterId, may_split: bool, log: &Log, view: &SharedAppliedState) -> Arc<Self> {
        Arc::new(Self {
            me,
            log: log.clone(),
            view: Arc::clone(view),
            pending_claim: Mutex::default(),
            request_lock: RwLock::new(()),
            may_have_foreign_log: AtomicBool::new(may_split),
            is_contradicted: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            may_split,
            taken: Notify::new(),
        })
    }

    /// Returns which node runs alone and the nodes' incarnations, as of the end of the log.
    pub fn pair_state(&self) -> TieBreakerState {
        let view = lock(&self.view);
        self.log.pair_state(&view.state, view.applied.map(|id| id.index))
    }

    /// Returns whether this node is alone as of the end of its log.
    pub fn is_alone(&self) -> bool {
        self.is_alone_in(&self.pair_state())
    }

    fn is_alone_in(&self, pair: &TieBreakerState) -> bool {
        pair.alone() == Some(self.me) && !self.is_copying.load(Relaxed)
    }

    pub fn set_copying(&self, is_copying: bool) {
        self.is_copying.store(is_copying, Relaxed);
    }

    /// Whether no Raft message may pass between the nodes. A node that has never started in this log may
    /// have that of a former cluster, whose entries Raft would take for the same ones.
    pub fn rejects_partner_log(&self, pair: &TieBreakerState) -> bool {
        let has_never_started = pair.partner(self.me).is_some_and(|other| pair.incarnation(other) == 0);
        self.may_have_foreign_log.load(Relaxed) && has_never_started && self.is_alone_in(pair)
    }

    /// Whether Raft's messages to and from `peer` are blocked. See [`Self::rejects_partner_log`].
    pub fn rejects(&self, peer: VoterId) -> bool {
        self.may_have_foreign_log.load(Relaxed) && {
            let pair = self.pair_state();
            pair.partner(self.me) == Some(peer) && self.rejects_partner_log(&pair)
        }
    }

    /// Whether `peer` is a third machine that must not get this node's entries yet. Until `pair` is committed, the
    /// partner's log may replace them.
    pub fn withholds_from(&self, peer: VoterId) -> bool {
        self.may_split && {
            let pair = self.pair_state();
            let was_alone = lock(&self.view).state.alone.is_some();
            pair.partner(self.me).is_some_and(|partner| partner != peer) && (was_alone || self.is_held_in(&pair))
        }
    }

    pub fn on_empty_log(&self, peer: VoterId) {
        if self.rejects(peer) {
            self.may_have_foreign_log.store(false, Relaxed);
        }
    }

    /// Fails if a leader's log has other entries than this node has committed. That happens if this node
    /// has run alone and appended `pair`, and its partner has taken over without those entries.
    pub fn check_leaders_log(&self, mut ids: impl Iterator<Item = LogId>) -> Result<(), String> {
        if self.is_contradicted() || ids.any(|id| self.log.has_committed_other_than(id)) {
            self.is_contradicted.store(true, Relaxed);
            return Err("this node has committed other entries, and must set its log aside".to_owned());
        }
        Ok(())
    }

    pub fn is_contradicted(&self) -> bool {
        self.is_contradicted.load(Relaxed)
    }

    /// Returns whether this node holds the tie-breaker vote.
    pub fn is_held(&self) -> bool {
        self.is_held_in(&self.pair_state())
    }

    fn is_held_in(&self, pair: &TieBreakerState) -> bool {
        let mut pending_claim = lock(&self.pending_claim);
        if self.is_alone_in(pair) {
            *pending_claim = None;
            return true;
        }
        // A third voter may have led in the meantime and allowed the other node to start.
        *pending_claim = pending_claim
            .filter(|(other, start)| pair.partner(self.me) == Some(*other) && *start == pair.incarnation(*other));
        pending_claim.is_some()
    }

    /// Responds for the tie-breaker to a local Raft request, once the entries up to `upto` are on
    /// disk. Returns `false` if the tie-breaker is unreachable.
    pub async fn responds(&self, upto: Option<u64>) -> bool {
        if !self.is_held() {
            return false;
        }
        if let Some(index) = upto
            && self.log.wait_durable(index).await.is_err()
        {
            return false;
        }
        // A `pair` entry may have been appended during the wait.
        self.is_held()
    }

    /// Like [`Self::responds`], for an append. Without a fence, nothing is committed before `alone` is on
    /// disk: after a crash, that entry is how this node knows that its log may differ from its partner's.
    pub async fn accepts_entries(&self, upto: Option<u64>) -> bool {
        // Raft would repeat a refused request at short intervals for as long as both nodes are well.
        tokio::select! {
            biased;
            () = self.taken.notified() => {}
            () = self.log.wait_until(|| self.is_held()) => {}
            () = baton_host::timer::sleep(IDLE_TIMEOUT) => {}
        }
        if !self.may_split {
            return self.responds(upto).await;
        }
        timeout(ALONE_TIMEOUT, self.log.wait_until(|| self.is_alone() || !self.is_held())).await.ok();
        let alone_at = self.log.last_tie_breaker_entry();
        self.is_alone() && self.responds(upto.max(alone_at)).await
    }

    /// Admits a peer's request, or returns `None` while requests from the other node are blocked.
    /// The caller must keep the guard while it handles the request.
    ///
    /// `yields` returns whether the tie-breaker may not be enough to elect this node. In that case,
    /// a request from the other node discards the pending claim, as a restart of the agent would,
    /// and the node with the longer log is elected.
    pub async fn admit_request(
        &self,
        from: VoterId,
        is_vote: bool,
        yields: impl FnOnce() -> bool,
    ) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.request_lock.read().await;
        // Until `alone` is in the local log, an entry from the other node could be committed before
        // it.
        let pair = self.pair_state();
        let blocked = self.is_held_in(&pair) && (is_vote || pair.alone() != Some(self.me));
        if blocked && Some(from) == pair.partner(self.me) {
            if !yields() {
                return None;
            }
            *lock(&self.pending_claim) = None;
        }
        Some(guard)
    }

    /// Takes the vote after the other node has been fenced. `incarnation` is that node's newest
    /// incarnation in the local log when fencing began.
    pub async fn take(&self, other: VoterId, incarnation: Incarnation, forced: bool) -> Result<(), TieBreakerError> {
        let _exclusive =
            timeout(TAKE_TIMEOUT, self.request_lock.write()).await.map_err(|_| TieBreakerError::DiskHangs)?;
        let pair = self.pair_state();
        if pair.partner(self.me) != Some(other) {
            return Err(TieBreakerError::NotAPair);
        }
        self.taken.notify_waiters();
        // The partner has failed during the copy, so this node continues with what it has.
        if self.is_copying.swap(false, Relaxed) && self.is_alone_in(&pair) {
            return Ok(());
        }
        if pair.alone().is_some_and(|alone| !forced || alone == self.me) {
            return Err(TieBreakerError::AlreadyAlone);
        }
        if pair.incarnation(other) != incarnation {
            return Err(TieBreakerError::PeerRestarted);
        }
        *lock(&self.pending_claim) = Some((other, incarnation));
        Ok(())
    }
}

/// Returns whether this voter may append `entry` as the leader.
pub(super) fn may_append(leader: VoterId, entry: &Entry) -> bool {
    !matches!(entry, Entry::TieBreaker(what) if !what.may_be_appended_by(leader))
}

/// Returns whether an entry changes which node is alone. Such an entry must be on the local disk
/// before it is replicated.
pub(super) fn is_tie_breaker_entry(payload: &EntryPayload<super::types::TypeConfig>) -> bool {
    matches!(payload, EntryPayload::Normal(Entry::TieBreaker(_)))
}
