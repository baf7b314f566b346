//! Receives lifecycle events from libvirt, such as a pause after an I/O error, or a crash. One
//! `virsh event` process serves all guests of a libvirt instance.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader},
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use tokio::sync::Notify;
use tracing::{debug, warn};

use super::config::Guest;
use super::virsh;
use baton_host::{
    lock,
    process::{Launch, launch},
};

/// The lifetime of each `virsh event` process, which limits how long it can outlive a dead agent.
const LISTEN_SECONDS: &str = "300";
/// The delay before a retry if libvirt does not respond. Guests are also polled.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long to wait for `virsh` to exit after it has closed its output.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The subscribers and their domain names, by libvirt URI. Each entry has a listener thread.
type Listeners = BTreeMap<String, Vec<(String, Weak<Notify>)>>;
static LISTENERS: Mutex<Listeners> = Mutex::new(BTreeMap::new());

/// Returns a handle that is notified of each event for a guest. Dropping it ends the subscription.
pub fn subscribe(guest: &Guest) -> Arc<Notify> {
    let notify = Arc::new(Notify::new());
    let mut listeners = lock(&LISTENERS);
    if let Some(waiting) = listeners.get_mut(&guest.uri) {
        waiting.push((guest.domain.clone(), Arc::downgrade(&notify)));
        return notify;
    }
    let uri = guest.uri.clone();
    match thread::Builder::new().name("libvirt-events".into()).spawn(move || listen(&uri)) {
        Ok(_) => drop(listeners.insert(guest.uri.clone(), vec![(guest.domain.clone(), Arc::downgrade(&notify))])),
        Err(error) => warn!(%error, "libvirt events unavailable; falling back to polling"),
    }
    notify
}

fn listen(uri: &str) {
    while has_subscribers(uri) {
        match forward_events(uri) {
            Ok(true) => {}
            Ok(false) => thread::sleep(RETRY_INTERVAL),
            Err(error) => {
                debug!(%error, uri, "cannot read libvirt events");
                thread::sleep(RETRY_INTERVAL);
            }
        }
    }
}

/// Returns whether a URI still has subscribers. If not, removes its entry, and the thread must
/// exit.
fn has_subscribers(uri: &str) -> bool {
    let mut listeners = lock(&LISTENERS);
    let Some(waiting) = listeners.get_mut(uri) else { return false };
    waiting.retain(|(_, notify)| notify.strong_count() > 0);
    if waiting.is_empty() {
        listeners.remove(uri);
        return false;
    }
    true
}

/// Forwards events until `virsh` exits. Returns whether it exited because its lifetime had ended.
fn forward_events(uri: &str) -> io::Result<bool> {
    let (reader, writer) = io::pipe()?;
    let argv = virsh::command_line(uri, &["event", "--event", "lifecycle", "--loop", "--timeout", LISTEN_SECONDS]);
    let process = launch(Launch {
        argv: &argv,
        environment: &[],
        directory: Path::new("/"),
        account: None,
        session: false,
        cgroups: &[],
        output: File::from(OwnedFd::from(writer)),
    })?;
    // Events may have been missed while no `virsh` was listening.
    notify_subscribers(uri, |_| true);
    let mut timed_out = false;
    for line in BufReader::new(reader).lines().map_while(Result::ok) {
        timed_out |= line == "event loop timed out";
        if let Some(domain) = event_domain(&line) {
            notify_subscribers(uri, |guest| guest == domain);
        }
    }
    process.terminate(EXIT_TIMEOUT);
    Ok(timed_out)
}

/// Notifies the subscribers of the guests that match.
fn notify_subscribers(uri: &str, concerns: impl Fn(&str) -> bool) {
    for (_, notify) in lock(&LISTENERS).get(uri).into_iter().flatten().filter(|(guest, _)| concerns(guest)) {
        notify.upgrade().iter().for_each(|notify| notify.notify_one());
    }
}

/// Returns the domain name in a line such as
/// `event 'lifecycle' for domain 'web1': Suspended I/O Error`.
fn event_domain(line: &str) -> Option<&str> {
    line.split_once(" for domain '")?.1.split_once("': ").map(|(domain, _)| domain)
}

#[cfg(test)]
mod tests {
    use super::event_domain;

    #[test]
    fn domain_name_is_parsed_from_an_event() {
        assert_eq!(event_domain("event 'lifecycle' for domain 'web1': Suspended I/O Error"), Some("web1"));
        assert_eq!(event_domain("events received: 6"), None);
    }
}
