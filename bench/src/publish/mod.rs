//! `all`: runs the published benchmarks, and writes their results into the manual and the README.

mod environment;
mod figure;
mod markdown;
mod readme;
mod results;
mod runner;
mod sections;
mod tables;
#[cfg(test)]
mod tests;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;

use self::{
    results::Results,
    runner::Runner,
    sections::{SECTIONS, Section},
};

const PAGE: &str = "docs/benchmarks.md";
const README: &str = "README.md";
const RAW_DIR: &str = "target/bench";
/// The name of the markers around the hardware and the versions.
const ENVIRONMENT: &str = "environment";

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
    /// Keep the results of the commands that have already succeeded with the same software.
    #[arg(long)]
    resume: bool,
    /// Number of slow benchmarks that run at the same time.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
}

/// Measures and publishes the sections, and fails at the end if any has failed.
pub fn run(arguments: &Arguments) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("cannot find the repository")?;
    let is_whole_page = arguments.only.is_empty();
    let is_selected = |section: &&Section| is_whole_page || arguments.only.iter().any(|name| name == section.name);
    let sections: Vec<&Section> = SECTIONS.iter().filter(is_selected).collect();
    if !arguments.render {
        measure(root, &sections, arguments)?;
    }
    if is_whole_page {
        let environment = load(root, &SECTIONS[0])?.environment;
        rewrite(&root.join(PAGE), ENVIRONMENT, |_| environment)?;
    }
    let mut failed = Vec::new();
    for section in sections {
        if let Err(error) = load(root, section).and_then(|results| publish(root, section, &results)) {
            eprintln!("section {}: {error:#}", section.name);
            failed.push(section.name);
        }
    }
    ensure!(failed.is_empty(), "some sections failed ({}); find the cause, then use `--resume`", failed.join(", "));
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

/// Runs the commands of the sections, and saves their results.
fn measure(root: &Path, sections: &[&Section], options: &Arguments) -> Result<()> {
    // Otherwise every run would fail, and replace the published results.
    ensure!(rustix::process::geteuid().is_root(), "the benchmarks require root");
    fs::create_dir_all(root.join(RAW_DIR))?;
    let runner = Runner::new(root, options.resume)?;
    let concurrent = runner.run_concurrently(sections, options.jobs)?;
    for section in sections {
        let mut results = Results { environment: runner.environment.clone(), runs: Vec::new() };
        for arguments in section.exclusive {
            results.runs.push(runner.run(section, arguments)?);
        }
        for arguments in section.concurrent {
            results.runs.extend(concurrent.iter().find(|run| run.arguments == *arguments).cloned());
        }
        fs::write(raw_file(root, section, "json"), serde_json::to_vec_pretty(&results)?)?;
    }
    Ok(())
}

/// Writes the results even if they are incomplete, and then returns an error if they are.
fn publish(root: &Path, section: &Section, results: &Results) -> Result<()> {
    let page = fs::read_to_string(root.join(PAGE))?;
    let page_environment = page[markdown::locate(&page, ENVIRONMENT)?].trim();
    rewrite(&root.join(PAGE), section.name, |_| section.render(results, page_environment))?;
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
