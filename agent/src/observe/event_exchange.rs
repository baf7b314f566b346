//! Collects the event histories of the other members, and serves this member's history to them.
//!
//! The work runs on the reporting thread. The real-time thread only relays small pages, one per peer at
//! a time.

use std::time::Duration;

use tokio::{
    sync::{Mutex, mpsc},
    time::{Instant, timeout_at},
};

use baton_api::protocol::MissingMember;
use baton_cluster::ids::VoterId;
use baton_serving::{
    peer_calls::{CallError, PeerCalls},
    peer_message::{EventMessage, Page},
};
use baton_telemetry::{event::Event, history::History};

/// The size of a page. Pages share the connection with Raft, so a large one would delay a failover.
const PAGE_BYTES: usize = 32 << 10;
/// Number of pages that are fetched from one member, newest first.
const PAGES_MAX: usize = 32;
/// The timeout of a whole collection.
const COLLECT_TIME: Duration = Duration::from_secs(2);
/// Number of messages that may wait for the reporting thread. More are dropped, and their requests time
/// out.
pub const INBOX_MAX: usize = 32;

fn page_of(history: &History, before: u64) -> Page {
    let mut page = Page::default();
    for event in history.since(0).iter().rev().filter(|event| event.seq() < before) {
        let Some(line) = serde_json::to_string(&**event).ok().filter(|line| line.len() < PAGE_BYTES) else {
            continue;
        };
        if page.lines.len() + line.len() >= PAGE_BYTES {
            page.next = Some(event.seq() + 1);
            break;
        }
        page.lines.extend([&*line, "\n"]);
    }
    page
}

/// Skips events of a kind that only a newer version knows.
fn events_in(page: &Page) -> impl Iterator<Item = Event> {
    page.lines.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// This member's end of the exchange.
pub struct EventExchange {
    history: History,
    send: Box<dyn Fn(VoterId, EventMessage) + Send + Sync>,
    calls: PeerCalls<Page>,
    /// Held during a collection, so that many clients cannot multiply the traffic.
    collecting: Mutex<()>,
}

impl EventExchange {
    /// Creates the exchange. [`Self::serve`] must run for it to work.
    pub fn new(history: History, send: impl Fn(VoterId, EventMessage) + Send + Sync + 'static) -> Self {
        // One collection runs at a time, and it waits for one page from each member.
        let calls = PeerCalls::new(usize::from(VoterId::MAX));
        Self { history, send: Box::new(send), calls, collecting: Mutex::default() }
    }

    /// Handles the messages from the other members, until the core thread exits.
    pub async fn serve(&self, inbox: &mut mpsc::Receiver<(VoterId, EventMessage)>) {
        while let Some((from, message)) = inbox.recv().await {
            match message {
                EventMessage::Request { number, before } => {
                    (self.send)(from, EventMessage::Response { number, page: page_of(&self.history, before) });
                }
                EventMessage::Response { number, page } => self.calls.deliver(from, number, page),
            }
        }
    }

    /// Returns the events of `sources`, and the members whose events are missing or incomplete.
    /// Each source comes with the reason why it cannot be asked, if there is one.
    pub async fn collect(&self, sources: Vec<(VoterId, Option<&'static str>)>) -> (Vec<Event>, Vec<MissingMember>) {
        let deadline = Instant::now() + COLLECT_TIME;
        let missing =
            |peer: VoterId, reason: &str| MissingMember { name: peer.name().to_string(), reason: reason.into() };
        let Ok(_only) = timeout_at(deadline, self.collecting.lock()).await else {
            return (
                Vec::new(),
                sources.iter().map(|(peer, _)| missing(*peer, "too many concurrent requests")).collect(),
            );
        };
        let fetches = sources.into_iter().map(|(peer, obstacle)| async move {
            let mut events = Vec::new();
            let obstacle = match obstacle {
                None => self.fetch(peer, deadline, &mut events).await.err(),
                obstacle => obstacle,
            };
            (events, obstacle.map(|reason| missing(peer, reason)))
        });
        let (events, missing): (Vec<_>, Vec<_>) = futures::future::join_all(fetches).await.into_iter().unzip();
        (events.into_iter().flatten().collect(), missing.into_iter().flatten().collect())
    }

    async fn fetch(&self, peer: VoterId, deadline: Instant, events: &mut Vec<Event>) -> Result<(), &'static str> {
        let mut before = u64::MAX;
        for _ in 0..PAGES_MAX {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let send = |number| (self.send)(peer, EventMessage::Request { number, before });
            let page = match self.calls.call(peer, time_left, send).await {
                Ok(page) => page,
                Err(CallError::TimedOut) => return Err("timed out"),
                Err(CallError::Full(_)) => return Err("too many concurrent requests"),
            };
            events.extend(events_in(&page));
            match page.next {
                Some(next) => before = next,
                None => return Ok(()),
            }
        }
        Err("too many events; only the newest are shown")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_telemetry::notice::{Notice, NoticeKind};

    #[tokio::test]
    async fn a_history_is_fetched_in_pages_and_missing_members_are_named() {
        let history = History::in_memory();
        (0..200).for_each(|_| history.add(Notice::new(NoticeKind::QuorumLost, "x".repeat(1_000))));
        let (relay, mut inbox) = mpsc::channel(INBOX_MAX);
        let [responding, hung, older] = [1, 2, 3].map(VoterId);
        // Messages to the responding member are looped back, so the exchange plays both parts.
        let exchange = EventExchange::new(history, move |to, message| {
            assert!(serde_json::to_vec(&message).unwrap().len() < 2 * PAGE_BYTES);
            if to == responding {
                relay.try_send((to, message)).unwrap();
            }
        });
        let (events, missing) = tokio::select! {
            collected = exchange.collect(vec![(responding, None), (hung, None), (older, Some("older"))]) => collected,
            () = exchange.serve(&mut inbox) => unreachable!(),
        };
        assert_eq!(events.iter().map(Event::seq).collect::<Vec<_>>(), (1..=200).rev().collect::<Vec<_>>());
        assert_eq!(missing.iter().map(|member| &*member.reason).collect::<Vec<_>>(), ["timed out", "older"]);
    }
}
