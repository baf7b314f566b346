//! Runs operator commands against a fake agent, and checks the requests that they send.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::net::UnixListener,
    sync::mpsc::channel,
    thread,
};

use clap::Parser as _;
use serde_json::{Value, json};

use super::{Agent, Cli, Exit, dispatch};
use baton_api::protocol::Request;
use baton_config::ClusterKey;

/// The status as lb2 sees it: `web` runs on lb1, and lb2 and lb3 are eligible.
fn status() -> Value {
    let member = |id: u8, name: &str, role: &str| {
        json!({
            "id": id, "name": name, "role": role, "me": id == 2, "life": "alive", "incarnation": 1,
            "standby": false, "links": [],
        })
    };
    json!({
        "cluster": "lb", "node": "lb2", "id": 2, "role": "node", "version": "0.2.0", "incarnation": 1,
        "uptime_ns": 1, "interval_ns": 1, "lease_ns": 5, "quorum": true, "term": 1, "applied": 1, "gate_index": 1,
        "lease": { "held": true, "remaining_ns": 1, "enforced": true, "lapsed": 0 },
        "voters": [member(1, "lb1", "node"), member(2, "lb2", "node"), member(3, "lb3", "node")],
        "groups": [{
            "name": "web", "owner": "lb1", "epoch": 1, "serving_here": false, "why": "", "vips": [],
            "candidates": ["lb2", "lb3"],
        }],
        "fronts": [], "warnings": [],
    })
}

/// What a command returned, and the requests other than queries that it sent.
struct Outcome {
    exit: Exit,
    error: String,
    requests: Vec<Request>,
}

/// Runs a command against an agent that always reports `status` and gives lb3 the highest score.
fn run(line: &str, status: Value, configuration: &str) -> Outcome {
    let dir = tempfile::tempdir().unwrap();
    let (socket, file) = (dir.path().join("control.sock"), dir.path().join("baton.toml"));
    fs::write(&file, configuration).unwrap();
    ClusterKey::generate(&dir.path().join("cluster.key")).unwrap();
    let listener = UnixListener::bind(&socket).unwrap();
    let (sender, requests) = channel();
    thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        for line in BufReader::new(&stream).lines() {
            let mut request: Value = serde_json::from_str(&line.unwrap()).unwrap();
            request.as_object_mut().unwrap().remove("id");
            let response = match serde_json::from_value(request).unwrap() {
                Request::Wait {} => json!({ "response": "done", "message": "" }),
                Request::Status { .. } => json!({ "response": "status", "status": status }),
                Request::Explain { group } => json!({ "response": "explanation", "explanation": {
                    "group": group, "epoch": 1, "place": "", "notes": [], "next": [], "nodes": [
                        { "node": "lb2", "score": 0, "against": ["on standby"] },
                        { "node": "lb3", "score": 10, "against": [] },
                    ],
                }}),
                request => {
                    sender.send(request).unwrap();
                    json!({ "response": "done", "message": "accepted" })
                }
            };
            writeln!(&stream, "{response}").unwrap();
        }
    });
    let globals = ["baton", "--socket", socket.to_str().unwrap(), "--config", file.to_str().unwrap()];
    let cli = Cli::try_parse_from(globals.into_iter().chain(line.split(' '))).unwrap();
    let agent = Agent {
        run: |_, _, _| Ok(()),
        preflight: |_, _| Vec::new(),
        is_unchanged: |_| true,
        test_vips: |_| Ok(Default::default()),
        start_tie_breaker: |_| anyhow::bail!("there is no agent"),
    };
    let (exit, error) = match dispatch(&cli, agent) {
        Ok(exit) => (exit, String::new()),
        Err(failure) => (failure.report(), failure.to_string()),
    };
    Outcome { exit, error, requests: requests.try_iter().collect() }
}

/// Three nodes. `web` prefers lb3, but the group that must run with it prefers lb2 more strongly.
fn configuration() -> String {
    let node = |id: u8| {
        format!(
            "[[voter]]\nid = {id}\nname = \"lb{id}\"\nrole = \"node\"\nbackplane = [\"198.51.100.{id}\"]\n\
             interfaces = [\"lo\"]\n"
        )
    };
    format!(
        "[cluster]\nname = \"lb\"\nkey_file = \"cluster.key\"\n[this]\nname = \"lb2\"\nrun_dir = \"/nonexistent\"\n{}\
         [[group]]\nname = \"web\"\nprefer = {{ lb3 = 10 }}\nvip = [{{ address = \"192.0.2.1/24\" }}]\n\
         [[group]]\nname = \"app\"\nwith = [\"web\"]\nprefer = {{ lb2 = 50 }}\n\
         vip = [{{ address = \"192.0.2.2/24\" }}]\n",
        [1, 2, 3].map(node).concat()
    )
}

fn move_to(node: &str) -> [Request; 1] {
    [Request::Move { group: "web".into(), node: node.into(), force: false, dry_run: false }]
}

fn try_then_move_to(node: &str) -> [Request; 2] {
    [true, false].map(|dry_run| Request::Move { group: "web".into(), node: node.into(), force: false, dry_run })
}

#[test]
fn standby_and_online_default_to_the_local_node() {
    for (line, node, on) in
        [("standby --no-wait", "lb2", true), ("standby lb1 --no-wait", "lb1", true), ("online", "lb2", false)]
    {
        let outcome = run(line, status(), "");
        assert_eq!(outcome.exit, Exit::Success, "{line}: {}", outcome.error);
        assert_eq!(outcome.requests, [Request::Standby { node: node.into(), on, force: false }]);
    }
}

#[test]
fn standby_on_an_arbiter_requires_a_node() {
    let mut status = status();
    status["role"] = json!("arbiter");
    status["voters"][1]["role"] = json!("arbiter");
    let outcome = run("standby", status, "");
    assert_eq!((outcome.exit, outcome.requests), (Exit::Usage, vec![]));
    assert_eq!(outcome.error, "lb2 is an arbiter and runs no groups; specify a node (lb1, lb3)");
}

#[test]
fn move_picks_the_node_that_placement_would_pick() {
    assert_eq!(run("move web --no-wait", status(), &configuration()).requests, try_then_move_to("lb2"));
}

#[test]
fn move_picks_the_highest_score_without_a_valid_configuration() {
    assert_eq!(run("move web --no-wait", status(), "").requests, try_then_move_to("lb3"));
}

#[test]
fn the_old_owner_releases_a_group_that_already_runs_on_the_new_one() {
    let progress = |epoch_on_owner: Value| {
        let mut group = status()["groups"][0].clone();
        let haproxy = json!({"name": "haproxy", "kind": "haproxy", "state": "stopping", "since": 0, "failures": 0});
        group["runs"] = json!([
            {"node": "lb1", "epoch": epoch_on_owner, "resources": []},
            {"node": "lb2", "resources": [haproxy]},
        ]);
        crate::group_progress::progress(&serde_json::from_value(group).unwrap()).unwrap()
    };
    assert_eq!(progress(json!(1)), "releasing web/haproxy on lb2");
    assert_eq!(progress(json!(null)), "stopping web/haproxy on lb2");
}

#[test]
fn move_follows_a_move_in_progress() {
    let mut status = status();
    status["groups"][0]["moving_to"] = json!("lb2");
    assert_eq!(run("move web --no-wait", status, "").requests, move_to("lb2"));
}

#[test]
fn move_without_a_target_names_the_cause_and_sends_nothing() {
    for (field, value, exit, cause) in [
        ("/groups/0/candidates", json!([]), Exit::Refused, "eligible; see `baton explain web`\n  lb2: on standby"),
        ("/groups/0/owner", json!(null), Exit::Refused, "the group is not running"),
        ("/groups/0/name", json!("db"), Exit::Refused, "unknown group \"web\""),
        ("/quorum", json!(false), Exit::Unavailable, "no quorum"),
    ] {
        let mut status = status();
        *status.pointer_mut(field).unwrap() = value;
        let outcome = run("move web", status, "");
        assert_eq!((outcome.exit, outcome.requests), (exit, vec![]), "{field}");
        assert!(outcome.error.contains(cause), "{}", outcome.error);
    }
}

#[test]
fn check_and_plan_default_to_the_global_configuration_option() {
    for line in ["check", "config check", "plan --empty"] {
        let outcome = run(line, status(), &configuration());
        assert_eq!(outcome.exit, Exit::Success, "{line}: {}", outcome.error);
        assert_eq!(run(line, status(), "[cluster]\n").exit, Exit::Usage, "{line}");
        let with_file = format!("{line} /nonexistent/baton.toml");
        assert_eq!(run(&with_file, status(), &configuration()).exit, Exit::Usage, "{line}");
    }
}

#[test]
fn confirming_the_fence_of_an_unknown_node_fails() {
    let outcome = run("fence confirm lb9", status(), "");
    assert_eq!((outcome.exit, outcome.requests), (Exit::Usage, vec![]));
    assert!(outcome.error.starts_with("unknown node \"lb9\""), "{}", outcome.error);
    assert_eq!(run("fence confirm lb1", status(), "").exit, Exit::Success);
}

#[test]
fn a_resource_can_be_named_as_status_shows_it() {
    let reload = [Request::ReloadResource { group: "web".into(), resource: "haproxy".into() }];
    for line in ["resource reload web haproxy", "resource reload web/haproxy"] {
        assert_eq!(run(line, status(), "").requests, reload, "{line}");
    }
    assert!(run("resource reload web", status(), "").error.contains("such as web/haproxy"));
}

#[test]
fn status_waits_for_a_routine_change_of_leader() {
    let mut quorums = [false, true].into_iter();
    let settled = crate::status::after_election(
        &mut (),
        |()| Ok(()),
        |()| {
            let mut report = status();
            report["quorum"] = json!(quorums.next().unwrap());
            Ok(serde_json::from_value(report).unwrap())
        },
    );
    assert!(settled.unwrap().quorum);
}
