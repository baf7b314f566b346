//! The page, rendered once for all who have it open. An open page follows by server-sent events, and gets the parts that have changed.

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
    Backend,
    http::ANSWER_TIME,
    page::{self, PARTS, Parts, Scene},
    status::StatusReport,
};
use baton_cluster::ids::GroupId;
use baton_host::clock;

/// How often open pages are brought up to date. A page that was rendered so lately serves whoever asks, too.
const PACE: Duration = Duration::from_millis(500);
/// Pages that may follow at once; others load themselves anew every few seconds.
const FOLLOWERS_MAX: usize = 64;

/// The page as it is.
#[derive(Debug)]
struct Rendered {
    /// Grows with each edition, over restarts of the agent too.
    number: u64,
    document: String,
    parts: Parts,
    /// In which edition each part changed last.
    changed: [u64; PARTS],
    /// What is new since the edition before.
    news: Arc<str>,
}

impl Rendered {
    /// What somebody needs who has the page as of an earlier edition.
    fn since(&self, number: u64) -> Arc<str> {
        if number + 1 == self.number {
            return self.news.clone();
        }
        // One from before a clock was set back knows nothing.
        let number = if number > self.number { 0 } else { number };
        message(self.number, &self.parts, |part| self.changed[part] > number).into()
    }
}

/// The parts that are wanted as one event each; the last one carries the number, so that what was cut off is sent again.
fn message(number: u64, parts: &Parts, wanted: impl Fn(usize) -> bool) -> String {
    let mut out = String::new();
    for (_, (id, html)) in parts.iter().enumerate().filter(|(part, _)| wanted(*part)) {
        // Writing to a String cannot fail.
        _ = write!(out, "data:{id} {}\n\n", html.as_str());
    }
    _ = write!(out, "id:{number}\ndata:\n\n");
    out
}

/// Renders the page when somebody wants it, and hands it to all.
#[derive(Debug)]
pub(super) struct PageCache<B> {
    backend: Arc<B>,
    newest: Mutex<Option<(Instant, Arc<Rendered>)>>,
    editions: watch::Sender<Option<Arc<Rendered>>>,
    followers: AtomicUsize,
    wanted: Notify,
}

impl<B: Backend> PageCache<B> {
    /// Nothing is rendered yet.
    pub fn new(backend: Arc<B>) -> Self {
        let (editions, _) = watch::channel(None);
        Self { backend, newest: Mutex::default(), editions, followers: AtomicUsize::new(0), wanted: Notify::new() }
    }

    /// The document; `None`: the agent gave no answer in time.
    pub async fn document(&self) -> Option<String> {
        Some(self.rendered().await?.document.clone())
    }

    /// The newest edition: whoever comes while it is rendered, or shortly afterwards, gets the same.
    async fn rendered(&self) -> Option<Arc<Rendered>> {
        let mut newest = self.newest.lock().await;
        if let Some((_, rendered)) = newest.as_ref().filter(|(at, _)| at.elapsed() < PACE) {
            return Some(rendered.clone());
        }
        let (mut report, numbers) = timeout(ANSWER_TIME, self.backend.overview()).await.ok()?;
        self.add_remote_runs(&mut report).await;
        let scene = Scene { report, numbers, events: self.backend.history().since(0) };
        let parts = page::parts(&scene);
        let before = newest.as_ref().map(|(_, rendered)| rendered);
        let number = before.map_or_else(|| clock::today().saturating_mul(1_000), |before| before.number + 1);
        let changed = std::array::from_fn(|part| match before {
            Some(before) if before.parts[part] == parts[part] => before.changed[part],
            _ => number,
        });
        let news = message(number, &parts, |part| changed[part] == number).into();
        let document = page::document(number, &scene.report, &parts);
        let rendered = Arc::new(Rendered { number, document, parts, changed, news });
        *newest = Some((Instant::now(), rendered.clone()));
        Some(rendered)
    }

    /// Adds the resource states of the other nodes. If they arrive late, the page shows only those of this node.
    async fn add_remote_runs(&self, report: &mut StatusReport) {
        if !report.can_query_runs() {
            return;
        }
        let queries = report.groups.iter().map(|group| self.backend.runs(GroupId::new(&group.name)));
        let Ok(answers) = timeout(PACE, join_all(queries)).await else { return };
        for (group, runs) in report.groups.iter_mut().zip(answers) {
            group.add_runs(runs);
        }
    }

    /// Renders for those who follow, for as long as there are any.
    pub async fn publish(&self) {
        loop {
            if self.followers.load(Relaxed) == 0 {
                self.wanted.notified().await;
            }
            if let Some(rendered) = self.rendered().await {
                self.editions.send_replace(Some(rendered));
            }
            sleep(PACE).await;
        }
    }

    /// What changes from an edition on, as an event stream; `None`: too many follow already.
    pub fn follow(
        self: &Arc<Self>,
        since: u64,
    ) -> Option<impl Stream<Item = Result<Piece, Infallible>> + Send + use<B>> {
        let place = Place::take(self.clone())?;
        let mut editions = self.editions.subscribe();
        // What was rendered for the last one who followed may be old.
        editions.mark_unchanged();
        self.wanted.notify_one();
        Some(stream::unfold((place, editions, since), |(place, mut editions, since)| async move {
            editions.changed().await.ok()?;
            let rendered = editions.borrow_and_update().clone()?;
            let piece = Piece(rendered.since(since));
            Some((Ok(piece), (place, editions, rendered.number)))
        }))
    }
}

/// A piece of an event stream; all who follow share it.
#[derive(Clone, Debug)]
pub(super) struct Piece(Arc<str>);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl From<Piece> for axum::body::Bytes {
    fn from(piece: Piece) -> Self {
        Self::from_owner(piece)
    }
}

/// One who follows; gives its place back when it leaves.
struct Place<B>(Arc<PageCache<B>>);

impl<B> Place<B> {
    fn take(page_cache: Arc<PageCache<B>>) -> Option<Self> {
        let free = |followers| (followers < FOLLOWERS_MAX).then_some(followers + 1);
        page_cache.followers.fetch_update(Relaxed, Relaxed, free).ok()?;
        Some(Self(page_cache))
    }
}

impl<B> Drop for Place<B> {
    fn drop(&mut self) {
        self.0.followers.fetch_sub(1, Relaxed);
    }
}
