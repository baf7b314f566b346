//! What libvirt tells of its guests by itself: that one stands still after an I/O error, say, or has crashed. One `virsh event` speaks of
//! all guests of a libvirt.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader},
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::Duration,
};

use tokio::sync::Notify;
use tracing::{debug, warn};

use super::virsh;
use baton_config::kinds::Guest;
use baton_host::process::{Launch, launch};

/// After this `virsh` ends and is started anew, in seconds: one whose agent has died lives no longer.
const LISTENS_FOR: &str = "300";
/// Between two attempts when libvirt does not answer. Guests are looked at regularly, too.
const AGAIN: Duration = Duration::from_secs(5);

/// It has closed its output, so it is about to end.
const END_LIMIT: Duration = Duration::from_secs(1);

/// Who waits for news of which guest, by libvirt. One that is in the list has a thread.
type Listeners = BTreeMap<String, Vec<(String, Weak<Notify>)>>;
static LISTENERS: Mutex<Listeners> = Mutex::new(BTreeMap::new());

/// Something has happened to a guest whenever this notifies, until it is dropped.
pub fn follow(guest: &Guest) -> Arc<Notify> {
    let news = Arc::new(Notify::new());
    let mut listeners = lock();
    if let Some(waiting) = listeners.get_mut(&guest.uri) {
        waiting.push((guest.domain.clone(), Arc::downgrade(&news)));
        return news;
    }
    let uri = guest.uri.clone();
    match thread::Builder::new().name("libvirt-events".into()).spawn(move || listen(&uri)) {
        Ok(_) => drop(listeners.insert(guest.uri.clone(), vec![(guest.domain.clone(), Arc::downgrade(&news))])),
        Err(error) => warn!(%error, "libvirt events unavailable; falling back to polling"),
    }
    news
}

fn listen(uri: &str) {
    while is_wanted(uri) {
        match attend(uri) {
            Ok(true) => {}
            Ok(false) => thread::sleep(AGAIN),
            Err(error) => {
                debug!(%error, uri, "cannot read libvirt events");
                thread::sleep(AGAIN);
            }
        }
    }
}

/// Whether anybody waits still; if not, the thread ends.
fn is_wanted(uri: &str) -> bool {
    let mut listeners = lock();
    let Some(waiting) = listeners.get_mut(uri) else { return false };
    waiting.retain(|(_, news)| news.strong_count() > 0);
    if waiting.is_empty() {
        listeners.remove(uri);
        return false;
    }
    true
}

/// Hands on what libvirt tells until `virsh` ends. Whether it ended because its time was over.
fn attend(uri: &str) -> io::Result<bool> {
    let (reader, writer) = io::pipe()?;
    let words = virsh::words(uri, &["event", "--event", "lifecycle", "--loop", "--timeout", LISTENS_FOR]);
    let process = launch(Launch {
        words: &words,
        environment: &[],
        directory: Path::new("/"),
        account: None,
        session: false,
        cgroups: &[],
        output: File::from(OwnedFd::from(writer)),
    })?;
    // Nobody told of what happened while no `virsh` listened.
    tell(uri, |_| true);
    let mut over = false;
    for line in BufReader::new(reader).lines().map_while(Result::ok) {
        over |= line == "event loop timed out";
        if let Some(domain) = named(&line) {
            tell(uri, |guest| guest == domain);
        }
    }
    process.end(END_LIMIT);
    Ok(over)
}

/// Has those look who wait for news of certain guests.
fn tell(uri: &str, concerns: impl Fn(&str) -> bool) {
    for (_, news) in lock().get(uri).into_iter().flatten().filter(|(guest, _)| concerns(guest)) {
        news.upgrade().iter().for_each(|news| news.notify_one());
    }
}

/// The guest that a line is about: `event 'lifecycle' for domain 'web1': Suspended I/O Error`.
fn named(line: &str) -> Option<&str> {
    line.split_once(" for domain '")?.1.split_once("': ").map(|(domain, _)| domain)
}

/// A list holds no invariant that a panic elsewhere could break.
fn lock() -> MutexGuard<'static, Listeners> {
    LISTENERS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::named;

    #[test]
    fn events_name_their_guest() {
        assert_eq!(named("event 'lifecycle' for domain 'web1': Suspended I/O Error"), Some("web1"));
        assert_eq!(named("events received: 6"), None);
    }
}
