//! Tests with whole files: the shipped example, what affects the digest, and syntax errors.

use std::fs;

use super::*;
use baton_types::{
    ids::{GroupId, Role, VoterId},
    timing::Timing,
};

const EXAMPLE: &str = include_str!("../../../config/lb-pair.toml");

/// The tests of the other kinds are in baton-resources.
pub(crate) const KINDS: &[KindParser] = &[KindParser::of::<Check>("check")];

fn check(file: &Path, text: &str, name: Option<&str>) -> Result<LoadedConfig, Box<ConfigError>> {
    validate(file, text, name, None, KINDS)
}

/// Returns the example configuration with its key file in `dir`.
fn example(dir: &Path) -> String {
    let key = dir.join("cluster.key");
    if !key.exists() {
        ClusterKey::generate(&key).unwrap();
    }
    EXAMPLE.replace("/etc/baton/cluster.key", key.to_str().unwrap())
}

/// Returns the diagnostics of a whole file, or of the example with these sections appended.
pub(super) fn diagnostics(text: &str) -> Vec<String> {
    let text = if text.contains("[cluster]") { text.to_owned() } else { format!("{EXAMPLE}{text}") };
    let dir = tempfile::tempdir().unwrap();
    let text = text.replace("/etc/baton/cluster.key", example_key(dir.path()).to_str().unwrap());
    match check(&dir.path().join("x.toml"), &text, None) {
        Ok(loaded) => loaded.config.warnings.iter().map(ToString::to_string).collect(),
        Err(e) => e.diagnostics().iter().map(|m| format!("{}: {}", m.line, m.message)).collect(),
    }
}

/// Parses the example with these sections appended.
pub(super) fn parsed(sections: &str) -> Config {
    let dir = tempfile::tempdir().unwrap();
    check(&dir.path().join("x.toml"), &(example(dir.path()) + sections), None).unwrap().config
}

fn example_key(dir: &Path) -> PathBuf {
    let key = dir.join("cluster.key");
    ClusterKey::generate(&key).unwrap();
    key
}

#[test]
fn the_example_is_accepted_without_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("baton.toml");
    fs::write(&file, example(dir.path())).unwrap();
    let loaded = load(&file, None, KINDS).unwrap();
    let config = loaded.config;
    assert!(loaded.warnings.is_none() && config.warnings.is_empty(), "{:?}", config.warnings);
    assert_eq!(config.shared.timing, Timing::ADAPTIVE);
    assert_eq!(config.this.id, VoterId(1));
    assert_eq!(config.me().unwrap().interfaces, ["eth0"]);
    assert_eq!(config.shared.roles()[2], (VoterId(3), Role::Arbiter));
    let web = &config.shared.groups[&GroupId::new("web")];
    assert_eq!(web.nodes, [VoterId(1), VoterId(2)]);
    assert_eq!(web.vips[0].interface[&VoterId(2)], "ens3");
    assert_eq!(web.vips[1].interface[&VoterId(2)], "ens3", "the only interface is the default");
    assert_eq!(config.socket(), Path::new("/run/baton/control.sock"));
    assert_eq!(socket_of(Some(&file)).unwrap(), config.socket());
    assert_eq!(load(&file, Some("lb2"), KINDS).unwrap().config.this.id, VoterId(2));
}

#[test]
fn digest_covers_only_cluster_wide_settings() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("baton.toml");
    let text = example(dir.path());
    let digest = |text: &str, name| check(&file, text, name).unwrap().config.digest;
    let first = digest(&text, None);
    assert_eq!(digest(&text, Some("lb2")), first, "the member's identity does not count");
    assert_eq!(digest(&text.replace("/var/lib/baton", "/srv/baton"), None), first, "[this] does not count");
    assert_eq!(digest(&text.replace("port = 7420", "interval = \"10ms\"\nlease = \"50ms\""), None), first);
    for (from, to) in [
        ("192.0.2.10", "192.0.2.11"),
        ("port = 7420", "profile = \"quick\""),
        ("10.1.0.3", "10.1.0.4"),
        ("lb1 = 100", "lb1 = 99"),
    ] {
        assert_ne!(digest(&text.replace(from, to), None), first, "{from} -> {to}");
    }
}

#[test]
fn constraints_affect_the_digest_only_when_set() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("baton.toml");
    let group = |name: &str, address: u8| {
        format!("\n[[group]]\nname = \"{name}\"\nvip = [{{ address = \"192.0.2.{address}/24\" }}]\n")
    };
    let text = example(dir.path()) + &group("net", 97) + &group("db", 98);
    let config = |text: &str| check(&file, text, None).unwrap().config;
    let plain = config(&text);
    let json = serde_json::to_string(&plain.shared).unwrap();
    assert!(!json.contains("constraints") && !json.contains("capacity"), "{json}");
    let with = |lines: &str| config(&(text.clone() + &group("app", 99) + lines));
    let bound = with("after = [\"net\", \"db\"]\nneeds = { cpu = 0.5, memory = \"1GiB\" }\n");
    assert_ne!(bound.digest, with("").digest);
    let other = with("needs = { memory = \"1024MiB\", cpu = 0.500 }\nafter = [\"db\", \"net\"]\n");
    assert_eq!(bound.digest, other.digest, "the order in the file does not count");
    let constraints = &bound.shared.groups[&baton_types::ids::GroupId::new("app")].constraints;
    assert_eq!((constraints.needs.cpu, constraints.needs.memory), (500, 1 << 30));
    let node = "interfaces = [\"eth0\"]\n";
    let capacity = "capacity = { cpu = 2, memory = \"4GiB\", cpu_overcommit = 1.5, memory_overcommit = 2 }\n";
    let roomy = config(&text.replacen(node, &format!("{node}{capacity}"), 1));
    assert_ne!(roomy.digest, plain.digest);
    let room = roomy.me().unwrap().capacity.unwrap().allocatable();
    assert_eq!((room.cpu, room.memory), (Some(3_000), Some(8 << 30)));
}

#[test]
fn syntax_error_does_not_hide_other_errors() {
    let text = EXAMPLE.replace("port = 7420", "port = = 7420").replace("stickiness = 100", "stickyness = 100");
    let found = diagnostics(&text);
    let line = 1 + EXAMPLE.lines().position(|line| line == "port = 7420").unwrap();
    assert!(found.iter().any(|m| m.starts_with(&format!("{line}: invalid TOML"))), "{found:#?}");
    assert!(found.iter().any(|m| m.contains("`stickyness` in [[group]] (did you mean \"stickiness\"?)")), "{found:#?}");
}

#[test]
fn all_errors_are_reported_in_file_order() {
    let text = EXAMPLE
        .replace("port = 7420", "profile = \"quik\"")
        .replace("role = \"arbiter\"", "role = \"arbitre\"")
        .replace("192.0.2.10/24", "10.0.0.1/24")
        .replace("lb1 = 100", "lbl = 100");
    let found = diagnostics(&text);
    let expected = [
        "unknown profile \"quik\" (did you mean \"quick\"?)",
        "unknown role \"arbitre\" (did you mean \"arbiter\"?)",
        "unknown node \"lbl\" (did you mean \"lb1\"?)",
        "VIP 10.0.0.1 is already used by the backplane of \"lb1\"",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.ends_with(expected), "{found}");
    }
}

#[test]
fn link_local_vip_may_be_on_several_interfaces() {
    let vip = |device: &str| format!("[[group.vip]]\naddress = \"fe80::1/64\"\ndevice = \"{device}\"\n\n");
    let with = |devices: [&str; 2]| {
        let text = EXAMPLE.replace("interfaces = [\"eth0\"]", "interfaces = [\"eth0\", \"eth1\"]");
        let text = text.replace("interfaces = [\"ens3\"]", "interfaces = [\"eth0\", \"eth1\"]");
        // With several interfaces, every VIP needs a `device`.
        let text: String =
            text.lines().filter(|line| !line.starts_with("device")).map(|line| format!("{line}\n")).collect();
        let text = text.replace("address = ", "device = \"eth0\"\naddress = ");
        diagnostics(&text.replacen("[[group.vip]]", &format!("{}{}[[group.vip]]", vip(devices[0]), vip(devices[1])), 1))
    };
    assert_eq!(with(["eth0", "eth1"]), Vec::<String>::new());
    let twice = with(["eth1", "eth1"]);
    assert!(
        matches!(&twice[..], [only] if only.ends_with("fe80::1 is assigned to the same interface twice")),
        "{twice:?}"
    );
}

#[test]
fn thousands_of_wrong_names_are_refused_quickly() {
    let group = |n: usize, more: &str| {
        format!("[[group]]\nname = \"g{n}\"\n{more}[[group.vip]]\naddress = \"10.9.{}.{}/32\"\n", n / 250, n % 250 + 1)
    };
    let unknown: Vec<String> = (0..16).map(|n| format!("\"nobody-of-this-name-{n}\"")).collect();
    let after: String = (0..250).map(|n| group(n, &format!("after = [{}]\n", unknown.join(", ")))).collect();
    let many: String = (0..4_000).map(|n| group(n, "after = [\"nobody\"]\n")).collect();
    let resource = |n: usize| {
        format!("[[group.resource]]\nname = \"r{n}\"\nkind = \"check\"\nping = \"10.0.0.9\"\nrequires = [\"x{n}\"]\n")
    };
    let resources = format!("[[group]]\nname = \"g\"\n{}", (0..4_000).map(resource).collect::<String>());
    for text in [after, many, resources] {
        let begin = std::time::Instant::now();
        assert!(!diagnostics(&text).is_empty());
        // Comparing each name with all the others would take minutes.
        assert!(begin.elapsed() < std::time::Duration::from_secs(20), "{:?}", begin.elapsed());
    }
}

proptest::proptest! {
    #[test]
    fn no_text_makes_the_reader_panic(cut in 0..EXAMPLE.len(), at in 0..EXAMPLE.len(), junk in "[\\[\\]{}=\"'#,.\\\\a-z0-9 \\n\u{e9}]{0,12}") {
        let mut text: String = EXAMPLE.chars().take(cut.max(1)).collect();
        let at = (0..=at.min(text.len())).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
        text.insert_str(at, &junk);
        if let Err(e) = check(Path::new("/nonexistent/x.toml"), &text, None) {
            proptest::prop_assert!(!e.render(false).is_empty());
        }
    }
}

#[test]
fn the_key_that_differs_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let text = example(dir.path());
    let of = |text: &str| sections(&check(&dir.path().join("x.toml"), text, Some("lb1")).unwrap().config.shared);
    let mine = of(&text);
    assert_eq!(differences(&mine, &of(&format!("# a comment\n{text}"))), [""; 0]);
    let group = |line: &str| text.replacen("[[group]]\n", &format!("[[group]]\n{line}\n"), 1);
    assert_eq!(differences(&mine, &of(&group("drain_timeout = \"7s\""))), ["group web: drain_timeout"]);
    assert_eq!(differences(&mine, &of(&group("reset_connections = false"))), ["group web: reset_connections"]);
    assert!(differences(&mine, &of(&group("reset_connections = true"))).is_empty());
    let port = text.replacen("port = 7420", "port = 7421", 1);
    assert_eq!(differences(&of(&port), &mine), ["port"]);
    let more = format!("{text}\n[[group]]\nname = \"db\"\nvip = [{{ address = \"192.0.2.99/24\" }}]\n");
    assert_eq!(differences(&mine, &of(&more)), ["group db"]);
}

#[test]
fn parsers_take_any_input() {
    baton_parsers::replay();
}

#[test]
fn alert_needs_one_receiver_and_known_types() {
    let with =
        |alert: &str| diagnostics(&EXAMPLE.replacen("[[voter]]", &format!("[[this.alert]]\n{alert}\n[[voter]]"), 1));
    assert_eq!(
        with("url = \"http://am:9093/api/v2/alerts\"\non = [\"outage\", \"flapping\"]\npause = \"5m\""),
        [""; 0]
    );
    assert_eq!(with("command = [\"/usr/local/sbin/page\"]"), [""; 0]);
    for (alert, words) in [
        ("min_interval = \"5m\"", "has no receiver"),
        ("url = \"http://am\"\ncommand = [\"/bin/x\"]", "more than one of"),
        ("url = \"ftp://am\"", "invalid HTTP URL"),
        ("url = \"am:9093\"", "invalid HTTP URL"),
        ("url = \"http://am\"\non = [\"failovers\"]", "unknown alert type \"failovers\" (did you mean \"failover\"?)"),
    ] {
        let found = with(alert);
        assert!(found.len() == 1 && found[0].contains(words), "{alert}: {found:?}");
    }
}

#[test]
fn quoted_lines_show_no_secrets() {
    for url in [
        "https://user:S3cret@am/",
        "https://hooks.example.com/services/S3cret",
        "http://am?key=S3cret",
        "https://user:S3cret word@am/",
        "https://user:S3cret/x@am/",
        "https:/hooks.example.com/S3cret",
    ] {
        let text = EXAMPLE.replacen("[[voter]]", &format!("[[this.alert]]\nurl = \"{url}\"\ntypo = 1\n[[voter]]"), 1);
        let report = check(Path::new("x.toml"), &text, None).unwrap_err().render(false);
        assert!(
            report.contains("typo = 1") && report.contains("url = \"http") && !report.contains("S3cret"),
            "{report}"
        );
    }
}

#[test]
fn a_bare_check_interval_is_taken_for_seconds() {
    let check_section = "[[group.track]]\nname = \"t\"\nping = \"192.0.2.1\"\nweight = 200\ninterval = 2\n";
    let help = |text: &str| format!("{:#}", check(Path::new("x.toml"), text, None).unwrap_err());
    assert!(help(&format!("{EXAMPLE}{check_section}")).contains("`interval = \"2s\"`"));
    assert!(help("[cluster]\ninterval = 2\n").contains("`interval = \"2ms\"`"));
}

#[test]
fn an_accepted_risk_is_no_warning_and_a_fault_cannot_be_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let load = |code: &str| {
        let text = example(dir.path()).replace("\n[cluster]", &format!("\n[cluster]\naccepted_risks = [\"{code}\"]"));
        check(&dir.path().join("x.toml"), &text.replace("\n[this]", "\n[this]\nunenforced_lease = true"), None)
    };
    assert!(load("single_link").unwrap().warnings.is_some());
    assert!(load("lease_not_enforced").unwrap().warnings.is_none());
    assert!(format!("{:#}", load("no_quorum").err().unwrap()).contains("not a risk that can be accepted"));
}
