//! Tests explanations, directives and the support bundle.

use std::{collections::BTreeMap, fs, io::Read as _};

use baton_api::explain::Explanation;
use baton_cluster::placement::Ineligibility;

use super::{servers::Servers, text, unwrapped};

/// Runs a command, and returns its exit code, standard output and standard error.
fn baton(servers: &Servers, line: &str) -> (Option<i32>, String, String) {
    let arguments: Vec<&str> = line.split(' ').collect();
    let out = servers.baton(&arguments);
    (out.status.code(), text(&out.stdout), text(&out.stderr))
}

#[test]
fn a_group_is_explained_with_the_next_command() {
    let servers = Servers::start();
    let (code, output, error) = baton(&servers, "explain web");
    assert_eq!(code, Some(0), "{error}");
    let expected = "web is on lb1 (placed there because the owner was unreachable). State: serving.\n";
    assert!(output.starts_with(expected) && !output.contains("Next steps:"), "{output}");
    assert!(output.contains("arbiter") && output.contains("no: arbiters cannot run groups"), "{output}");
    {
        let mut status = servers.backend.status.lock().unwrap();
        status.groups[0].owner = None;
        status.groups[0].candidates.clear();
        status.groups[0].obstacles = [("lb1", Ineligibility::Refuses), ("lb2", Ineligibility::InterfaceDown)]
            .map(|(node, why)| (node.to_owned(), vec![why]))
            .into();
    }
    let (_, output, _) = baton(&servers, "explain web");
    for words in [
        "web has no owner because no node is eligible",
        "no: a resource failed on the node",
        "`baton group cleanup web`",
        "`ip -brief link` on lb2",
    ] {
        assert!(output.contains(words), "no \"{words}\" in\n{output}");
    }
    let (_, json, _) = baton(&servers, "explain web --json");
    assert_eq!(serde_json::from_str::<Explanation>(&json).unwrap().owner, None);
    let (code, _, error) = baton(&servers, "explain wep");
    assert!(code == Some(3) && error.contains("did you mean \"web\"?"), "{error}");
}

#[test]
fn failure_risk_is_shown_in_the_status_and_on_the_page() {
    let servers = Servers::start();
    servers.backend.status.lock().unwrap().voters[1].standby = true;
    let risk = "a failure of lb1 would stop web: no other node is eligible (lb2: the node is in standby mode)";
    let status = unwrapped(&baton(&servers, "status").1);
    assert!(
        status.replace("   ", " ").contains(&format!("Run `baton online lb2` when the work is done - {risk}")),
        "{status}"
    );
    assert!(servers.get("/", "text/html").contains(&format!("&rarr; {risk}</p>")));
    assert!(servers.get("/status", "*/*").contains("\"risks\":[{\"failure\":\"lb1\""));
}

#[test]
fn bans_and_temporary_moves_can_be_timed_and_cleared() {
    let servers = Servers::start();
    let (code, output, error) = baton(&servers, "ban web lb2");
    assert_eq!((code, &*output), (Some(0), "web is banned from lb2 until you run `baton unban web`\n"), "{error}");
    let (_, output, _) = baton(&servers, "ban web lb1 --for 2h");
    assert!(output.starts_with("web is banned from lb1 until 2") && output.contains("`baton unban web`"), "{output}");
    assert!(baton(&servers, "status").1.contains("web is banned from lb2. Run `baton unban web` to lift the ban"));
    assert_eq!(baton(&servers, "clear web").1, "web now has no bans and no scheduled move back\n");
    assert!(!baton(&servers, "status").1.contains("banned"));
    let (_, output, _) = baton(&servers, "move web lb2 --for 90m");
    assert!(
        output.starts_with("web will move back to lb1 at 2") && output.ends_with("web is running on lb2\n"),
        "{output}"
    );
    assert_eq!(baton(&servers, "ban web lb2 --for soon").0, Some(2));
    assert_eq!(baton(&servers, "ban web lb9").0, Some(3));
}

#[test]
fn the_whole_cluster_is_stopped_and_started() {
    let servers = Servers::start();
    let (code, output, error) = baton(&servers, "cluster stop");
    assert_eq!(code, Some(0), "{error}");
    assert!(output.starts_with("web is stopped\nall groups are stopped, and stay stopped"), "{output}");
    let (_, status, _) = baton(&servers, "status");
    assert!(status.contains("`baton cluster start`") && !status.contains("web has no owner"), "{status}");
    assert_eq!(baton(&servers, "cluster start").1, "web is on lb1\nthe cluster is started\n");
}

/// Returns the files of a support bundle by name.
fn unpack(file: &std::path::Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(file).unwrap()));
    let entries = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().file_name().unwrap().to_string_lossy().into_owned();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        (name, text(&bytes))
    });
    entries.collect()
}

#[test]
fn support_bundle_is_complete_and_contains_no_secrets() {
    let servers = Servers::start();
    let dir = servers.dir.path();
    let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    assert_eq!(servers.baton(&["keygen", &path("cluster.key")]).status.code(), Some(0));
    let key = fs::read_to_string(path("cluster.key")).unwrap().lines().last().unwrap().to_owned();
    let secrets = [&*key, "swordfish-11", "AQBzZ3Jlc3NlY3JldA==", "st4ts", "tiger7", "hunter2x"];
    fs::write(path("ceph.keyring"), format!("[client.baton]\n\tkey = {}\n", secrets[2])).unwrap();
    let proxy = format!(
        "listen stats\n  stats auth admin:{}\nuserlist u\n  user joe insecure-password {}\n",
        secrets[3], secrets[4]
    );
    fs::write(path("haproxy.cfg"), proxy).unwrap();
    let configuration = format!(
        "# was {}\n[cluster]\nname = \"lb\"\nkey_file = \"cluster.key\"\n[this]\nname = \"lb1\"\n[[group]]\nname = \"web\"\n\
         [[group.haproxy]]\nconfig = {{ lb1 = \"haproxy.cfg\" }}\n[[group.resource]]\nname = \"data\"\nkind = \"script\"\n\
         command = [\"/bin/db\"]\nenvironment = {{ DB_PASSWORD = \"{}\" }}\n[[group.resource]]\nname = \"disk\"\nkind = \"rbd\"\n\
         keyring = \"ceph.keyring\"\n",
        secrets[5], secrets[1]
    );
    fs::write(path("baton.toml"), configuration).unwrap();
    let log = secrets[..5].iter().map(|s| format!("somebody logged {s} here\n")).collect::<String>();
    fs::write(path("agent.log"), log + "the last line\n").unwrap();
    servers.backend.status.lock().unwrap().groups[0].runs[0].run.resources[1].last_error =
        Some(format!("access denied for {}", secrets[1]));

    let target = path("report.tar.gz");
    let arguments = ["report", &target, "--log", &path("agent.log"), "--config", &path("baton.toml")];
    let out = servers.baton(&arguments);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    let files = unpack(target.as_ref());
    for (name, content) in &files {
        for secret in secrets {
            assert!(!content.contains(secret), "{secret} is in {name}:\n{content}");
        }
    }
    for (name, expected) in [
        ("status.txt", "Cluster: lb   Seen from: lb1"),
        ("status.json", "access denied for [removed]"),
        ("metrics.txt", "baton_quorum 1"),
        ("configuration.toml", "DB_PASSWORD = \"[removed]\""),
        ("doctor.json", "\"verdict\""),
        ("devices.txt", "lo: up"),
        ("log.txt", "the last line"),
    ] {
        let content = files.get(name).unwrap_or_else(|| panic!("no {name} in {:?}", files.keys()));
        assert!(content.contains(expected), "no \"{expected}\" in {name}:\n{content}");
    }
    assert!(files.contains_key("events.jsonl") && files.contains_key("journal.txt"));
    assert_eq!(servers.baton(&arguments).status.code(), Some(1), "an existing file must not be overwritten");
}

#[test]
fn a_move_back_that_is_aborted_during_preparation_is_not_issued_again() {
    for (aborts, code) in [(0, 0), (1, 1)] {
        let servers = Servers::start();
        let draining = serde_json::json!({
            "from": "lb2", "to": "lb1", "epoch": 1, "stage": "draining", "steers": true, "prepared_ns": 1, "moved_ns": 1
        });
        servers.backend.status.lock().unwrap().groups[0].last_move = serde_json::from_value(draining).unwrap();
        *servers.backend.aborted_moves.lock().unwrap() = aborts;
        let out = servers.baton(&["move", "web", "lb2"]);
        assert_eq!(out.status.code(), Some(code), "{}", text(&out.stderr));
    }
}
