//! `baton events`: failovers, switchovers, outages and other events of the cluster.

mod since;

use std::{
    io::{self, Write as _},
    time::{Duration, UNIX_EPOCH},
};

use self::since::Since;
use super::{
    bars,
    client::{Client, ClientError},
    exit::{CliError, Exit},
    group,
    terminal::Terminal,
};
use baton_api::protocol::{ErrorKind, Request, Response};
use baton_telemetry::{
    event::Event,
    merge::merge,
    notice::NoticeKind,
    record::{FailoverRecord, PhaseName},
};

/// Arguments of `baton events`.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Args {
    /// Print one JSON object per line (this member's events, unless --cluster is given)
    #[arg(long)]
    json: bool,
    /// Keep printing this member's new events until interrupted
    #[arg(long)]
    follow: bool,
    /// Show only the events since an age (1h, 2d), a time in UTC or an event number
    #[arg(long, value_name = "WHEN", value_parser = since::parse)]
    since: Option<Since>,
    /// Show only failovers and switchovers; text output also includes other outages
    #[arg(long)]
    failovers: bool,
    /// Show only the events of this group
    #[arg(long)]
    group: Option<String>,
    /// Show only fencing, and failovers that waited for it
    #[arg(long)]
    fences: bool,
    /// Show only the events that this member recorded
    #[arg(long)]
    local: bool,
    /// Collect the events of all members (the default for text output)
    #[arg(long, conflicts_with_all = ["local", "follow"])]
    cluster: bool,
    /// Show the phases of each failover, with bars on a terminal
    #[arg(long)]
    phases: bool,
    /// Show the phases of each failover, including the steps of the protocol
    #[arg(long, short)]
    verbose: bool,
}

impl Args {
    /// The arguments for `baton fence history`.
    pub(super) fn fence_history(json: bool) -> Self {
        Self { json, fences: true, phases: true, ..Self::default() }
    }

    /// Whether to collect from all members. Each member has its own sequence numbers, and scripts
    /// rely on them.
    fn is_cluster_wide(&self) -> bool {
        self.cluster || !(self.local || self.json || self.follow || self.after_number().is_some())
    }

    fn after_number(&self) -> Option<u64> {
        match self.since {
            Some(Since::Number(number)) => Some(number),
            Some(Since::Time(_)) | None => None,
        }
    }

    fn shows_phases(&self) -> bool {
        self.phases || self.verbose
    }

    fn matches(&self, event: &Event) -> bool {
        if let Some(Since::Time(since)) = self.since
            && UNIX_EPOCH + Duration::from_nanos(event.wall_ns()) < since
        {
            return false;
        }
        let waited = |record: &FailoverRecord| record.phases.iter().any(|phase| phase.phase == PhaseName::FenceAwaited);
        let fences = [NoticeKind::NodeFenced, NoticeKind::FenceFailed];
        let fenced = matches!(event, Event::Notice(notice) if fences.contains(&notice.kind));
        // Scripts expect only failover records in the JSON output.
        let outage = !self.json && matches!(event, Event::Notice(notice) if notice.kind == NoticeKind::OutageEnded);
        (!self.failovers || outage || event.failover().is_some())
            && (!self.fences || fenced || event.failover().is_some_and(waited))
            && self.group.as_deref().is_none_or(|group| event.group() == Some(group))
    }
}

/// Formats an event as one line, unless its phases are requested. Those have bars on a terminal.
fn format_event(event: &Event, terminal: Option<Terminal>, args: &Args) -> String {
    if !args.shows_phases() {
        return event.headline();
    }
    match (terminal, event) {
        (_, Event::Failover(record)) if args.verbose => record.render_verbose(),
        (None, _) => event.render(),
        (Some(terminal), Event::Failover(record)) => bars::render(record, terminal),
        (Some(terminal), Event::Notice(_)) => terminal.wrap(&event.render(), 2),
    }
}

/// Passes each event of the agent's response to `each`, and warns about events that are missing.
fn receive(client: &mut Client, mut each: impl FnMut(Event) -> Result<(), CliError>) -> Result<(), CliError> {
    loop {
        match client.receive()? {
            Response::Event { event } => each(event)?,
            Response::Skipped { records } => {
                eprintln!("baton: skipped {records} events because the output was too slow")
            }
            Response::Missing { members } => {
                for member in members {
                    eprintln!("baton: events of {} are missing ({})", member.name, member.reason);
                }
            }
            Response::End {} => return Ok(()),
            _ => return Err(ClientError::Unexpected.into()),
        }
    }
}

/// Returns the unmerged events of all members, or only those of this member.
pub(super) fn collect(client: &mut Client, local: bool) -> Result<Vec<Event>, CliError> {
    let mut events = Vec::new();
    client.send(&if local { Request::Events { follow: false, since: 0 } } else { Request::ClusterEvents {} })?;
    let received = receive(client, |event| {
        events.push(event);
        Ok(())
    });
    match received {
        Err(CliError::Client(ClientError::Refused { kind: ErrorKind::BadRequest, .. })) if !local => {
            eprintln!("baton: events of the other members are missing (this agent runs an older version)");
            collect(client, true)
        }
        received => received.map(|()| events),
    }
}

/// Prints the events, oldest first.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    if args.cluster && args.after_number().is_some() {
        let message = "--cluster cannot be used with an event number, because each member counts its own events; \
            give --since an age or a time";
        return Err(CliError::Usage(message.to_owned()));
    }
    let terminal = Terminal::of_stdout();
    let mut out = io::stdout().lock();
    // Whether the previous event had several lines; `None` before the first.
    let mut previous_is_multiline: Option<bool> = None;
    let mut print = |event: Event| -> Result<(), CliError> {
        if !args.matches(&event) {
            return Ok(());
        }
        let is_multiline = args.shows_phases() && event.failover().is_some();
        if args.json {
            writeln!(out, "{}", serde_json::to_string(&event).map_err(ClientError::InvalidJson)?)?;
        } else {
            let gap =
                if previous_is_multiline.is_some_and(|previous_is_multiline| previous_is_multiline || is_multiline) {
                    "\n"
                } else {
                    ""
                };
            writeln!(out, "{gap}{}", format_event(&event, terminal, args))?;
        }
        previous_is_multiline = Some(is_multiline);
        Ok(out.flush()?)
    };
    if args.is_cluster_wide() {
        merge(collect(&mut client, false)?).into_iter().try_for_each(&mut print)?;
    } else {
        client.send(&Request::Events { follow: args.follow, since: args.after_number().unwrap_or(0) })?;
        if args.follow {
            client.disable_read_timeout()?;
        }
        receive(&mut client, &mut print)?;
    }
    if previous_is_multiline.is_none() {
        // The group may have been removed since, so an unknown name is not an error.
        let unknown = args.group.as_deref().and_then(|name| group::find(&client.status().ok()?, name).err());
        eprintln!("no matching events{}", unknown.map_or_else(String::new, |error| format!(": {error}")));
    }
    Ok(Exit::Success)
}
