//! The background thread of `baton top`. It polls the agent twice a second and sends the user's
//! requests, so that the screen never blocks on the agent.

use std::{
    mem,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread,
    time::{Duration, Instant},
};

use crate::client::{Client, ClientError};
use baton_api::{
    explain::Explanation,
    protocol::{Request, Response},
    status::StatusReport,
};
use baton_host::causes::causes;
use baton_telemetry::event::Event;
use baton_types::ids::Incarnation;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The poll interval is at least this multiple of the last poll's duration, which limits the load
/// on a large cluster or a busy machine.
const BACKOFF_FACTOR: u32 = 10;
/// The upper limit of the poll interval.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// A move that the user has selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MoveRequest {
    pub group: String,
    /// The target node.
    pub node: String,
}

impl MoveRequest {
    fn request(&self, dry_run: bool) -> Request {
        let Self { group, node } = self.clone();
        Request::Move { group, node, force: false, dry_run }
    }
}

/// A command from the user interface to the poller.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PollerCommand {
    /// Fetches a group's explanation now and with every poll. `None` stops this.
    Explain(Option<String>),
    /// Runs a move as a dry run.
    PreviewMove(MoveRequest),
    /// Moves a group. This is the only command that changes the cluster.
    Move(MoveRequest),
}

/// An update from the poller to the user interface.
#[derive(Debug)]
pub(super) enum Update {
    Status(Box<StatusReport>),
    /// The events since the last poll. `reset` is set if another agent process is running, and
    /// `events` then replaces all earlier events.
    Events {
        reset: bool,
        events: Vec<Event>,
    },
    /// The explanation of a group, or an error message.
    Explanation(Result<Box<Explanation>, String>),
    /// The result of a dry run, or the reason for its refusal.
    MovePreview(MoveRequest, Result<String, String>),
    /// The agent's response to a move.
    MoveResult(Result<String, String>),
    /// The agent is unreachable, for this reason.
    Unreachable(String),
}

/// Starts the poller. The thread exits when either channel is closed.
pub(super) fn spawn(client: Client) -> (Sender<PollerCommand>, Receiver<Update>) {
    let (command_sender, commands) = channel();
    let (update_sender, updates) = channel();
    let mut poller = Poller { client, explained: None, incarnation: 0, since: 0 };
    thread::spawn(move || poller.run(&commands, &update_sender));
    (command_sender, updates)
}

struct Poller {
    /// Provides the socket path. Each poll opens a new connection, because the agent may have
    /// restarted.
    client: Client,
    /// The group whose explanation is fetched with every poll.
    explained: Option<String>,
    /// The incarnation of the agent that `since` refers to.
    incarnation: Incarnation,
    /// The sequence number of the last event received.
    since: u64,
}

impl Poller {
    fn run(&mut self, commands: &Receiver<PollerCommand>, updates: &Sender<Update>) {
        let mut next = Instant::now();
        loop {
            let results = match commands.recv_timeout(next.saturating_duration_since(Instant::now())) {
                Ok(command) => self.handle(command),
                Err(RecvTimeoutError::Timeout) => {
                    let start = Instant::now();
                    let results = self.poll().unwrap_or_else(|error| vec![Update::Unreachable(causes(&error))]);
                    next = Instant::now() + (start.elapsed() * BACKOFF_FACTOR).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
                    results
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if results.into_iter().any(|results| updates.send(results).is_err()) {
                return;
            }
        }
    }

    fn poll(&mut self) -> Result<Vec<Update>, ClientError> {
        let mut client = self.client.reconnect()?;
        let status = crate::status::fetch(&mut client)?;
        let reset = mem::replace(&mut self.incarnation, status.incarnation) != status.incarnation;
        if reset {
            self.since = 0;
        }
        let mut events = Vec::new();
        client.send(&Request::Events { follow: false, since: self.since })?;
        loop {
            match client.receive()? {
                Response::Event { event } => events.push(event),
                Response::Skipped { .. } => {}
                Response::End {} => break,
                _ => return Err(ClientError::Unexpected),
            }
        }
        self.since = events.iter().map(Event::seq).max().unwrap_or(0).max(self.since);
        let mut results = vec![Update::Status(Box::new(status)), Update::Events { reset, events }];
        results.extend(self.explained.as_deref().map(|group| explain(&mut client, group)));
        Ok(results)
    }

    fn handle(&mut self, command: PollerCommand) -> Vec<Update> {
        let execute = |execute: &MoveRequest, dry_run| -> Result<String, ClientError> {
            self.client.reconnect()?.execute(&execute.request(dry_run))
        };
        let describe_error = |result: Result<String, ClientError>| result.map_err(|error| causes(&error));
        match command {
            PollerCommand::Explain(group) => {
                self.explained = group;
                let client = self.client.reconnect().ok();
                client
                    .zip(self.explained.as_deref())
                    .map(|(mut client, group)| explain(&mut client, group))
                    .into_iter()
                    .collect()
            }
            PollerCommand::PreviewMove(request) => {
                let result = describe_error(execute(&request, true));
                vec![Update::MovePreview(request, result)]
            }
            PollerCommand::Move(request) => vec![Update::MoveResult(describe_error(execute(&request, false)))],
        }
    }
}

fn explain(client: &mut Client, group: &str) -> Update {
    Update::Explanation(crate::explain::fetch(client, group).map(Box::new).map_err(|error| causes(&error)))
}
