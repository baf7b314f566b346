//! Entries about the storage of groups: who may still write to it, by which names, and whose replica lacks writes (docs/internals/safety.md,
//! rule 11).
//!
//! They give nobody a group. They say when its owner may start, and to whom it must not be given.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State};
use crate::{
    entry::{Cause, Hindrance, StorageEntry, Tenure, Voucher, Writer},
    ids::{Epoch, GroupId, Index, VoterId},
    mutations::Mutations,
    refusal::Refusal,
};

/// Clients of one group's storage that can be claimed.
const CLAIMS_MAX: usize = 256;
/// The longest name of a resource or of a client, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// What the log says about a group's storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// The node that may still write although it lost the group. Nobody starts until it is fenced, so there is never a second one.
    pub unfenced: Option<Writer>,
    /// What the clients of whoever may write are known by, by resource.
    pub claims: BTreeMap<String, String>,
    /// The nodes whose replica lacks writes, each with the index of the entry that said so.
    pub outdated: BTreeMap<VoterId, Index>,
}

impl State {
    /// Whom somebody has to fence before the group's owner may start.
    pub fn unfenced(&self, group: &GroupId) -> Option<Writer> {
        self.storage.get(group)?.unfenced
    }

    /// Whether the replica of the group's storage on `node` lacks writes.
    pub fn outdated(&self, group: &GroupId, node: VoterId) -> bool {
        self.outdated_since(group, node).is_some()
    }

    /// The index of the entry that said so last.
    pub(crate) fn outdated_since(&self, group: &GroupId, node: VoterId) -> Option<Index> {
        self.storage.get(group)?.outdated.get(&node).copied()
    }

    /// Whether the group may be given to the node now: no switch and no outdated replica stands against it.
    pub(crate) fn check_taker(&self, group: &GroupId, to: VoterId) -> Result<(), Refusal> {
        if self.outdated(group, to) {
            return Err(Refusal::Outdated(group.clone(), to));
        }
        if self.passes(to) {
            return Err(Refusal::ChangeOpen);
        }
        self.check_held(group, to)
    }

    /// The group is taken from its owner, which may go on writing. While somebody else is unfenced the owner has not started, and is
    /// not noted.
    pub(super) fn note_unfenced(&mut self, group: &GroupId, node: VoterId, epoch: Epoch) {
        if let Some(storage) = self.storage.get_mut(group) {
            storage.unfenced.get_or_insert(Writer { node, epoch });
        }
    }

    /// The owner has stopped all that used the storage. The names of somebody who is unfenced stay.
    pub(super) fn forget_claims(&mut self, group: &GroupId) {
        if let Some(storage) = self.storage.get_mut(group).filter(|s| s.unfenced.is_none()) {
            storage.claims.clear();
        }
    }

    /// The group is removed. What is open about its storage holds for a later group of the same name.
    pub(super) fn forget_storage(&mut self, group: &GroupId) {
        if self.storage.get(group).is_some_and(|s| s.unfenced.is_none() && s.outdated.is_empty()) {
            self.storage.remove(group);
        }
    }

    pub(super) fn of_storage(
        &mut self,
        index: Index,
        group: &GroupId,
        what: &StorageEntry,
        m: &Mutations,
    ) -> Result<Vec<Effect>, Refusal> {
        match what {
            StorageEntry::NeedsFence { epoch, on } => self.hold_storage(group, *epoch, *on),
            StorageEntry::Disown(by) => {
                let effects = self.release(index, group, by.epoch, by.node, by.incarnation, Cause::Resource)?;
                self.note_unfenced(group, by.node, by.epoch);
                Ok(effects)
            }
            StorageEntry::Fenced { writer, by } => self.fenced(group, *writer, by),
            StorageEntry::Claim { by, resource, client, .. } => {
                let storage = self.storage_in(group, by)?;
                let known = storage.claims.contains_key(resource);
                let fits = resource.len() <= NAME_BYTES_MAX && client.len() <= NAME_BYTES_MAX;
                if !fits || (!known && storage.claims.len() >= CLAIMS_MAX) {
                    return Err(Refusal::ClaimTooLarge(group.clone()));
                }
                storage.claims.insert(resource.clone(), client.clone());
                Ok(Vec::new())
            }
            StorageEntry::Outdate { by, replica, .. } => self.outdate(index, group, by, *replica),
            StorageEntry::UpToDate { by, replica, since } => {
                let storage = self.storage_in(group, by)?;
                if storage.outdated.get(replica) != Some(since) && !m.skip_outdate_index {
                    return Err(Refusal::Outdated(group.clone(), *replica));
                }
                storage.outdated.remove(replica);
                Ok(vec![Effect::Outdated(group.clone(), *replica, false)])
            }
            StorageEntry::Accept { replica, since } => {
                // An owner has the writes, or will be told by its own driver that it has not.
                if self.groups.get(group).is_some_and(|g| g.owner.is_some()) {
                    return Err(Refusal::OtherOwner(group.clone()));
                }
                let outdated = self.storage.get_mut(group).map(|storage| &mut storage.outdated);
                let outdated = outdated.filter(|outdated| outdated.get(replica) == Some(since));
                outdated.ok_or_else(|| Refusal::Outdated(group.clone(), *replica))?.remove(replica);
                Ok(vec![Effect::Outdated(group.clone(), *replica, false)])
            }
        }
    }

    fn hold_storage(&mut self, group: &GroupId, epoch: Epoch, on: bool) -> Result<Vec<Effect>, Refusal> {
        self.group(group, epoch)?;
        if on {
            self.storage.entry(group.clone()).or_default();
        } else {
            self.storage.remove(group);
        }
        Ok(Vec::new())
    }

    fn fenced(&mut self, group: &GroupId, writer: Writer, by: &Voucher) -> Result<Vec<Effect>, Refusal> {
        match by {
            Voucher::Owner { by, .. } => {
                self.check_tenure(group, by)?;
                // About itself a node knows more than its fences.
                if by.node == writer.node {
                    return Err(Refusal::OtherOwner(group.clone()));
                }
            }
            Voucher::Itself(incarnation) | Voucher::Operator(incarnation) => {
                self.check_incarnation(writer.node, *incarnation)?;
            }
        }
        let storage = self.storage.get_mut(group).filter(|s| s.unfenced == Some(writer));
        let storage = storage.ok_or_else(|| Refusal::OtherWriter(group.clone()))?;
        storage.unfenced = None;
        storage.claims.clear();
        Ok(vec![Effect::Fenced(group.clone(), writer, by.clone())])
    }

    fn outdate(
        &mut self,
        index: Index,
        group: &GroupId,
        by: &Tenure,
        replica: VoterId,
    ) -> Result<Vec<Effect>, Refusal> {
        self.may_own(replica)?;
        if replica == by.node {
            return Err(Refusal::OtherOwner(group.clone()));
        }
        let known = self.storage_in(group, by)?.outdated.insert(replica, index).is_some();
        let mut effects = Vec::new();
        if !known {
            effects.push(Effect::Outdated(group.clone(), replica, true));
        }
        // A move there that has begun must not end there.
        let movement = self.groups.get_mut(group).and_then(|g| g.movement.take_if(|m| m.to == replica));
        if movement.is_some() {
            effects.push(Effect::Abandoned(group.clone(), replica, Hindrance::Unfit));
        }
        Ok(effects)
    }

    /// Whether this is the group's owner in its present time.
    fn check_tenure(&self, group: &GroupId, of: &Tenure) -> Result<(), Refusal> {
        self.check_incarnation(of.node, of.incarnation)?;
        if self.group(group, of.epoch)?.owner == Some(of.node) {
            Ok(())
        } else {
            Err(Refusal::OtherOwner(group.clone()))
        }
    }

    /// The storage of a group whose owner may have started it.
    fn storage_in(&mut self, group: &GroupId, by: &Tenure) -> Result<&mut Storage, Refusal> {
        self.check_tenure(group, by)?;
        let storage = self.storage.get_mut(group).filter(|s| s.unfenced.is_none());
        storage.ok_or_else(|| Refusal::OtherWriter(group.clone()))
    }
}
