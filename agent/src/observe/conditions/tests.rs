use std::time::Duration;

use serde_json::json;

use super::*;
use crate::testing::{A, B, Fixture, SECOND, cluster, web};
use baton_api::{alerts, status::StatusReport};
use baton_cluster::{
    health::{Declaration, gate},
    message::Report,
    rollout::Fitness,
};

/// No other code knows this type of problem.
const OVERHEATED: Declaration = Declaration {
    code: "overheated",
    effect: baton_cluster::health::Effect::Release,
    delay: Duration::from_secs(2),
    ..Declaration::WARNING
};

/// Returns the status of a healthy cluster, with the conditions of a snapshot.
fn status(snapshot: &Snapshot) -> StatusReport {
    let member = json!({"id": 1, "name": "a", "role": "node", "me": true, "life": "alive", "incarnation": 1,
        "standby": false, "links": []});
    let healthy = json!({"cluster": "test", "node": "a", "id": 1, "role": "node", "version": "", "incarnation": 1,
        "uptime_ns": 0, "interval_ns": 1, "lease_ns": 1, "quorum": true, "term": 1, "applied": 1, "gate_index": 1,
        "lease": {"held": true, "remaining_ns": 1, "enforced": true, "lapsed": 0}, "voters": [member], "groups": [],
        "fronts": []});
    StatusReport { conditions: published(snapshot), ..serde_json::from_value(healthy).unwrap() }
}

fn events(node: &mut Fixture, log: &mut ConditionLog) -> Vec<(NoticeKind, String)> {
    let event = |action| match action {
        Action::Notice(notice) => (notice.kind, notice.code.unwrap()),
        other => panic!("unexpected action: {other:?}"),
    };
    node.update(log).into_iter().map(event).collect()
}

#[test]
fn a_new_condition_reaches_every_reader_without_another_edit() {
    let (mut node, mut log) = (Fixture::new(&cluster()), ConditionLog::default());
    node.core.on_conditions(node.now, "sensor", vec![OVERHEATED.on_machine("a", "the CPU is at 99 °C")]);
    assert_eq!(events(&mut node, &mut log), [], "only the effect is immediate");
    assert!(!node.core.is_running(&web()));
    assert_ne!(node.core.explain(&web()).unwrap().candidates[0].ineligible, []);
    assert!(matches!(gate::conditions(&node.core, &web())[..], [(_, Fitness::Failed(_))]));

    node.pass(2 * SECOND);
    assert_eq!(events(&mut node, &mut log), [(NoticeKind::ProblemBegan, "overheated".to_owned())]);
    let shown = status(&node.snapshot());
    let json = serde_json::to_value(&shown).unwrap();
    assert_eq!(json["health"]["verdict"], "degraded");
    assert_eq!(json["health"]["problems"][0]["code"], "overheated");
    assert_eq!(json["warnings"], json!(["a: the CPU is at 99 °C"]));
    let labels = |status: &StatusReport| alerts::evaluate(status, &[], 0).remove(0).alert.labels;
    assert_eq!(labels(&shown)["code"], "overheated");

    node.core.on_conditions(node.now, "sensor", vec![OVERHEATED.on_machine("a", "other words")]);
    assert_eq!(events(&mut node, &mut log), [], "a new text is not a new problem");
    assert_eq!(labels(&status(&node.snapshot())), labels(&shown));

    node.core.on_conditions(node.now, "sensor", Vec::new());
    assert_eq!(events(&mut node, &mut log), [(NoticeKind::ProblemEnded, "overheated".to_owned())]);
    assert_eq!(node.core.explain(&web()).unwrap().candidates[0].ineligible, []);
}

#[test]
fn a_report_carries_a_condition_to_new_and_old_agents_until_its_sender_is_gone() {
    let mut sender = Fixture::new(&cluster());
    sender.core.on_conditions(sender.now, "sensor", vec![OVERHEATED.on_machine("b", "it is hot")]);
    sender.pass(2 * SECOND);
    let mut json = serde_json::to_value(sender.core.report_of(A).unwrap()).unwrap();
    json["sequence"] = json!(1_000);
    assert_eq!(json["vetoes"], json!([["web", "failed"]]), "an older leader avoids the node too");

    for code in ["overheated", "older_agent"] {
        let mut node = Fixture::new(&cluster());
        node.reports.insert(B, serde_json::from_value::<Report>(json.clone()).unwrap());
        let shown = published(&node.snapshot());
        assert!(matches!(&shown[..], [it] if it.code == code && it.cause == "b: it is hot"), "{shown:?}");
        node.disconnect(B);
        assert_eq!(published(&node.snapshot()), []);
        json.as_object_mut().unwrap().remove("conditions");
    }
}
