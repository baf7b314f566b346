//! Faults while a third member joins a pair.

use baton_cluster::{
    ids::{GroupId, VoterId},
    message::AdminRequest,
    pair::ThirdVote,
};
use baton_simulation::script::{Cluster, Failure, Roles, Script, THIRD, Traffic};

use super::{append_entry, assert_passes, lose_replicated_entry};

/// Boots the third machine, and restarts both nodes with a configuration that lists it.
fn configure_third_member(script: &mut Script) -> Result<Roles, Failure> {
    let Roles { owner, leader } = script.settle()?;
    script.install_third_member();
    script.restart_agent(owner);
    script.settle()?;
    script.restart_agent(leader);
    script.settle()
}

/// Requests the admission, and returns when the leader has appended the joint configuration.
fn begin_joint_phase(script: &mut Script, leader: VoterId) -> Result<(), Failure> {
    // The leader admits only a member whose reports show that it reaches the others.
    script.run_for_holds(4)?;
    script.request(leader, AdminRequest::Voter { voter: THIRD, on: true });
    script.run_until("the leader has begun the joint phase", |s| s.member(leader).third_vote == ThirdVote::Joint)
}

/// In the joint phase, a node that has fenced its partner also needs the third member, which refuses
/// its vote to a shorter log. The node must power its partner on, and stop ignoring it.
#[test]
fn a_node_that_cannot_win_with_the_tie_breaker_accepts_its_partner() {
    assert_passes(Cluster::GrowingPair, |script| {
        let Roles { owner, leader } = configure_third_member(script)?;
        begin_joint_phase(script, leader)?;
        // Without the owner's replies, the joint configuration is not committed.
        script.drop_traffic(Traffic::Raft, owner, leader);
        script.run_until("the owner is in the joint phase", |s| s.member(owner).third_vote == ThirdVote::Joint)?;
        script.drop_traffic(Traffic::Entries, leader, owner);
        append_entry(script, leader, leader);
        script.run_until("the leader and the third member have longer logs than the owner", |s| {
            [leader, THIRD].into_iter().all(|id| s.member(id).durable_index > s.member(owner).log_index)
        })?;

        script.crash(leader);
        script.run_until("the owner has the tie-breaker", |s| s.member(owner).has_tie_breaker)?;
        script.run_until("the owner has powered its partner on", |s| s.member(leader).is_powered)?;
        script.require("the owner still has the tie-breaker, and was not elected with it", |s| {
            let owner = s.member(owner);
            owner.has_tie_breaker && owner.alone_in_log.is_none() && !owner.leads
        })
    });
}

/// The node that runs alone loses an entry in the joint phase, so neither of the others votes for
/// it. Its partner must campaign, and must get its vote.
#[test]
fn the_partner_is_elected_if_the_node_that_runs_alone_cannot_win() {
    assert_passes(Cluster::GrowingPair, |script| {
        let Roles { owner, leader: partner } = configure_third_member(script)?;
        // The owner stays alone as long as it does not hear from its partner.
        script.drop_traffic(Traffic::All, partner, owner);
        script.crash(partner);
        script.run_until("the owner is alone", |s| s.member(owner).alone == Some(owner))?;
        script.run_until("the partner follows the owner", |s| s.member(partner).alone == Some(owner))?;

        begin_joint_phase(script, owner)?;
        // Without the third member's replies, the joint configuration is not committed.
        script.drop_traffic(Traffic::Raft, THIRD, owner);
        lose_replicated_entry(script, owner, partner)?;
        script.run_until("the node that is alone has the shortest log in the joint phase", |s| {
            let is_ahead = |id| s.member(id).log_index > s.member(owner).log_index;
            let is_joint = |id| s.member(id).third_vote == ThirdVote::Joint;
            let is_alone = s.member(partner).alone_in_log == Some(owner);
            is_alone && is_ahead(partner) && is_ahead(THIRD) && [owner, partner, THIRD].into_iter().all(is_joint)
        })
    });
}

/// A leader whose configuration lacks the third member does not replicate to it. The simulated
/// operator must still reload that node after the admission, or random runs report false stalls.
#[test]
fn a_node_that_is_reloaded_after_the_admission_replicates_to_the_third_member() {
    assert_passes(Cluster::GrowingPair, |script| {
        let Roles { owner: outdated, leader: reloaded } = script.settle()?;
        script.install_third_member();
        script.restart_agent(reloaded);
        script.settle()?;
        begin_joint_phase(script, reloaded)?;
        script.run_until("the third member votes", |s| s.member(THIRD).third_vote == ThirdVote::Machine)?;
        script.settle()?;

        // The new owner hands the leadership over.
        script.drop_traffic(Traffic::VoteRequests, THIRD, reloaded);
        script.request(reloaded, AdminRequest::Move { group: GroupId::new("g0"), to: reloaded, force: false });
        script.run_until("a leader with the old configuration has entries that the third member lacks", |s| {
            let leader = s.member(outdated);
            leader.leads && !leader.knows_all_machines && leader.applied_index > s.member(THIRD).log_index
        })
    });
}

/// The third member would acknowledge both nodes, so no limit could end the lease of the one that gives way.
#[test]
fn no_node_of_a_network_pair_takes_over_once_a_third_member_counts_for_the_lease() {
    assert_passes(Cluster::GrowingNetworkPair, |script| {
        let Roles { owner, leader } = configure_third_member(script)?;
        script.run_until("the nodes are a pair", |s| s.member(leader).alone.is_none())?;
        script.run_for_holds(4)?;
        script.request(leader, AdminRequest::Voter { voter: THIRD, on: true });
        script.run_until("the third member counts", |s| s.member(leader).needs_majority)?;
        script.isolate(THIRD);
        script.crash(owner);
        script.run_for_holds(30)?;
        script.require("the other node is not alone", |s| !s.member(leader).has_tie_breaker)
    });
}
