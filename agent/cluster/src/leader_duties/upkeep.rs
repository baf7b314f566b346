//! What the leader keeps in the log as the configuration has it: voters and groups, and which groups have storage.

use crate::{
    entry::{Entry, StorageEntry},
    ids::{GroupId, VoterId},
    message::Report,
    protocol::Protocol,
    settings::GroupSettings,
    situation::Situation,
    state::GroupState,
    step_output::Out,
};

/// Forms the cluster, and keeps the list of groups as the configuration has it.
pub(super) fn configure(situation: &Situation<'_>, out: &mut Out<'_>) {
    let settings = situation.settings;
    let mut groups: Vec<GroupId> = settings.groups.iter().map(|g| g.id.clone()).collect();
    groups.sort();
    groups.dedup();
    let formed = !situation.state.voters.is_empty();
    // A group that somebody still owns goes later; until then it is no difference.
    let present = situation
        .state
        .groups
        .iter()
        .filter(|(id, g)| g.owner.is_none() || groups.binary_search(id).is_ok())
        .map(|(id, _)| id);
    let differs = !present.eq(groups.iter());
    if !formed || (differs && situation.agrees() && !situation.view.configuration_differs) {
        // Once there are voters, only entries of their own change them, or the lease.
        let (voters, lease_ns) = if formed {
            (situation.state.voters.iter().map(|(v, s)| (*v, s.role)).collect(), situation.state.lease_ns)
        } else {
            (settings.voters.clone(), settings.timing.lease_ns)
        };
        out.propose(Entry::Configure { voters, groups, lease_ns });
    }
}

/// Keeps in the log which groups have storage that must be fenced, as the configuration has it. It changes only while every voter is
/// heard and has that configuration, and a program that knows what follows: a replica that left it out could make a second writer.
pub(super) fn note_storage(situation: &Situation<'_>, out: &mut Out<'_>) {
    let differs = |g: &&GroupSettings| {
        situation.state.groups.contains_key(&g.id) && situation.state.storage.contains_key(&g.id) != g.storage
    };
    let groups: Vec<&GroupSettings> = situation.settings.groups.iter().filter(differs).collect();
    let well = |v: &VoterId| {
        situation.heard(*v)
            && situation.report(*v).is_some_and(|r| r.ready && r.same_configuration && r.protocol >= Protocol::RELEASED)
    };
    if groups.is_empty() || !situation.agrees() || !situation.state.voters.keys().all(well) {
        return;
    }
    for group in groups {
        if let Some(state) =
            situation.state.groups.get(&group.id).filter(|g| !group.storage || left_nowhere(situation, group, g))
        {
            let what = StorageEntry::NeedsFence { epoch: state.epoch, on: group.storage };
            out.propose(Entry::Storage { group: group.id.clone(), what });
        }
    }
}

/// Whether nothing of the group is left on any node but its owner. Who lost it before the log listed it is not written down, so each
/// must have said so since it last lost anything.
fn left_nowhere(situation: &Situation<'_>, group: &GroupSettings, state: &GroupState) -> bool {
    situation.state.voters.iter().all(|(id, voter)| {
        let since = state.since.max(voter.concluded);
        let stopped = |r: &Report| r.applied >= since && !r.refuses(&group.id);
        state.owner == Some(*id) || !group.allows(*id) || situation.report(*id).is_some_and(stopped)
    })
}
