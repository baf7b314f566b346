//! `baton events`: what the agent saw happen: changes of owner, phase by phase, and what else befell groups and their resources.

use std::io::{self, Write as _};

use super::{
    bars,
    client::{Client, ClientError},
    exit::{Exit, Failure},
    terminal::Terminal,
};
use baton_api::protocol::{Request, Response};
use baton_telemetry::{
    event::Event,
    notice::Happened,
    record::{PhaseName, Record},
};

/// Arguments of `baton events`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// One JSON object a line
    #[arg(long)]
    json: bool,
    /// Go on with each new event, until interrupted
    #[arg(long)]
    follow: bool,
    /// Only events with a larger number
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    since: u64,
    /// Only changes of owner
    #[arg(long)]
    failovers: bool,
    /// Only what is about this group
    #[arg(long)]
    group: Option<String>,
    /// Only fences, and failovers that waited for one
    #[arg(long)]
    fences: bool,
}

impl Args {
    /// Those of `baton fence history`.
    pub(super) fn of_fences(json: bool) -> Self {
        Self { json, follow: false, since: 0, failovers: false, group: None, fences: true }
    }

    fn wants(&self, event: &Event) -> bool {
        let waited = |record: &Record| record.phases.iter().any(|phase| phase.phase == PhaseName::FenceAwaited);
        let fenced = matches!(event, Event::Notice(notice) if matches!(notice.what, Happened::NodeFenced | Happened::FenceFailed));
        (!self.failovers || event.failover().is_some())
            && (!self.fences || fenced || event.failover().is_some_and(waited))
            && self.group.as_deref().is_none_or(|group| event.group() == Some(group))
    }
}

/// With bars on a terminal, as plain lines elsewhere.
fn shown(event: &Event, terminal: Option<Terminal>) -> String {
    match (terminal, event) {
        (None, _) => event.render(),
        (Some(terminal), Event::Failover(record)) => bars::render(record, terminal),
        (Some(terminal), Event::Notice(_)) => terminal.fold(&event.render(), 2),
    }
}

/// Prints the events, oldest first.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    client.ask(&Request::Events { follow: args.follow, since: args.since })?;
    if args.follow {
        client.be_patient()?;
    }
    let terminal = Terminal::of_stdout();
    let mut out = io::stdout().lock();
    // Whether the last one had several lines; none before the first.
    let mut before: Option<bool> = None;
    loop {
        match client.hear()? {
            Response::Event { event } if !args.wants(&event) => continue,
            Response::Event { event } if args.json => {
                writeln!(out, "{}", serde_json::to_string(&event).map_err(ClientError::Garbled)?)?;
                before = Some(false);
            }
            Response::Event { event } => {
                let long = event.failover().is_some();
                let gap = if before.is_some_and(|before| before || long) { "\n" } else { "" };
                writeln!(out, "{gap}{}", shown(&event, terminal))?;
                before = Some(long);
            }
            Response::Skipped { records } => {
                eprintln!("baton: {records} events came faster than they were read, and are left out here")
            }
            Response::End {} => break,
            _ => return Err(ClientError::Unexpected.into()),
        }
        out.flush()?;
    }
    if before.is_none() {
        eprintln!("nothing of the kind is recorded");
    }
    Ok(Exit::Done)
}
