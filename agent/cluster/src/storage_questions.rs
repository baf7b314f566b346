//! What a storage resource, or a helper of its driver, asks of the log on the owner of its group, and waits for (docs/internals/safety.md,
//! rule 11).
//!
//! The answer comes from an entry that was proposed after the question, never from the state here, which may lag behind the log.

use std::collections::BTreeMap;

use super::{
    command::Command,
    entry::{Entry, StorageEntry, Tenure},
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
    refusal::Refusal,
    situation::Situation,
    step_output::Out,
};

/// How long a question may wait for the log.
pub const PATIENCE: Nanos = 4_000 * MILLISECOND;
/// Questions that may wait at once.
const WAITING_MAX: usize = 1_024;

/// A question to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// May this client of the storage write? From then on a fence can know it.
    Claim {
        /// The resource whose client it is.
        resource: String,
        /// What the storage knows it by.
        client: String,
    },
    /// May the owner write what this node's replica does not get? The node cannot have the group from then on.
    Outdate {
        /// Whose replica it is.
        replica: VoterId,
    },
}

/// Why the log said no, or nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskRefused {
    /// The group is another node's, or is being stopped for one.
    #[error(
        "this node does not own group {0} or is not running it in the current epoch, and must not modify its \
             storage"
    )]
    NotHere(GroupId),
    /// The log does not list the group, so a voter may have a version that cannot read the entry.
    #[error(
        "the cluster state does not list group {0} as requiring storage fencing; set its `fence` in the \
                 configuration, and check that all members are reachable and use that configuration"
    )]
    NotListed(GroupId),
    /// The entry was refused.
    #[error("the cluster rejected the request")]
    Refused(#[source] Refusal),
    /// Nobody could put it into the log.
    #[error("no quorum responded within {} s; try again", PATIENCE / 1_000 / MILLISECOND)]
    Late,
    /// Too many wait.
    #[error("{WAITING_MAX} requests are already queued; try again")]
    Busy,
}

/// The questions that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Asking {
    last: u64,
    open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
struct Open {
    group: GroupId,
    ask: Ask,
    until: Nanos,
    answer: Option<Result<(), AskRefused>>,
}

impl Asking {
    /// Takes a question; the answer is a [`Command::Answer`] with this number.
    pub(super) fn take(&mut self, now: Nanos, group: GroupId, ask: Ask) -> u64 {
        self.last += 1;
        let answer = (self.open.len() >= WAITING_MAX).then_some(Err(AskRefused::Busy));
        self.open.insert(self.last, Open { group, ask, until: now.saturating_add(PATIENCE), answer });
        self.last
    }

    /// Whether writes wait here until a node's replica is called outdated: its connection has broken, which the kernel keeps.
    pub(super) fn waits_for(&self, node: VoterId) -> bool {
        self.open.values().any(|open| open.ask == Ask::Outdate { replica: node })
    }

    /// An entry was applied, or refused. It is the answer if this node, `me`, had proposed it for a question.
    pub(super) fn applied(&mut self, me: (VoterId, Incarnation), what: &StorageEntry, outcome: Result<(), &Refusal>) {
        if let Some((by, number)) = what.number()
            && (by.node, by.incarnation) == me
            && let Some(open) = self.open.get_mut(&number)
        {
            open.answer.get_or_insert(outcome.map_err(|refusal| AskRefused::Refused(refusal.clone())));
        }
    }

    /// Proposes what is open, and answers what is not. `runs` says whether a group's storage may be in use here in an epoch.
    pub(super) fn step(
        &mut self,
        situation: &Situation<'_>,
        runs: impl Fn(&GroupId, Epoch) -> bool,
        out: &mut Out<'_>,
    ) {
        let Self { open, .. } = self;
        open.retain(|number, open| {
            let answer = open.answer.take().or_else(|| open.pursue(situation, *number, &runs, out));
            let answered = answer.is_some();
            if let Some(answer) = answer {
                out.push(Command::Answer { number: *number, answer });
            }
            !answered
        });
    }
}

impl Open {
    /// Returns an answer if there is one already.
    fn pursue(
        &self,
        situation: &Situation<'_>,
        number: u64,
        runs: impl Fn(&GroupId, Epoch) -> bool,
        out: &mut Out<'_>,
    ) -> Option<Result<(), AskRefused>> {
        if situation.now >= self.until {
            return Some(Err(AskRefused::Late));
        }
        out.wake_at(self.until);
        // An agent that has just started will know more.
        if !situation.started() {
            return None;
        }
        let group = situation.state.groups.get(&self.group).filter(|g| g.owner == Some(situation.me()));
        let Some(epoch) = group.map(|g| g.epoch).filter(|epoch| runs(&self.group, *epoch)) else {
            return Some(Err(AskRefused::NotHere(self.group.clone())));
        };
        if !situation.state.storage.contains_key(&self.group) {
            return Some(Err(AskRefused::NotListed(self.group.clone())));
        }
        if let Ask::Outdate { replica } = &self.ask
            && situation.settings.mutations.answer_from_state
            && situation.state.outdated(&self.group, *replica)
        {
            return Some(Ok(()));
        }
        let by = Tenure { node: situation.me(), incarnation: situation.incarnation(), epoch };
        let what = match self.ask.clone() {
            Ask::Claim { resource, client } => StorageEntry::Claim { by, resource, client, number },
            Ask::Outdate { replica } => StorageEntry::Outdate { by, replica, number },
        };
        out.propose(Entry::Storage { group: self.group.clone(), what });
        None
    }
}
