//! The requests that overwrite a value in the replicated state, so that their order matters.

use crate::{
    entry::{Directive, Entry},
    message::AdminRequest,
    state::State,
};

/// Whether `newer` overwrites what `older` would set. The older request must then not be retried,
/// because it could reach the log last.
pub(crate) fn supersedes(newer: &AdminRequest, older: &AdminRequest) -> bool {
    match (newer, older) {
        (AdminRequest::Standby { node, .. }, AdminRequest::Standby { node: other, .. }) => node == other,
        (AdminRequest::SetFlag { what, .. }, AdminRequest::SetFlag { what: other, .. }) => what == other,
        (AdminRequest::Move { group, .. }, AdminRequest::Move { group: other, .. }) => group == other,
        (AdminRequest::Directive(newer), AdminRequest::Directive(older)) => directive_supersedes(newer, older),
        _ => newer == older,
    }
}

fn directive_supersedes(newer: &Directive, older: &Directive) -> bool {
    use Directive::{Ban, BeginTemporaryMove, Clear, EndTemporaryMove, StopCluster, Unban};
    match (newer, older) {
        (StopCluster(_), StopCluster(_)) => true,
        (
            Ban { group, node, .. } | Unban { group, node },
            Ban { group: other_group, node: other_node, .. } | Unban { group: other_group, node: other_node },
        ) => group == other_group && node == other_node,
        (
            BeginTemporaryMove { group, .. } | EndTemporaryMove { group } | Clear { group },
            BeginTemporaryMove { group: other, .. } | EndTemporaryMove { group: other },
        )
        | (Clear { group }, Ban { group: other, .. } | Unban { group: other, .. }) => group == other,
        _ => newer == older,
    }
}

/// Whether the state already has the value that a request sets.
pub(crate) fn is_in_effect(state: &State, request: &AdminRequest) -> bool {
    let entry = match request.clone() {
        AdminRequest::Standby { node, on } => Entry::Standby { node, on },
        AdminRequest::SetFlag { what, on } => Entry::AdminFlag { what, on },
        AdminRequest::Directive(what) => Entry::Directive(what),
        _ => return false,
    };
    let mut after = state.clone();
    after.apply(state.applied, &entry).is_ok() && after == *state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entry::{AdminFlag, Scope},
        ids::VoterId,
        message::Message,
        test_bench::{A, ARBITER, B, Bench, messages, proposals, web},
    };

    fn standby(node: VoterId, on: bool) -> AdminRequest {
        AdminRequest::Standby { node, on }
    }

    fn ban(node: VoterId) -> AdminRequest {
        AdminRequest::Directive(Directive::Ban { group: web(), node, until: None })
    }

    fn clear() -> AdminRequest {
        AdminRequest::Directive(Directive::Clear { group: web() })
    }

    /// Returns requests, each with the one that undoes it.
    fn opposites() -> Vec<[AdminRequest; 2]> {
        let flag = |what: AdminFlag| [true, false].map(|on| AdminRequest::SetFlag { what: what.clone(), on });
        vec![
            [standby(A, true), standby(A, false)],
            flag(AdminFlag::Stopped(web())),
            flag(AdminFlag::Maintenance(Scope::Cluster)),
            [true, false].map(|on| AdminRequest::Directive(Directive::StopCluster(on))),
            [ban(A), clear()],
            [ban(A), AdminRequest::Directive(Directive::Unban { group: web(), node: A })],
            [AdminRequest::Directive(Directive::BeginTemporaryMove { group: web(), until: 1 }), clear()],
        ]
    }

    fn follower_with(requests: &[AdminRequest]) -> Bench {
        let mut bench = Bench::new(ARBITER);
        for request in requests {
            bench.core.on_request(bench.now, request.clone()).unwrap();
            bench.pass_ms(10);
        }
        bench
    }

    fn resent(bench: &mut Bench) -> Vec<AdminRequest> {
        let request = |(_, message)| if let Message::AdminRequest(request) = message { Some(request) } else { None };
        messages(&bench.pass_ms(50)).into_iter().filter_map(request).collect()
    }

    #[test]
    fn a_follower_does_not_resend_a_superseded_request() {
        for requests in opposites() {
            assert_eq!(resent(&mut follower_with(&requests)), requests[1..]);
        }
    }

    #[test]
    fn independent_requests_are_all_resent() {
        let requests = [standby(A, true), standby(B, false), ban(A), ban(B)];
        assert_eq!(resent(&mut follower_with(&requests)), requests);
    }

    #[test]
    fn a_ban_waits_for_an_earlier_request_that_clears_all_bans() {
        let mut bench = follower_with(&[clear(), ban(A)]);
        assert_eq!(resent(&mut bench), [clear()]);
        bench.apply(&Entry::Directive(Directive::Clear { group: web() }));
        assert_eq!(resent(&mut bench), [ban(A)]);
    }

    #[test]
    fn the_leader_does_not_propose_a_superseded_request_again() {
        for requests in opposites() {
            let mut bench = Bench::new(B);
            for request in &requests {
                bench.core.on_message(bench.now, A, Message::AdminRequest(request.clone()));
                bench.settle();
            }
            let proposed = proposals(&bench.pass_ms(500));
            let is_proposed = |request| proposed.iter().any(|entry| crate::admin::forwarder::fulfills(entry, request));
            assert_eq!(requests.each_ref().map(is_proposed), [false, true], "{requests:?}");
        }
    }

    #[test]
    fn a_request_that_changes_nothing_only_seems_applied_until_it_is() {
        for requests in opposites() {
            assert!(!follower_with(&requests[..1]).core.only_seems_applied(&requests[0]), "{requests:?}");
            assert!(follower_with(&requests).core.only_seems_applied(&requests[1]), "{requests:?}");
        }
        let mut bench = follower_with(&[standby(A, false)]);
        bench.apply(&Entry::Standby { node: A, on: false });
        assert!(!bench.core.only_seems_applied(&standby(A, false)));
    }
}
