//! Renders the status page once for all clients. An open page receives the changed parts as
//! server-sent events.

use std::{
    convert::Infallible,
    fmt::Write as _,
    sync::{Arc, atomic::AtomicUsize, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{Stream, future::join_all, stream};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    RESPONSE_TIMEOUT,
    page::{self, PART_COUNT, PageData, Parts},
};
use crate::{Backend, status::StatusReport};
use baton_host::clock;
use baton_types::ids::GroupId;

/// How often open pages are updated. This is also how long a rendered page is cached.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of pages that receive updates. Other pages reload every few seconds.
const SUBSCRIBERS_MAX: usize = 64;

/// One revision of the page.
#[derive(Debug)]
struct RenderedPage {
    /// Increases with each rendering, also across agent restarts.
    revision: u64,
    document: String,
    parts: Parts,
    /// The revision in which each part last changed.
    changed: [u64; PART_COUNT],
    /// The events for the parts that changed since the previous revision.
    delta: Arc<str>,
}

impl RenderedPage {
    /// Returns the events that bring a page at an earlier revision up to date.
    fn updates_since(&self, number: u64) -> Arc<str> {
        if number + 1 == self.revision {
            return self.delta.clone();
        }
        // A revision from the future means that the clock was set back, so send everything.
        let number = if number > self.revision { 0 } else { number };
        encode_events(self.revision, &self.parts, |part| self.changed[part] > number).into()
    }
}

/// Encodes one event per wanted part, and a final event with the revision. If the stream is cut
/// before that, the client receives the parts again.
fn encode_events(number: u64, parts: &Parts, wanted: impl Fn(usize) -> bool) -> String {
    let mut out = String::new();
    for (_, (id, html)) in parts.iter().enumerate().filter(|(part, _)| wanted(*part)) {
        // Writing to a String cannot fail.
        _ = write!(out, "data:{id} {}\n\n", html.as_str());
    }
    _ = write!(out, "id:{number}\ndata:\n\n");
    out
}

/// Renders the page on demand and shares the result among all clients.
#[derive(Debug)]
pub(super) struct PageCache<B> {
    backend: Arc<B>,
    newest: Mutex<Option<(Instant, Arc<RenderedPage>)>>,
    revisions: watch::Sender<Option<Arc<RenderedPage>>>,
    subscribers: AtomicUsize,
    subscribed: Notify,
}

impl<B: Backend> PageCache<B> {
    pub fn new(backend: Arc<B>) -> Self {
        let (revisions, _) = watch::channel(None);
        Self {
            backend,
            newest: Mutex::default(),
            revisions,
            subscribers: AtomicUsize::new(0),
            subscribed: Notify::new(),
        }
    }

    /// Returns the document, or `None` if the agent did not respond in time.
    pub async fn document(&self) -> Option<String> {
        Some(self.rendered().await?.document.clone())
    }

    /// Returns the newest revision. Callers that arrive during or shortly after a rendering share
    /// its result.
    async fn rendered(&self) -> Option<Arc<RenderedPage>> {
        let mut newest = self.newest.lock().await;
        if let Some((_, rendered)) = newest.as_ref().filter(|(at, _)| at.elapsed() < REFRESH_INTERVAL) {
            return Some(rendered.clone());
        }
        let (mut report, metrics) = timeout(RESPONSE_TIMEOUT, self.backend.overview()).await.ok()?.ok()?;
        self.add_remote_runs(&mut report).await;
        let data = PageData { report, metrics, events: self.backend.history().since(0) };
        let parts = page::parts(&data);
        let before = newest.as_ref().map(|(_, rendered)| rendered);
        let number = before
            .map_or_else(|| clock::unix_time().as_unix_seconds().saturating_mul(1_000), |before| before.revision + 1);
        let changed = std::array::from_fn(|part| match before {
            Some(before) if before.parts[part] == parts[part] => before.changed[part],
            _ => number,
        });
        let delta = encode_events(number, &parts, |part| changed[part] == number).into();
        let document = page::document(number, &data.report, &parts);
        let rendered = Arc::new(RenderedPage { revision: number, document, parts, changed, delta });
        *newest = Some((Instant::now(), rendered.clone()));
        Some(rendered)
    }

    /// Adds the resource states of the other nodes. If they arrive late, the page shows only those
    /// of this node.
    async fn add_remote_runs(&self, report: &mut StatusReport) {
        if !report.can_query_runs() {
            return;
        }
        let queries = report.groups.iter().map(|group| self.backend.group_runs(GroupId::new(&group.name)));
        let Ok(answers) = timeout(REFRESH_INTERVAL, join_all(queries)).await else { return };
        for (group, runs) in report.groups.iter_mut().zip(answers) {
            group.add_runs(runs);
        }
    }

    /// Renders the page periodically while there are subscribers. Never returns.
    pub async fn publish(&self) {
        loop {
            if self.subscribers.load(Relaxed) == 0 {
                self.subscribed.notified().await;
            }
            if let Some(rendered) = self.rendered().await {
                self.revisions.send_replace(Some(rendered));
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns an event stream with the changes after revision `since`, or `None` if there are too
    /// many subscribers.
    pub fn subscribe(
        self: &Arc<Self>,
        since: u64,
    ) -> Option<impl Stream<Item = Result<Chunk, Infallible>> + Send + use<B>> {
        let subscription = Subscription::acquire(self.clone())?;
        let mut revisions = self.revisions.subscribe();
        // The revision that was published for the previous subscriber may be stale.
        revisions.mark_unchanged();
        self.subscribed.notify_one();
        Some(stream::unfold((subscription, revisions, since), |(subscription, mut revisions, since)| async move {
            revisions.changed().await.ok()?;
            let rendered = revisions.borrow_and_update().clone()?;
            let chunk = Chunk(rendered.updates_since(since));
            Some((Ok(chunk), (subscription, revisions, rendered.revision)))
        }))
    }
}

/// A chunk of the event stream, shared by all subscribers.
#[derive(Clone, Debug)]
pub(super) struct Chunk(Arc<str>);

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl From<Chunk> for axum::body::Bytes {
    fn from(chunk: Chunk) -> Self {
        Self::from_owner(chunk)
    }
}

/// Counts as one subscriber until it is dropped.
struct Subscription<B>(Arc<PageCache<B>>);

impl<B> Subscription<B> {
    fn acquire(page_cache: Arc<PageCache<B>>) -> Option<Self> {
        let free = |subscribers| (subscribers < SUBSCRIBERS_MAX).then_some(subscribers + 1);
        page_cache.subscribers.try_update(Relaxed, Relaxed, free).ok()?;
        Some(Self(page_cache))
    }
}

impl<B> Drop for Subscription<B> {
    fn drop(&mut self) {
        self.0.subscribers.fetch_sub(1, Relaxed);
    }
}
