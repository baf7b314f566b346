//! `baton timeline`: draws a failover as an SVG image.

use std::{
    fs,
    io::{self, Write as _},
    path::PathBuf,
};

use super::{
    client::Client,
    events,
    exit::{CliError, Exit},
};
use baton_api::timeline_svg;
use baton_telemetry::{event::Event, record::FailoverRecord};

/// Arguments of `baton timeline`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Output of `baton events --json` from each member [default: collect from the running members]
    files: Vec<PathBuf>,
    /// Draw this group's latest failover [default: the latest of any group]
    #[arg(long)]
    group: Option<String>,
    /// Draw the failover that began this epoch (8 for web@8)
    #[arg(long, requires = "group")]
    epoch: Option<u64>,
    /// Write the image to this file instead of standard output
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Use only the events that this member recorded
    #[arg(long, conflicts_with = "files")]
    local: bool,
}

/// Selects the failover and writes its timeline as SVG.
pub(super) fn run(args: &Args, client: impl FnOnce() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    let records = if args.files.is_empty() { fetch_records(client()?, args.local)? } else { read(&args.files)? };
    let wanted = |record: &&FailoverRecord| {
        let of_group = args.group.as_ref().is_none_or(|group| record.group.as_ref() == Some(group));
        record.group.is_some() && of_group && args.epoch.is_none_or(|epoch| record.epoch == epoch)
    };
    // Within a group, epochs give the order even if the members' clocks differ.
    let order = |record: &&FailoverRecord| match (&args.group, args.epoch) {
        (_, Some(_)) => (0, record.to.is_some()),
        (Some(_), None) => (record.epoch, record.to.is_none()),
        (None, None) => (record.wall_ns, false),
    };
    let Some(newest) = records.iter().filter(wanted).max_by_key(order) else {
        return Err(CliError::Usage("no matching failover is recorded; see `baton events --failovers`".to_owned()));
    };
    let same = |record: &&FailoverRecord| record.id() == newest.id();
    let mut found: Vec<&FailoverRecord> = records.iter().filter(same).collect();
    // The new owner's record comes first, because it has the most phases.
    found.sort_by_key(|record| (Some(&record.recorded_by) != record.to.as_ref(), record.recorded_by.clone()));
    found.dedup_by(|a, b| a.recorded_by == b.recorded_by);
    let svg = timeline_svg::svg(&found);
    match &args.output {
        Some(file) => fs::write(file, svg).map_err(|error| file_error(file, &error))?,
        None => io::stdout().lock().write_all(svg.as_bytes())?,
    }
    Ok(Exit::Success)
}

fn fetch_records(mut client: Client, local: bool) -> Result<Vec<FailoverRecord>, CliError> {
    Ok(events::collect(&mut client, local)?.iter().filter_map(Event::failover).cloned().collect())
}

fn read(files: &[PathBuf]) -> Result<Vec<FailoverRecord>, CliError> {
    let mut records = Vec::new();
    for file in files {
        let text = fs::read_to_string(file).map_err(|error| file_error(file, &error))?;
        // Skip other events, and lines that were truncated by a crash.
        let found = text.lines().filter_map(|line| serde_json::from_str::<FailoverRecord>(line).ok());
        let before = records.len();
        records.extend(found);
        if records.len() == before {
            let file = file.display();
            return Err(CliError::Usage(format!(
                "{file} contains no failover; expected the output of `baton events --json`"
            )));
        }
    }
    Ok(records)
}

fn file_error(file: &std::path::Path, error: &io::Error) -> CliError {
    CliError::Usage(format!("{}: {error}", file.display()))
}
