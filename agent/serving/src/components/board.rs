//! Where the components' thread leaves its results for other threads, without ever waiting for one.

use std::{
    collections::VecDeque,
    fmt, mem,
    sync::{Arc, Mutex},
};

use arc_swap::ArcSwapOption;
use baton_host::lock;
use tokio::sync::watch;

use super::{Bulletin, Facts};

/// If the reader is this far behind, it misses the facts of the oldest bulletins, and then events.
const BULLETINS_MAX: usize = 64;
const MERGED_EVENTS_MAX: usize = 65_536;

#[derive(Default)]
pub struct Board {
    latest: ArcSwapOption<Facts>,
    unread: Mutex<VecDeque<Bulletin>>,
    news: watch::Sender<()>,
}

impl Board {
    pub(super) fn publish(&self, bulletin: Bulletin) {
        // The reader must not get these facts before their events.
        let mut unread = lock(&self.unread);
        let previous = self.latest.swap(Some(Arc::clone(&bulletin.facts)));
        let is_news = bulletin.events.iter().any(|(_, event)| !event.is_routine())
            || previous.is_none_or(|it| bulletin.facts.has_news_since(&it));
        if !is_news {
            return;
        }
        unread.push_back(bulletin);
        if unread.len() > BULLETINS_MAX
            && let Some(mut oldest) = unread.pop_front()
            && let Some(next) = unread.front_mut()
        {
            oldest.events.append(&mut next.events);
            oldest.events.truncate(MERGED_EVENTS_MAX);
            next.events = oldest.events;
        }
        drop(unread);
        self.news.send_replace(());
    }

    /// Returns `None` before the event loop has started.
    pub fn latest(&self) -> Option<Arc<Facts>> {
        self.latest.load_full()
    }

    /// Returns a receiver that an idle cluster does not wake. Lesser changes show in [`Self::latest`].
    pub fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Returns the news since the last call, followed by the latest facts. There is one such reader.
    pub fn take(&self) -> VecDeque<Bulletin> {
        let mut unread = lock(&self.unread);
        let latest = self.latest().filter(|facts| unread.back().is_none_or(|it| !Arc::ptr_eq(&it.facts, facts)));
        unread.extend(latest.map(|facts| Bulletin { facts, events: Vec::new() }));
        mem::take(&mut unread)
    }
}

impl fmt::Debug for Board {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Board").finish_non_exhaustive()
    }
}
