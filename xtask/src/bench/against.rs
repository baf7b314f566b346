//! Compares two versions of the agent. Their runs alternate, so that the load on the machine
//! affects both equally.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{run::release_dir, versions};

/// The results of one run, keyed by their labels.
type Measurements = BTreeMap<String, f64>;

/// The binaries of a comparison.
pub struct Binaries {
    /// The agent of the earlier revision.
    pub earlier: PathBuf,
    /// The agent of the working tree.
    pub current: PathBuf,
    /// The benchmark.
    pub bench: PathBuf,
}

/// Builds the agent of a revision and compares it with the current one.
pub fn run(revision: &str, rounds: u32, arguments: &[String]) -> Result<()> {
    let earlier = versions::build_optimized(revision)?;
    let dir = release_dir();
    let binaries = Binaries { earlier, current: dir.join("baton"), bench: dir.join("baton-bench") };
    run_alternating(&binaries, revision, rounds, arguments)
}

/// Runs the benchmark with both agents in each round, and prints the ratios.
fn run_alternating(binaries: &Binaries, revision: &str, rounds: u32, arguments: &[String]) -> Result<()> {
    let mut results: Vec<[Measurements; 2]> = Vec::new();
    for round in 1..=rounds {
        // The agent that runs first also alternates.
        let run_once = |agent: &Path, name: &str| {
            eprintln!("round {round} of {rounds}: {name}");
            measure(&binaries.bench, agent, arguments)
        };
        let pair = if round % 2 == 1 {
            let before = run_once(&binaries.earlier, revision)?;
            [before, run_once(&binaries.current, "current")?]
        } else {
            let after = run_once(&binaries.current, "current")?;
            [run_once(&binaries.earlier, revision)?, after]
        };
        results.push(pair);
    }
    print!("{}", table(revision, &results));
    Ok(())
}

/// Runs the benchmark once with an agent.
fn measure(bench: &Path, agent: &Path, arguments: &[String]) -> Result<Measurements> {
    let mut command = Command::new(bench);
    command.env("BATON_BIN", agent).args(arguments).arg("--json").stderr(Stdio::inherit());
    let output = command.output().context("cannot run the benchmark")?;
    ensure!(output.status.success(), "the benchmark failed ({})", output.status);
    let value = serde_json::from_slice(&output.stdout).context("the benchmark printed no JSON")?;
    let mut measurements = Measurements::new();
    flatten("", &value, &mut measurements);
    Ok(measurements)
}

/// Collects all numbers in a JSON value, each labeled with its keys and the strings of its
/// enclosing objects.
fn flatten(path: &str, value: &Value, into: &mut Measurements) {
    match value {
        Value::Number(number) => {
            into.extend(number.as_f64().map(|number| (path.to_owned(), number)));
        }
        Value::Array(values) => values.iter().for_each(|value| flatten(path, value, into)),
        Value::Object(fields) => {
            // A row is identified by its string fields and its number of VIPs.
            let names = fields.iter().filter_map(|(key, value)| match value {
                Value::String(text) => Some(text.clone()),
                Value::Number(number) if key == "vips" => Some(format!("{number} VIPs")),
                _ => None,
            });
            let path = names.fold(path.to_owned(), |path, name| format!("{path} {name}").trim().to_owned());
            for (key, value) in fields.iter().filter(|(key, value)| !value.is_string() && is_measured(key)) {
                flatten(format!("{path} {key}").trim(), value, into);
            }
        }
        Value::String(_) | Value::Null | Value::Bool(_) => {}
    }
}

/// Returns whether a key holds a measurement, as opposed to a setting or a second count of the same
/// trials.
fn is_measured(key: &str) -> bool {
    !["vips", "trials"].contains(&key) && !key.starts_with("calm") && !key.starts_with("target")
}

/// Formats the median of each agent, and the median, minimum and maximum of the per-round ratios.
fn table(revision: &str, results: &[[Measurements; 2]]) -> String {
    let mut text = format!("{revision:>12}  {:>12}  ratio (min to max)\n", "current");
    let names = results.iter().flat_map(|[before, _]| before.keys());
    let names: std::collections::BTreeSet<&String> = names.collect();
    for name in names {
        let pairs: Vec<(f64, f64)> =
            results.iter().filter_map(|[before, after]| Some((*before.get(name)?, *after.get(name)?))).collect();
        let ratios: Vec<f64> = pairs.iter().filter(|(before, _)| *before > 0.0).map(|(b, a)| a / b).collect();
        let (Some(before), Some(after)) =
            (median(pairs.iter().map(|pair| pair.0)), median(pairs.iter().map(|pair| pair.1)))
        else {
            continue;
        };
        let ratio = median(ratios.iter().copied()).map_or_else(String::new, |middle| {
            let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
            let largest = ratios.iter().copied().fold(0.0, f64::max);
            format!("{middle:5.2} ({least:.2} to {largest:.2})")
        });
        text.push_str(&format!("{before:12.3}  {after:12.3}  {ratio:24}  {name}\n"));
    }
    text
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_keyed_by_their_labels_and_compared_per_round() {
        let measurements = |ms: f64| {
            let text = format!(r#"{{"profile":"quick","rows":[{{"fault":"move","vips":1,"ms":{{"median":{ms}}}}}]}}"#);
            let mut measurements = Measurements::new();
            flatten("", &serde_json::from_str(&text).expect("JSON"), &mut measurements);
            measurements
        };
        let rounds =
            [(2.0, 1.0), (4.0, 4.0), (2.0, 3.0)].map(|(before, after)| [measurements(before), measurements(after)]);
        let output = table("abc", &rounds);
        assert!(output.contains("2.000         3.000   1.00 (0.50 to 1.50)"), "{output}");
        assert!(output.contains("quick rows move 1 VIPs ms median"), "{output}");
    }
}
