//! Evaluates the shipped Prometheus rules and Grafana dashboard with `promtool test rules`.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};

const RULES: &str = include_str!("../../config/alerts.yml");
const RULE_TESTS: &str = include_str!("../../tests/fixtures/prometheus/rules.yml");
const DASHBOARD: &str = include_str!("../../config/grafana.json");
const RUNBOOK: &str = include_str!("../../docs/troubleshooting/alerts.md");
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn promtool_test(file: &Path) {
    let output = Command::new("promtool").args(["test", "rules"]).arg(file).output();
    let output = output.expect("promtool is part of Debian's prometheus package");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
}

// Support: services, real: Prometheus
// Tested: The shipped rules, with `promtool`.
#[test]
fn the_rules_pass_their_unit_tests() {
    promtool_test(&Path::new(ROOT).join("tests/fixtures/prometheus/rules.yml"));
}

#[test]
fn every_alert_has_a_unit_test_and_links_to_its_own_section() {
    let alerts: Vec<_> = RULES.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n')).collect();
    assert!(alerts.len() >= 20, "{alerts:?}");
    for (name, rule) in &alerts {
        let link = format!("runbook_url: docs/troubleshooting/alerts.md#{}\n", name.to_lowercase());
        for annotation in ["summary: ", "description: ", &link] {
            assert!(rule.contains(annotation), "{name} is missing {annotation}");
        }
        assert!(RUNBOOK.contains(&format!("\n## {name}\n")), "the troubleshooting page has no section for {name}");
        assert!(RULE_TESTS.contains(&format!("alertname=\"{name}\"")), "no unit test makes {name} fire");
    }
    assert_eq!(RUNBOOK.matches("\n## Baton").count(), alerts.len(), "a section describes an unknown alert");
}

/// Two clusters with a group `web`. `good` stays healthy. `bad` stops serving at 2 minutes and goes
/// down at 4.
fn two_clusters() -> Vec<Value> {
    let (healthy, until_down) = ("1x6", "1x3 stale");
    let mut series = Vec::new();
    for (cluster, up, present, serving) in
        [("good", healthy, healthy, healthy), ("bad", "1x3 0x2", until_down, "1 1 0 0 stale")]
    {
        for (metric, labels, values) in [
            ("up", String::new(), up),
            ("baton_build_info", format!("cluster=\"{cluster}\""), present),
            ("baton_quorum", String::new(), present),
            ("baton_group_serving", "group=\"web\"".to_owned(), serving),
        ] {
            let name = format!("{metric}{{job=\"baton\", instance=\"{cluster}1\", {labels}}}");
            series.push(json!({"series": name, "values": values}));
        }
    }
    series
}

#[test]
fn the_dashboard_is_red_in_an_outage_and_green_for_a_healthy_cluster() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    assert_eq!(panels[0]["title"], "Health");
    let mut checks = Vec::new();
    for (cluster, time, color, values) in [
        ("good", "5m", "green", &[("Health", 0), ("Groups", 1), ("Members", 1), ("Quorum", 1)][..]),
        ("bad", "3m", "red", &[("Health", 2), ("Groups", 0)]),
        ("bad", "5m", "red", &[("Health", 2), ("Groups", -1), ("Members", 0), ("Quorum", -1), ("Raft leader", -1)]),
        ("unknown", "5m", "red", &[("Health", -1), ("Groups", -1), ("Members", -1), ("Quorum", -1)]),
    ] {
        for (title, value) in values {
            let panel = panels.iter().find(|panel| panel["title"] == *title).unwrap();
            let mapping = &panel["fieldConfig"]["defaults"]["mappings"][0]["options"][value.to_string()];
            assert_eq!(mapping["color"], color, "{title} shows {value}");
            let query = panel["targets"][0]["expr"].as_str().unwrap();
            let query = query.replace("$cluster_label", ".*").replace("$cluster", cluster);
            let samples = json!([{"labels": "{}", "value": value}]);
            checks.push(json!({"expr": format!("sum({query})"), "eval_time": time, "exp_samples": samples}));
        }
    }
    let test = json!({"interval": "1m", "input_series": two_clusters(), "promql_expr_test": checks});
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("dashboard.yml");
    fs::write(&file, json!({"rule_files": [format!("{ROOT}/config/alerts.yml")], "tests": [test]}).to_string())
        .unwrap();
    promtool_test(&file);
}
