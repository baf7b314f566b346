//! `baton timeline`: a change of owner as a picture for a report.

use std::{
    fs,
    io::{self, Write as _},
    path::PathBuf,
};

use super::{
    client::{Client, ClientError},
    exit::{Exit, Failure},
};
use baton_api::{
    protocol::{Request, Response},
    timeline_svg,
};
use baton_telemetry::{event::Event, record::Record};

/// Arguments of `baton timeline`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// What `baton events --json` printed on each machine; without files what this machine's agent recorded
    files: Vec<PathBuf>,
    /// The newest one of this group, instead of the newest of all
    #[arg(long)]
    group: Option<String>,
    /// The one that began this epoch of the group
    #[arg(long, requires = "group")]
    epoch: Option<u64>,
    /// Where to write the picture, instead of standard output
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Writes the picture as SVG.
pub(super) fn run(args: &Args, client: impl FnOnce() -> Result<Client, Failure>) -> Result<Exit, Failure> {
    let records = if args.files.is_empty() { recorded(client()?)? } else { read(&args.files)? };
    let wanted = |record: &&Record| {
        let of_group = args.group.as_ref().is_none_or(|group| record.group.as_ref() == Some(group));
        record.group.is_some() && of_group && args.epoch.is_none_or(|epoch| record.epoch == epoch)
    };
    let Some(newest) = records.iter().filter(wanted).max_by_key(|record| record.wall_ns) else {
        return Err(Failure::Wrong(
            "no such change of owner is recorded there: see `baton events --failovers`".to_owned(),
        ));
    };
    // A group's epoch names one entry of the log.
    let same = |record: &&Record| record.group == newest.group && record.epoch == newest.epoch;
    let mut found: Vec<&Record> = records.iter().filter(same).collect();
    // Who took over has the most to tell.
    found.sort_by_key(|record| (Some(&record.recorded_by) != record.to.as_ref(), record.recorded_by.clone()));
    found.dedup_by(|a, b| a.recorded_by == b.recorded_by);
    let picture = timeline_svg::svg(&found);
    match &args.output {
        Some(file) => fs::write(file, picture).map_err(|error| unusable(file, &error))?,
        None => io::stdout().lock().write_all(picture.as_bytes())?,
    }
    Ok(Exit::Done)
}

fn recorded(mut client: Client) -> Result<Vec<Record>, Failure> {
    client.ask(&Request::Events { follow: false, since: 0 })?;
    let mut records = Vec::new();
    loop {
        match client.hear()? {
            Response::Event { event: Event::Failover(record) } => records.push(record),
            Response::Event { .. } | Response::Skipped { .. } => {}
            Response::End {} => return Ok(records),
            _ => return Err(ClientError::Unexpected.into()),
        }
    }
}

fn read(files: &[PathBuf]) -> Result<Vec<Record>, Failure> {
    let mut records = Vec::new();
    for file in files {
        let text = fs::read_to_string(file).map_err(|error| unusable(file, &error))?;
        // Other events stand among them, and a line that a crash cut short.
        let found = text.lines().filter_map(|line| serde_json::from_str::<Record>(line).ok());
        let before = records.len();
        records.extend(found);
        if records.len() == before {
            let file = file.display();
            return Err(Failure::Wrong(format!(
                "{file} has no change of owner: give what `baton events --json` printed"
            )));
        }
    }
    Ok(records)
}

fn unusable(file: &std::path::Path, error: &io::Error) -> Failure {
    Failure::Wrong(format!("{}: {error}", file.display()))
}
