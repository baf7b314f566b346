//! Checks that the shipped alerts, dashboard, packages and reference pages match the code.

use std::{collections::BTreeSet, fs, path::Path, process::Command, time::Duration};

use baton_telemetry::{
    histogram::Log2Histogram,
    history::Stats,
    metrics::{
        ConnectionMetrics, Format, GroupConnections, GroupMetrics, LeaseMetrics, LinkMetrics, MetricsSnapshot,
        PeerMetrics, ResetTotals, render,
    },
    notice::NoticeKind,
    record::PhaseName,
    run::{GroupRun, ResourceState, RunState},
};

fn shipped(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../config").join(name)).unwrap()
}

/// Returns the names of all metrics, as they appear in samples.
fn metric_names() -> BTreeSet<String> {
    let mut h = Log2Histogram::default();
    h.add(1_000_000);
    let run = GroupRun {
        announcement: None,
        epoch: Some(3),
        blocked: None,
        resources: vec![ResourceState {
            name: "data".into(),
            kind: "script".into(),
            reported_class: None,
            holds: None,
            state: RunState::Running,
            optional: false,
            since: 1,
            failures: 0,
            last_error: None,
        }],
    };
    let group = GroupMetrics {
        name: "web".into(),
        owner: Some("lb1".into()),
        gate_drops: vec![("ingress", 1)],
        steering: vec![("to_peer", 1)],
        draining_on: Some("lb2".into()),
        unfenced: Some("lb2".into()),
        outdated: vec!["lb2".into()],
        probe_failed: Some(true),
        unreachable: false,
        failed_checks: vec!["uplink".into()],
        run: Some(run),
        serving: true,
        ..GroupMetrics::default()
    };
    let link = LinkMetrics { rtt: h, interarrival: h, ..LinkMetrics::default() };
    let same_configuration = Some(true);
    let peer = PeerMetrics {
        name: "lb2".into(),
        same_configuration,
        last_seen_ns: Some(1),
        links: vec![link],
        ..PeerMetrics::default()
    };
    let resets = ResetTotals { last_duration: Some(Duration::from_millis(1)), ..ResetTotals::default() };
    let connections = GroupConnections { name: "web".into(), resets, ..GroupConnections::default() };
    let snapshot = MetricsSnapshot {
        connections: ConnectionMetrics { groups: vec![connections], ..ConnectionMetrics::default() },

        leader: Some("lb1".into()),
        lease: LeaseMetrics { margin_ns: Some(1), ..LeaseMetrics::default() },
        peers: vec![peer],
        groups: vec![group],
        fence_devices: vec![("ipmi-lb2".into(), true)],
        problems: [("check_failed".into(), "web".into())].into(),
        discarded: vec![("forged", 1)],
        rejected: vec![("rpc", 1)],
        ..MetricsSnapshot::default()
    };
    let mut stats = Stats { total: h, ..Stats::default() };
    stats.failovers.insert(baton_cluster::entry::Cause::Unreachable, 1);
    stats.phases.insert(PhaseName::FailureDetected, h);
    stats.notices.insert((NoticeKind::ResourceFailed, "web".into(), "data".into()), 1);
    let text = render(&snapshot, &stats, Format::Classic).unwrap();
    text.lines().filter(|l| !l.starts_with('#')).filter_map(|l| l.split(['{', ' ']).next()).map(str::to_owned).collect()
}

/// Returns the words in a text that look like Baton metric names.
fn metrics_named_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|w| w.starts_with("baton_") && *w != "baton_").map(str::to_owned).collect()
}

#[test]
fn promtool_accepts_the_alerts() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/alerts.yml");
    let out = Command::new("promtool")
        .args(["check", "rules"])
        .arg(&file)
        .output()
        .expect("promtool is part of Debian's prometheus package");
    assert!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
}

#[test]
fn alerts_dashboard_and_reference_name_only_metrics_that_exist() {
    let known = metric_names();
    assert!(known.len() > 30, "{known:?}");
    for name in ["alerts.yml", "grafana.json", "../docs/reference/metrics.md"] {
        for metric in metrics_named_in(&shipped(name)) {
            let family = ["_bucket", "_sum", "_count"].iter().any(|s| known.contains(&format!("{metric}{s}")));
            assert!(known.contains(&metric) || family, "{name} names {metric}");
        }
    }
}

#[test]
fn the_reference_describes_every_metric() {
    let reference = metrics_named_in(&shipped("../docs/reference/metrics.md"));
    for metric in metric_names() {
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|s| metric.strip_suffix(s)).unwrap_or(&metric);
        assert!(reference.contains(family), "docs/reference/metrics.md is missing {family}");
    }
}

#[test]
fn the_dashboard_is_json_with_panels() {
    let dashboard: serde_json::Value = serde_json::from_str(&shipped("grafana.json")).unwrap();
    assert!(dashboard["panels"].as_array().unwrap().len() >= 10);
}

#[test]
fn the_configuration_reference_names_every_key_of_the_example() {
    let reference =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md")).unwrap();
    for line in shipped("lb-pair.toml").lines().filter(|l| !l.starts_with('#')) {
        if let Some((key, _)) = line.split_once(" = ") {
            assert!(reference.contains(&format!("`{key}`")), "docs/reference/configuration.md is missing `{key}`");
        }
    }
}

/// Returns the repository paths of a package's files. Generated files are omitted.
fn packaged_files(metadata: &toml::Value, source: impl Fn(&toml::Value) -> Option<&str>) -> BTreeSet<String> {
    let assets = metadata["assets"].as_array().unwrap().iter().map(|asset| source(asset).unwrap());
    let kept = assets.filter(|source| !source.starts_with("target/"));
    kept.map(|source| source.trim_start_matches("../").to_owned()).collect()
}

#[test]
fn deb_and_rpm_contain_the_same_files() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest: toml::Table = fs::read_to_string(dir.join("Cargo.toml")).unwrap().parse().unwrap();
    let metadata = &manifest["package"]["metadata"];
    let deb = packaged_files(&metadata["deb"], |asset| asset[0].as_str());
    assert_eq!(deb, packaged_files(&metadata["generate-rpm"], |asset| asset["source"].as_str()));
    for file in deb.iter().filter(|file| !file.contains('*')) {
        assert!(dir.join("..").join(file).is_file(), "{file} does not exist");
    }
}

#[test]
fn package_scripts_have_valid_shell_syntax() {
    for script in ["preinst", "postinst", "prerm", "postrm"] {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/package").join(script);
        let out = Command::new("sh").arg("-n").arg(&file).output().expect("cannot run sh");
        assert!(out.status.success(), "{script}: {}", String::from_utf8_lossy(&out.stderr));
    }
}
