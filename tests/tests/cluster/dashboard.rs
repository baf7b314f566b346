//! Runs every query of the shipped Grafana dashboard against a Prometheus that scrapes a real
//! agent.

use std::{fs, process::Command};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{lock::Exclusive, process::Proc, scene::Scene, topology::Spec, wait};
use serde_json::Value;

use super::{MILLISECOND, TIMEOUT, default_agents};

const DASHBOARD: &str = include_str!("../../../config/grafana.json");
const RULES: &str = include_str!("../../../config/alerts.yml");
const SCRAPE: &str = "global: { scrape_interval: 1s, evaluation_interval: 1s }
rule_files: [alerts.yml]
scrape_configs: [{ job_name: baton, static_configs: [{ targets: ['127.0.0.1:9420'] }] }]
";
/// Values for Grafana's variables. The placeholder for missing data is removed, because it would
/// satisfy the test.
const VARIABLES: [(&str, &str); 6] = [
    ("$__rate_interval", "10s"),
    ("$__range", "1m"),
    ("$cluster_label", ".*"),
    ("=\"$cluster\"", "=~\".+\""),
    ("$cluster", ".+"),
    (" or on () vector(-1)", ""),
];

fn queries() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let panels = dashboard["panels"].as_array().context("the dashboard has no panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let filled = |query: &str| VARIABLES.iter().fold(query.to_owned(), |text, (name, value)| text.replace(name, value));
    Ok(targets.filter_map(|target| target["expr"].as_str()).map(filled).collect())
}

#[test]
fn prometheus_answers_each_query_of_the_dashboard() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene =
        Scene::builder(Spec::standard("dashboard"))?.probe_every(5 * MILLISECOND).start(Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (lab, ns) = (&scene.lab, &scene.lab.nodes[owner].ns);
    let (file, data) = (lab.dir().path().join("prometheus.yml"), lab.dir().path().join("prometheus"));
    fs::write(&file, SCRAPE)?;
    fs::write(file.with_file_name("alerts.yml"), RULES)?;
    let mut command = Command::new("prometheus");
    command.arg("--config.file").arg(file).arg("--storage.tsdb.path").arg(data);
    let server = Proc::spawn(lab.dir(), ns, "prometheus", {
        command.arg("--web.listen-address=127.0.0.1:9090");
        command
    })?;
    let queries = queries()?;
    ensure!(queries.len() > 10, "{queries:?}");
    for query in queries {
        // No alert fires here, so the alert query only has to be valid.
        let may_be_empty = query.contains("ALERTS");
        let mut last_output = String::new();
        let answered = wait::until(TIMEOUT, "a response", || {
            let output = ns.command("promtool").args(["query", "instant", "http://127.0.0.1:9090", &query]).output()?;
            last_output =
                format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            Ok(output.status.success() && (may_be_empty || !output.stdout.trim_ascii().is_empty()))
        });
        answered.with_context(|| format!("{query}\n{last_output}\n{}", server.output()))?;
    }
    Ok(())
}
