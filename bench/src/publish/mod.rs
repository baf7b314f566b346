//! `all`: runs the published benchmarks, and writes their results into the manual and the README.

mod environment;
mod markdown;
mod readme;
mod results;
mod sections;
mod tables;
#[cfg(test)]
mod tests;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use baton_lab::baton::Baton;
use clap::builder::PossibleValuesParser;

use self::{
    results::{Results, Run},
    sections::{SECTIONS, Section},
};

const PAGE: &str = "docs/benchmarks.md";
const README: &str = "README.md";
const RAW_DIR: &str = "target/bench";

/// Options of `all`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Sections to rewrite (default: all).
    #[arg(long, value_delimiter = ',', value_name = "SECTION")]
    #[arg(value_parser = PossibleValuesParser::new(SECTIONS.map(|section| section.name)))]
    only: Vec<String>,
    /// Use the saved results in target/bench instead of measuring.
    #[arg(long)]
    render: bool,
}

/// Publishes each section as soon as it is measured, and fails at the end if any has failed.
pub fn run(arguments: &Arguments) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("cannot find the repository")?;
    // A later call would return an invalid path if a build has replaced the file.
    let bench = env::current_exe()?;
    let mut failed = Vec::new();
    for section in &SECTIONS {
        if !arguments.only.is_empty() && !arguments.only.iter().any(|name| name == section.name) {
            continue;
        }
        let began = Instant::now();
        let results = if arguments.render { load(root, section) } else { measure(root, &bench, section) };
        match results.and_then(|results| publish(root, section, &results)) {
            Ok(()) => eprintln!("section {}: written after {} s", section.name, began.elapsed().as_secs()),
            Err(error) => {
                eprintln!("section {}: {error:#}", section.name);
                failed.push(section.name);
            }
        }
    }
    ensure!(failed.is_empty(), "some sections failed; repeat them with `--only {}`", failed.join(","));
    Ok(())
}

fn raw_file(root: &Path, section: &Section, extension: &str) -> PathBuf {
    root.join(RAW_DIR).join(section.name).with_extension(extension)
}

fn load(root: &Path, section: &Section) -> Result<Results> {
    let file = raw_file(root, section, "json");
    let text = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("cannot parse {}", file.display()))
}

/// Runs each command in a separate process, so that neither a panic nor a change of the process's
/// scheduling affects the next one. Saves the results.
fn measure(root: &Path, bench: &Path, section: &Section) -> Result<Results> {
    // Otherwise every run would fail, and replace the published results.
    ensure!(rustix::process::geteuid().is_root(), "the benchmarks require root");
    fs::create_dir_all(root.join(RAW_DIR))?;
    let agent = Baton::binary()?.canonicalize()?;
    let mut results = Results { environment: environment::describe(&agent, section.packages)?, runs: Vec::new() };
    for &arguments in section.commands {
        eprintln!("section {}: running `{arguments}`", section.name);
        let mut command = Command::new(bench);
        command.args(arguments.split_whitespace()).arg("--json").env("BATON_BIN", &agent);
        if section.plot.is_some() {
            command.arg("--plot").arg(raw_file(root, section, "svg"));
        }
        let process = command.stderr(Stdio::inherit()).output().context("cannot run the benchmark")?;
        // A run that fails may still have results, such as the number of lost writes.
        let output = serde_json::from_slice(&process.stdout);
        let has_succeeded = process.status.success() && output.is_ok();
        results.runs.push(Run { arguments: arguments.to_owned(), has_succeeded, output: output.unwrap_or_default() });
    }
    fs::write(raw_file(root, section, "json"), serde_json::to_vec_pretty(&results)?)?;
    Ok(results)
}

/// Writes the results even if they are incomplete, and then returns an error if they are.
fn publish(root: &Path, section: &Section, results: &Results) -> Result<()> {
    rewrite(&root.join(PAGE), section.name, |_| section.render(results))?;
    rewrite(&root.join(README), "results", |old| readme::render(old, section.name, results))?;
    ensure!(results.is_complete(), "a command or a trial failed, and {PAGE} shows which");
    if let Some(plot) = section.plot {
        fs::copy(raw_file(root, section, "svg"), root.join(plot)).context("cannot copy the plot")?;
    }
    Ok(())
}

fn rewrite(file: &Path, name: &str, render: impl FnOnce(&str) -> String) -> Result<()> {
    let context = || format!("cannot update {}", file.display());
    let page = fs::read_to_string(file).with_context(context)?;
    fs::write(file, markdown::replace(&page, name, render).with_context(context)?).with_context(context)
}
