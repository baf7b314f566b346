//! Elections in a pair after a fence.

use baton_cluster::message::AdminRequest;
use baton_simulation::script::{Cluster, Roles, Traffic};

use super::{assert_passes, lose_replicated_entry};

/// The fenced node reboots and becomes the leader before the fence device responds. The other node
/// then accepts nothing from it, so that leader can never commit.
#[test]
fn the_node_with_the_tie_breaker_does_not_wait_for_another_leader() {
    assert_passes(Cluster::Pair, |script| {
        let Roles { owner, leader: fenced } = script.settle()?;
        script.delay_fence_responses();
        script.crash(fenced);
        script.run_until("the fence device has acted", |s| s.has_delayed_fence_response())?;

        // The fenced node must win, but its barrier must not arrive: that would void the fence.
        script.drop_traffic(Traffic::VoteRequests, owner, fenced);
        script.drop_traffic(Traffic::Entries, fenced, owner);
        script.boot(fenced);
        script.run_until("the fenced node leads", |s| s.member(fenced).leads)?;
        script.run_for_holds(1)?;

        script.deliver_fence_responses();
        script.run_until("the owner has the tie-breaker while the fenced node leads", |s| {
            s.member(owner).has_tie_breaker && s.member(fenced).leads
        })
    });
}

/// The node that ran alone appends `pair` and then loses a later entry. Only its partner can win,
/// although the partner has not applied `pair` and still sees the other node as alone.
#[test]
fn the_node_with_the_complete_log_of_a_pair_becomes_leader() {
    assert_passes(Cluster::Pair, |script| {
        let Roles { owner, leader: partner } = script.settle()?;
        script.crash(partner);
        script.run_until("the owner is alone", |s| s.member(owner).alone == Some(owner))?;
        script.run_until("the owner has appended `pair`", |s| s.member(owner).alone_in_log.is_none())?;

        // Without the partner's replies, `pair` is not committed.
        script.drop_traffic(Traffic::Raft, partner, owner);
        lose_replicated_entry(script, owner, partner)?;
        script.require("the partner has the longer log, in which `pair` is not applied", |s| {
            let (ahead, behind) = (s.member(partner), s.member(owner));
            let is_pair_pending = ahead.alone == Some(owner) && ahead.alone_in_log.is_none();
            is_pair_pending && ahead.log_index > behind.log_index && !behind.has_tie_breaker
        })
    });
}

#[test]
fn a_stream_of_entries_does_not_keep_two_nodes_from_forming_a_pair_again() {
    assert_passes(Cluster::NetworkPair, |script| {
        let Roles { owner, leader: standby } = script.settle()?;
        script.crash(standby);
        script.run_until("the owner is alone", |s| s.member(owner).alone == Some(owner))?;
        script.boot(standby);
        for round in 0..20 {
            script.request(owner, AdminRequest::Standby { node: standby, on: round % 2 == 0 });
            script.run_for_holds(2)?;
        }
        script.require("the nodes are a pair", |s| s.member(owner).alone.is_none())
    });
}
