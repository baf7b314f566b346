//! Tests the commands for groups, resources and maintenance mode.

use baton_api::status::{FenceStatus, GroupStatus, StatusReport};
use baton_telemetry::run::RunState;

use super::{servers::Servers, text};

/// Runs a command, and returns its exit code, standard output and standard error.
fn baton(servers: &Servers, line: &str) -> (Option<i32>, String, String) {
    let arguments: Vec<&str> = line.split(' ').collect();
    let out = servers.baton(&arguments);
    (out.status.code(), text(&out.stdout), text(&out.stderr))
}

fn status(servers: &Servers) -> StatusReport {
    servers.backend.status.lock().unwrap().clone()
}

#[test]
fn groups_are_listed_and_shown_with_their_resources() {
    let servers = Servers::start();
    let (code, list, _) = baton(&servers, "group list");
    assert_eq!(code, Some(0));
    assert!(list.contains("web") && list.contains("lb1") && list.contains("2/2 running"), "{list}");
    let (_, json, _) = baton(&servers, "group list --json");
    assert_eq!(serde_json::from_str::<Vec<GroupStatus>>(&json).unwrap(), status(&servers).groups);

    let (code, shown, _) = baton(&servers, "group show web");
    assert_eq!(code, Some(0));
    for expected in
        ["web: serving, owner lb1, epoch 3", "On lb1 (local):", "daemon", "script", "running", "exit status 7"]
    {
        assert!(shown.contains(expected), "no \"{expected}\" in\n{shown}");
    }
    let (_, json, _) = baton(&servers, "group show web --json");
    assert_eq!(serde_json::from_str::<GroupStatus>(&json).unwrap(), status(&servers).groups[0]);
    let (code, _, error) = baton(&servers, "group show wep");
    assert_eq!(code, Some(3));
    assert!(error.contains("unknown group \"wep\" (did you mean \"web\"?)"), "{error}");

    servers.backend.status.lock().unwrap().groups[0].owner = Some("lb2".into());
    let (_, shown, _) = baton(&servers, "group show web");
    assert!(shown.contains("lb2 did not report its resources. Run `baton group show web` on lb2."), "{shown}");
}

#[test]
fn a_group_is_stopped_and_started() {
    let servers = Servers::start();
    let (code, output, _) = baton(&servers, "group stop web");
    assert_eq!((code, &*output), (Some(0), "web is stopped; run `baton group start web` to start it again\n"));
    assert!(status(&servers).groups[0].stopped);
    let (_, table, _) = baton(&servers, "status");
    assert!(table.contains("stopped") && table.contains("web was stopped by an operator"), "{table}");
    assert!(!table.contains("web has no owner"), "a requested stop must not cause a warning:\n{table}");
    let (code, output, _) = baton(&servers, "group start web");
    assert_eq!((code, &*output), (Some(0), "web is running on lb1\n"));
    let (code, output, _) = baton(&servers, "group stop --no-wait web");
    assert_eq!((code, &*output), (Some(0), "switched\n"));
    servers.backend.status.lock().unwrap().quorum = false;
    assert_eq!(baton(&servers, "group start web").0, Some(4));
}

#[test]
fn pending_fence_is_shown_and_can_be_confirmed_manually() {
    let servers = Servers::start();
    let fence =
        FenceStatus { node: "lb2".into(), epoch: 2, waits_ns: Some(1), why: Some("nobody has confirmed".into()) };
    servers.backend.status.lock().unwrap().groups[0].fence = Some(fence);
    let (_, shown, _) = baton(&servers, "group show web");
    let expected = "web cannot start until its previous owner lb2 is fenced: nobody has confirmed";
    assert!(shown.contains(expected), "{shown}");
    let (_, list, _) = baton(&servers, "group list");
    assert!(list.contains("waiting until lb2 is fenced"), "{list}");
    let confirmed = (Some(0), "web is no longer waiting for lb2 to be fenced\n".to_owned(), String::new());
    assert_eq!(baton(&servers, "fence confirm lb2"), confirmed);
    let (_, output, _) = baton(&servers, "fence confirm lb2");
    assert_eq!(output, "no group is waiting for lb2 to be fenced; nothing to do\n");
}

#[test]
fn accept_loss_makes_an_outdated_replica_eligible() {
    let servers = Servers::start();
    servers.backend.status.lock().unwrap().groups[0].outdated = vec!["lb1".into(), "lb2".into()];
    let accepted = (Some(0), "lb2 may now run web with the data that it has\n".to_owned(), String::new());
    assert_eq!(baton(&servers, "group accept-loss web lb2"), accepted);
    assert_eq!(servers.backend.status.lock().unwrap().groups[0].outdated, ["lb1"]);
}

#[test]
fn blocked_group_is_reported_by_stop_status_and_page() {
    let servers = Servers::start();
    {
        let mut status = servers.backend.status.lock().unwrap();
        let run = &mut status.groups[0].runs[0].run;
        run.blocked = Some("data could not be stopped: it is busy; kill what uses it".into());
        run.resources[0].state = RunState::Blocked;
    }
    let (code, _, error) = baton(&servers, "group stop web");
    assert_eq!(code, Some(5));
    assert!(
        error.contains("web is blocked on lb1: data could not be stopped") && error.contains("cleanup web"),
        "{error}"
    );
    let (_, table, _) = baton(&servers, "status");
    assert!(table.lines().any(|row| row.starts_with("web ") && row.ends_with("blocked on lb1")), "{table}");
    assert!(table.contains("warning: web is blocked on lb1: data"), "{table}");
    assert!(servers.get("/", "text/html").contains("<em>blocked on lb1</em>"));
}

#[test]
fn maintenance_applies_to_the_cluster_a_node_or_a_group() {
    let servers = Servers::start();
    for (option, notice) in [
        ("", "the cluster is in maintenance"),
        (" --node lb2", "lb2 is in maintenance"),
        (" --group web", "web is in maintenance"),
    ] {
        let (code, output, error) = baton(&servers, &format!("maintenance on{option}"));
        assert_eq!(code, Some(0), "{error}");
        assert!(output.starts_with(notice) && output.contains(&format!("`baton maintenance off{option}`")), "{output}");
        assert!(status(&servers).warnings().iter().any(|w| w.contains(notice)), "{option}");
        assert!(baton(&servers, "status").1.contains(notice), "{option}");
        assert_eq!(baton(&servers, &format!("maintenance off{option}")).0, Some(0));
        assert!(!baton(&servers, "status").1.contains(notice), "{option}");
    }
    assert_eq!(baton(&servers, "maintenance on --node lb2 --group web").0, Some(2));
    assert_eq!(baton(&servers, "maintenance on --node lb9").0, Some(3));
    let both = servers.send_raw(b"{\"request\":\"maintenance\",\"node\":\"lb2\",\"group\":\"web\",\"on\":true}\n");
    assert!(both.contains("\"kind\":\"refused\"") && both.contains("either a node or a group"), "{both}");
}

#[test]
fn resources_can_be_restarted_unmanaged_and_cleaned_up() {
    let servers = Servers::start();
    let (code, output, _) = baton(&servers, "resource restart web data");
    assert_eq!(code, Some(0));
    assert!(output.starts_with("lb1: restarted data"), "{output}");
    let (code, _, error) = baton(&servers, "resource restart web daemon");
    assert_eq!(code, Some(3));
    assert!(error.contains("daemon is unmanaged"), "{error}");
    let (code, _, error) = baton(&servers, "resource restart web date");
    assert_eq!(code, Some(3));
    assert!(
        error.contains("has no resource \"date\" (did you mean \"data\"?)") && error.contains("data, daemon, vip"),
        "{error}"
    );

    let (code, output, _) = baton(&servers, "resource unmanage web data");
    assert_eq!(code, Some(0));
    assert!(
        output.contains("web/data is unmanaged") && output.contains("`baton resource manage web data`"),
        "{output}"
    );
    assert!(baton(&servers, "status").1.contains("data unmanaged"));
    assert_eq!(baton(&servers, "resource manage web data").0, Some(0));
    assert_eq!(status(&servers).groups[0].unmanaged, Vec::<String>::new());
    let (code, _, error) = baton(&servers, "resource unmanage web vip");
    assert_eq!(code, Some(3));
    assert!(error.contains("the VIPs of web cannot be unmanaged"), "{error}");

    assert_eq!(baton(&servers, "group cleanup web").1, "lb1: all forgotten\n");
    assert_eq!(baton(&servers, "group cleanup web data").1, "lb1: data forgotten\n");
    assert_eq!(baton(&servers, "group cleanup web date").0, Some(3));
}

#[test]
fn outdate_request_accepts_drbd_resource_names() {
    let servers = Servers::start();
    let outdate = |resource: &str, peer: &str| {
        let request = format!(r#"{{"request":"outdate_replica","resource":"{resource}","peer":"{peer}"}}"#);
        servers.send_raw(format!("{request}\n").as_bytes())
    };
    let yes = outdate("r0", "10.0.0.2");
    assert!(yes.contains(r#""response":"done""#) && yes.contains("VoterId(2)") && yes.contains("of web"), "{yes}");
    let other = outdate("r1", "10.0.0.2");
    assert!(other.contains("refused") && other.contains("no group on lb1 uses the DRBD resource"), "{other}");
    // With two nodes, the peer is the other node, even if the replication address is unknown to
    // Baton or DRBD does not provide one.
    assert_eq!(outdate("r0", "192.168.7.2"), yes);
    assert_eq!(servers.send_raw(b"{\"request\":\"outdate_replica\",\"resource\":\"r0\"}\n"), yes);
}
