//! Two versions of the agent under one benchmark, in turns: what a busy or slow machine does to one it does to the other.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{run::release_folder, versions};

/// What a run measured, by the words that lead to it.
type Figures = BTreeMap<String, f64>;

/// The programs of a comparison.
pub struct Agents {
    /// The one of an earlier revision.
    pub earlier: PathBuf,
    /// That of this tree.
    pub now: PathBuf,
    /// What measures them.
    pub bench: PathBuf,
}

/// Builds the agent of a revision, runs both, and prints the ratios.
pub fn run(revision: &str, rounds: u32, arguments: &[String]) -> Result<()> {
    let earlier = versions::build_optimised(revision)?;
    let folder = release_folder();
    let agents = Agents { earlier, now: folder.join("baton"), bench: folder.join("baton-bench") };
    run_in_turns(&agents, revision, rounds, arguments)
}

/// Runs both, and prints the ratios.
fn run_in_turns(agents: &Agents, revision: &str, rounds: u32, arguments: &[String]) -> Result<()> {
    let mut found: Vec<[Figures; 2]> = Vec::new();
    for round in 1..=rounds {
        // Who goes first changes, too.
        let one = |agent: &Path, name: &str| {
            eprintln!("round {round} of {rounds}: {name}");
            measure(&agents.bench, agent, arguments)
        };
        let pair = if round % 2 == 1 {
            let before = one(&agents.earlier, revision)?;
            [before, one(&agents.now, "current")?]
        } else {
            let after = one(&agents.now, "current")?;
            [one(&agents.earlier, revision)?, after]
        };
        found.push(pair);
    }
    print!("{}", table(revision, &found));
    Ok(())
}

/// One run of the benchmark with an agent.
fn measure(bench: &Path, agent: &Path, arguments: &[String]) -> Result<Figures> {
    let mut command = Command::new(bench);
    command.env("BATON_BIN", agent).args(arguments).arg("--json").stderr(Stdio::inherit());
    let output = command.output().context("cannot run the benchmark")?;
    ensure!(output.status.success(), "the benchmark failed ({})", output.status);
    let value = serde_json::from_slice(&output.stdout).context("the benchmark printed no JSON")?;
    let mut figures = Figures::new();
    flatten("", &value, &mut figures);
    Ok(figures)
}

/// The numbers of a value, each with the words that stand beside it and above it.
fn flatten(path: &str, value: &Value, into: &mut Figures) {
    match value {
        Value::Number(number) => {
            into.extend(number.as_f64().map(|number| (path.to_owned(), number)));
        }
        Value::Array(values) => values.iter().for_each(|value| flatten(path, value, into)),
        Value::Object(fields) => {
            // What a row is about: its words, and how many addresses it has.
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

/// Whether a key has a figure that is worth a ratio: no setting of the bench, and no second count of the same trials.
fn is_measured(key: &str) -> bool {
    !["vips", "trials"].contains(&key) && !key.starts_with("calm") && !key.starts_with("target")
}

/// Medians of both, and the ratio of each round: its median, and from the least to the largest.
fn table(revision: &str, found: &[[Figures; 2]]) -> String {
    let mut text = format!("{revision:>12}  {:>12}  ratio (min to max)\n", "current");
    let names = found.iter().flat_map(|[before, _]| before.keys());
    let names: std::collections::BTreeSet<&String> = names.collect();
    for name in names {
        let pairs: Vec<(f64, f64)> =
            found.iter().filter_map(|[before, after]| Some((*before.get(name)?, *after.get(name)?))).collect();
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
    fn rows_are_told_apart_by_their_words_and_compared_round_by_round() {
        let figures = |ms: f64| {
            let text = format!(r#"{{"profile":"quick","rows":[{{"fault":"move","vips":1,"ms":{{"median":{ms}}}}}]}}"#);
            let mut figures = Figures::new();
            flatten("", &serde_json::from_str(&text).expect("JSON"), &mut figures);
            figures
        };
        let rounds = [(2.0, 1.0), (4.0, 4.0), (2.0, 3.0)].map(|(before, after)| [figures(before), figures(after)]);
        let told = table("abc", &rounds);
        assert!(told.contains("2.000         3.000   1.00 (0.50 to 1.50)"), "{told}");
        assert!(told.contains("quick rows move 1 VIPs ms median"), "{told}");
    }
}
