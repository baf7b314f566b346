//! What `baton top` knows: a thread asks the agent twice a second, and carries out what a key asked for. The screen never waits for it.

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
use baton_cluster::ids::Incarnation;
use baton_host::causes::causes;
use baton_telemetry::event::Event;

/// How often the agent is asked.
const PACE: Duration = Duration::from_millis(500);
/// An agent that needs long for an answer, because the cluster is large or the machine busy, is left alone for so many times as long,
const SPARED: u32 = 10;
/// but for no longer than this.
const PACE_MAX: Duration = Duration::from_secs(2);

/// A move that somebody thinks of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    /// The group.
    pub group: String,
    /// Where it shall go.
    pub node: String,
}

impl Order {
    fn request(&self, dry_run: bool) -> Request {
        let Self { group, node } = self.clone();
        Request::Move { group, node, force: false, dry_run }
    }
}

/// What a key asks of the agent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// To explain a group, at once and with each look from now on; `None`: no longer.
    Explain(Option<String>),
    /// What a move would do.
    Outlook(Order),
    /// To move. Nothing else here changes anything.
    Move(Order),
}

/// What the agent says.
#[derive(Debug)]
pub(super) enum News {
    /// The cluster.
    Status(Box<StatusReport>),
    /// What was recorded since the last time; of another agent process all that there is.
    Events { anew: bool, events: Vec<Event> },
    /// Why a group is where it is, or why nobody can say.
    Explanation(Result<Box<Explanation>, String>),
    /// What a move would do, or why it is refused.
    Outlook(Order, Result<String, String>),
    /// What became of an order.
    Ordered(Result<String, String>),
    /// It says nothing, and why.
    Silence(String),
}

/// Asks the agent until nobody listens any more.
pub(super) fn follow(client: Client) -> (Sender<Ask>, Receiver<News>) {
    let (asks, asked) = channel();
    let (teller, news) = channel();
    let mut asker = Asker { client, explained: None, incarnation: 0, since: 0 };
    thread::spawn(move || asker.run(&asked, &teller));
    (asks, news)
}

struct Asker {
    /// Where the agent is. Each turn has a connection of its own, since the agent may have been started again.
    client: Client,
    /// The group that is explained with each look.
    explained: Option<String>,
    /// Whose events are known,
    incarnation: Incarnation,
    /// and up to which.
    since: u64,
}

impl Asker {
    fn run(&mut self, asked: &Receiver<Ask>, news: &Sender<News>) {
        let mut next = Instant::now();
        loop {
            let found = match asked.recv_timeout(next.saturating_duration_since(Instant::now())) {
                Ok(ask) => self.answer(ask),
                Err(RecvTimeoutError::Timeout) => {
                    let start = Instant::now();
                    let found = self.look().unwrap_or_else(|error| vec![News::Silence(causes(&error))]);
                    next = Instant::now() + (start.elapsed() * SPARED).clamp(PACE, PACE_MAX);
                    found
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if found.into_iter().any(|found| news.send(found).is_err()) {
                return;
            }
        }
    }

    fn look(&mut self) -> Result<Vec<News>, ClientError> {
        let mut client = self.client.again()?;
        let status = crate::status::fetch(&mut client)?;
        let anew = mem::replace(&mut self.incarnation, status.incarnation) != status.incarnation;
        if anew {
            self.since = 0;
        }
        let mut events = Vec::new();
        client.ask(&Request::Events { follow: false, since: self.since })?;
        loop {
            match client.hear()? {
                Response::Event { event } => events.push(event),
                Response::Skipped { .. } => {}
                Response::End {} => break,
                _ => return Err(ClientError::Unexpected),
            }
        }
        self.since = events.iter().map(Event::seq).max().unwrap_or(0).max(self.since);
        let mut found = vec![News::Status(Box::new(status)), News::Events { anew, events }];
        found.extend(self.explained.as_deref().map(|group| explain(&mut client, group)));
        Ok(found)
    }

    fn answer(&mut self, ask: Ask) -> Vec<News> {
        let order = |order: &Order, dry_run| -> Result<String, ClientError> {
            self.client.again()?.order(&order.request(dry_run))
        };
        let said = |told: Result<String, ClientError>| told.map_err(|error| causes(&error));
        match ask {
            Ask::Explain(group) => {
                self.explained = group;
                let client = self.client.again().ok();
                client
                    .zip(self.explained.as_deref())
                    .map(|(mut client, group)| explain(&mut client, group))
                    .into_iter()
                    .collect()
            }
            Ask::Outlook(wanted) => {
                let told = said(order(&wanted, true));
                vec![News::Outlook(wanted, told)]
            }
            Ask::Move(wanted) => vec![News::Ordered(said(order(&wanted, false)))],
        }
    }
}

fn explain(client: &mut Client, group: &str) -> News {
    News::Explanation(crate::explain::fetch(client, group).map(Box::new).map_err(|error| causes(&error)))
}
