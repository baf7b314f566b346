use super::*;
use crate::components::testing::{A, B, C, Fixture, cluster, sent, web};
use baton_cluster::{
    entry::{AdminFlag, Cause, Entry},
    ids::{CommandId, Index},
};
use baton_telemetry::run::{GroupRun, ResourceState, RunState};

fn restart() -> ResourceRequest {
    ResourceRequest::Restart { group: web(), resource: "app".to_owned() }
}

fn cleanup(resource: Option<&str>) -> ResourceRequest {
    ResourceRequest::Cleanup { group: web(), resource: resource.map(str::to_owned) }
}

fn reply(number: u64, text: &str) -> PeerMessage {
    PeerMessage::ResourceReply { number, answer: Ok(text.to_owned()) }
}

fn setup() -> (Fixture, ResourceRequests) {
    (Fixture::new(&cluster()), ResourceRequests::default())
}

fn begin(
    node: &mut Fixture,
    requests: &mut ResourceRequests,
    request: &ResourceRequest,
) -> (oneshot::Receiver<Answer>, Vec<Action>) {
    let (result, actions) = node.call(|context| requests.begin(request, None, context));
    (result.unwrap(), actions)
}

/// Returns this node's immediate answer to a request from the arbiter.
fn answer_to(node: &mut Fixture, request: ResourceRequest) -> Answer {
    let actions = node.receive(
        &mut ResourceRequests::default(),
        C,
        PeerMessage::ResourceRequest { number: 7, request, command: None },
    );
    assert!(!actions.iter().any(|action| matches!(action, Action::Job(Job::Operate { .. }))));
    match &sent(actions)[..] {
        [(C, PeerMessage::ResourceReply { number: 7, answer })] => answer.clone(),
        other => panic!("expected one reply: {other:?}"),
    }
}

#[test]
fn a_restart_on_the_owner_is_answered_when_the_reconciler_is_done() {
    let (mut node, mut requests) = setup();
    let (mut result, actions) = begin(&mut node, &mut requests, &restart());
    let [Action::Job(Job::Operate { action: executor::Action::Restart, ticket, .. })] = actions[..] else {
        panic!("{actions:?}")
    };
    assert!(result.try_recv().is_err());
    node.deliver(&mut requests, Event::ResourceRequestDone(ticket, Ok("restarted".to_owned())));
    assert_eq!(result.try_recv().unwrap().unwrap(), "a: restarted");
    assert_eq!(requests.deadline(), None);
}

#[test]
fn a_restart_is_sent_to_the_owner_and_only_its_reply_counts() {
    let (mut node, mut requests) = setup();
    node.hand_over(B);
    let (mut result, actions) = begin(&mut node, &mut requests, &restart());
    let [(B, PeerMessage::ResourceRequest { number, .. })] = sent(actions)[..] else { panic!("expected one request") };
    node.receive(&mut requests, C, reply(number, "another member"));
    node.receive(&mut requests, B, reply(number + 1, "another request"));
    node.receive(&mut requests, B, reply(number, "restarted"));
    assert_eq!(result.try_recv().unwrap().unwrap(), "b: restarted");
}

#[test]
fn the_result_of_a_forwarded_reload_goes_back_to_the_requester() {
    let (mut node, mut requests) = setup();
    // Unlike a restart, a reload also runs on a standby node.
    node.hand_over(B);
    let request =
        ResourceRequest::Reload { group: web(), resource: "app".to_owned(), node: A, step: ReloadStep::Apply };
    let actions = node.receive(&mut requests, C, PeerMessage::ResourceRequest { number: 7, request, command: None });
    let [Action::Job(Job::Operate { ticket, .. })] = actions[..] else { panic!("{actions:?}") };
    let replies = sent(node.deliver(&mut requests, Event::ResourceRequestDone(ticket, Err("failed".to_owned()))));
    assert!(matches!(replies[..], [(C, PeerMessage::ResourceReply { number: 7, answer: Err(_) })]), "{replies:?}");
}

#[test]
fn a_request_without_a_reply_times_out() {
    let (mut node, mut requests) = setup();
    node.hand_over(B);
    let (mut result, _) = begin(&mut node, &mut requests, &restart());
    assert_eq!(requests.deadline(), Some(node.now + baton_cluster::time::nanos(2 * BUILT_IN_TIMEOUT)));
    node.await_deadline(&mut requests);
    assert!(result.try_recv().unwrap().unwrap_err().starts_with("b: timed out"));
}

#[test]
fn a_cleanup_succeeds_without_waiting_for_a_node_that_becomes_unreachable() {
    let (mut node, mut requests) = setup();
    let (mut result, _) = begin(&mut node, &mut requests, &cleanup(None));
    assert!(result.try_recv().is_err());
    node.disconnect(B);
    node.update(&mut requests);
    assert_eq!(result.try_recv().unwrap().unwrap(), "a: nothing to clean up; b: unreachable");
}

#[test]
fn a_cleanup_reaches_the_reconciler_and_the_core_and_reports_what_it_clears() {
    let (mut node, mut requests) = setup();
    let (_, actions) = begin(&mut node, &mut requests, &cleanup(None));
    assert!(actions.iter().any(|action| matches!(action, Action::Job(Job::Cleanup(_, None)))));
    assert!(actions.iter().any(|action| matches!(action, Action::Group(_, GroupEvent::Cleanup))));

    let failed = |name: &str, failures| ResourceState {
        name: name.to_owned(),
        kind: "script".to_owned(),
        reported_class: None,
        holds: None,
        state: RunState::Failed,
        optional: false,
        since: 0,
        failures,
        last_error: None,
    };
    node.runs.insert(web(), GroupRun { resources: vec![failed("app", 1), failed("db", 2)], ..GroupRun::default() });
    assert_eq!(answer_to(&mut node, cleanup(Some("app"))).unwrap(), "cleared 1 failure");
    node.core.on_start_failed(node.now, &web(), 1);
    node.runs.get_mut(&web()).unwrap().blocked = Some("db did not stop".to_owned());
    let expected = "cleared 3 failures, the node is eligible again, retrying the failed stop";
    assert_eq!(answer_to(&mut node, cleanup(None)).unwrap(), expected);
}

#[test]
fn a_restart_is_refused_for_an_unmanaged_resource_and_on_a_former_owner() {
    let mut node = Fixture::new(&cluster());
    node.apply(Entry::AdminFlag { what: AdminFlag::Unmanaged(web(), "app".to_owned()), on: true });
    assert!(answer_to(&mut node, restart()).unwrap_err().contains("web/app is unmanaged"));
    node.hand_over(B);
    assert!(answer_to(&mut node, restart()).unwrap_err().contains("no longer owns web"));
}

#[test]
fn a_restart_is_refused_for_an_unknown_group_and_for_one_without_an_owner() {
    let (mut node, mut requests) = setup();
    node.apply(Entry::Release {
        group: web(),
        epoch: 1,
        node: A,
        incarnation: 1,
        reason: Cause::Resource,
        grace: false,
    });
    let mut refusal =
        |node: &mut Fixture| node.call(|context| requests.begin(&restart(), None, context)).0.unwrap_err();
    assert!(refusal(&mut node).contains("not running on any node"));
    assert!(refusal(&mut Fixture::unstarted(&cluster())).contains("not in the cluster state"));
}

#[test]
fn the_number_of_pending_requests_is_limited() {
    let (mut node, mut requests) = setup();
    for _ in 0..PENDING_MAX {
        begin(&mut node, &mut requests, &restart());
    }
    let (refused, actions) = node.call(|context| requests.begin(&restart(), None, context));
    assert!(refused.unwrap_err().contains("too many") && actions.is_empty());
    node.await_deadline(&mut requests);
    begin(&mut node, &mut requests, &restart());
}

/// Returns another member's request to restart the resource for the command `id`.
fn restart_for(id: &str, number: u64, earlier_attempt: Option<Index>) -> PeerMessage {
    let command = Some(CommandIdentity { id: CommandId(id.into()), earlier_attempt });
    PeerMessage::ResourceRequest { number, request: restart(), command }
}

fn is_executed(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Job(Job::Operate { .. })))
}

#[test]
fn a_repeated_restart_gets_the_first_answer_and_is_not_executed() {
    for first_answer in [Ok("restarted".to_owned()), Err("failed".to_owned())] {
        let (mut node, mut requests) = setup();
        assert!(is_executed(&node.receive(&mut requests, B, restart_for("one", 1, None))));
        assert!(node.receive(&mut requests, C, restart_for("one", 2, None)).is_empty());
        let done = Event::ResourceRequestDone(Ticket { requester: B, number: 1 }, first_answer.clone());
        let mut actions = node.deliver(&mut requests, done);
        actions.extend(node.receive(&mut requests, B, restart_for("one", 3, None)));
        assert!(!is_executed(&actions));
        let mut answered = Vec::new();
        for (to, message) in sent(actions) {
            let PeerMessage::ResourceReply { number, answer } = message else { panic!("{message:?}") };
            assert_eq!(answer, first_answer);
            answered.push((to, number));
        }
        assert_eq!(answered, [(B, 1), (C, 2), (B, 3)]);
        assert!(is_executed(&node.receive(&mut requests, B, restart_for("two", 4, None))));
    }
}

#[test]
fn a_repetition_is_executed_only_if_this_agent_would_have_seen_the_first_attempt() {
    let (mut node, mut requests) = setup();
    let now = node.core.state().applied;
    assert!(is_executed(&node.receive(&mut requests, B, restart_for("lost", 1, Some(now)))));

    let before_start = node.core.state().voters[&A].barrier - 1;
    let reload = ResourceRequest::Reload { group: web(), resource: "app".to_owned(), node: A, step: ReloadStep::Apply };
    let command = Some(CommandIdentity { id: CommandId("previous agent".into()), earlier_attempt: Some(before_start) });
    let message = PeerMessage::ResourceRequest { number: 2, request: reload, command };
    assert!(!is_executed(&node.receive(&mut requests, B, message)));

    node.hand_over(B);
    node.hand_over(A);
    let replies = sent(node.receive(&mut requests, B, restart_for("previous owner", 3, Some(now))));
    let [(B, PeerMessage::ResourceReply { answer: Err(reason), .. })] = &replies[..] else { panic!("{replies:?}") };
    assert!(reason.contains("may have taken effect"), "{reason}");
}

#[test]
fn a_refused_restart_can_be_repeated_with_the_same_id() {
    let (mut node, mut requests) = setup();
    for on in [true, false] {
        node.apply(Entry::AdminFlag { what: AdminFlag::Unmanaged(web(), "app".to_owned()), on });
        assert_eq!(is_executed(&node.receive(&mut requests, B, restart_for("one", 1, None))), !on);
    }
}

#[test]
fn the_number_of_waiting_repetitions_is_limited() {
    let (mut node, mut requests) = setup();
    for number in 0..=crate::requests::executions::WAITING_MAX as u64 {
        assert!(sent(node.receive(&mut requests, B, restart_for("one", number, None))).is_empty());
    }
    let replies = sent(node.receive(&mut requests, B, restart_for("one", 99, None)));
    assert!(matches!(replies[..], [(B, PeerMessage::ResourceReply { answer: Err(_), .. })]), "{replies:?}");
}
