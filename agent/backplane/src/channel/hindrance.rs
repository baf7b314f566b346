//! Why a peer cannot be connected, in words: logged once when it lasts, and shown in the status.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use super::handshake::HandshakeError;
use baton_cluster::ids::VoterId;

/// A restart takes less, and is not worth a line.
const LASTS: Duration = Duration::from_secs(5);

/// What is known of one link.
#[derive(Debug)]
struct Hindrance {
    why: String,
    since: Instant,
    /// The causes that have been logged during this outage. Attempts often alternate between two causes.
    logged: BTreeSet<String>,
    /// Number of failed attempts during this outage.
    failures: u64,
}

/// What keeps this machine from one peer, by link.
#[derive(Debug, Default)]
pub(super) struct Hindrances(Mutex<BTreeMap<usize, Hindrance>>);

impl Hindrances {
    fn links(&self) -> MutexGuard<'_, BTreeMap<usize, Hindrance>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An attempt has failed.
    pub fn note(&self, peer: VoterId, link: usize, remote: SocketAddr, why: String) {
        let mut links = self.links();
        let now = Instant::now();
        let known = links.entry(link).or_insert_with(|| Hindrance {
            why: why.clone(),
            since: now,
            logged: BTreeSet::new(),
            failures: 0,
        });
        known.failures += 1;
        if known.why != why {
            (known.why, known.since) = (why, now);
        }
        if known.since.elapsed() >= LASTS && known.logged.insert(known.why.clone()) {
            let (member, error) = (peer.name(), &known.why);
            tracing::warn!(%member, link = link + 1, address = %remote, %error, "cannot connect to member");
        }
    }

    /// The link is connected.
    pub fn over(&self, peer: VoterId, link: usize) {
        if let Some(known) = self.links().remove(&link).filter(|known| !known.logged.is_empty()) {
            tracing::info!(member = %peer.name(), backplane_link = link + 1, failed_attempts = known.failures, "reconnected to member");
        }
    }

    /// What lasts, of the first link that has something.
    pub fn lasting(&self) -> Option<String> {
        self.links().values().find(|known| known.since.elapsed() >= LASTS).map(|known| known.why.clone())
    }
}

/// Why connect(2) failed, and what to look at.
pub(super) fn of_connect(error: &io::Error, remote: SocketAddr) -> String {
    let port = remote.port();
    match error.kind() {
        io::ErrorKind::ConnectionRefused => format!(
            "connection refused; start the agent on that member (`systemctl start baton`), or check \
                     whether a firewall rejects TCP port {port}"
        ),
        io::ErrorKind::TimedOut => format!(
            "connection timed out; the machine or the link is down, or a firewall drops TCP port {port} \
                     (check `nft list ruleset` on both machines)"
        ),
        io::ErrorKind::PermissionDenied => {
            format!(
                "{error}; the local firewall blocks outgoing connections to TCP port {port} (check `nft list \
                     ruleset`)"
            )
        }
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
            format!("{error}; check `ip route get {}` and any firewall on the path", remote.ip())
        }
        _ => error.to_string(),
    }
}

/// Why a handshake failed.
pub(super) fn of_handshake(error: &HandshakeError) -> String {
    match error {
        HandshakeError::Io(_) => {
            "the peer closed the connection during the handshake, usually because of a different cluster key \
                 (compare `sha256sum` of `key_file`) or a different `name` in [cluster]"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_firewall_and_a_wrong_key_are_named() {
        let remote: SocketAddr = "192.0.2.1:7420".parse().unwrap();
        let of = |kind: io::ErrorKind| of_connect(&kind.into(), remote);
        assert!(of(io::ErrorKind::TimedOut).contains("a firewall drops TCP port 7420"));
        assert!(of(io::ErrorKind::ConnectionRefused).contains("start the agent on that member"));
        assert!(
            of_handshake(&HandshakeError::Io(io::ErrorKind::UnexpectedEof.into())).contains("different cluster key")
        );
    }

    #[test]
    fn causes_and_failures_are_remembered_until_the_link_is_connected() {
        let (hindrances, remote) = (Hindrances::default(), "192.0.2.1:7420".parse().unwrap());
        let fail = |why: &str| hindrances.note(VoterId(2), 0, remote, why.to_owned());
        fail("timed out");
        hindrances.links().get_mut(&0).unwrap().since -= LASTS;
        for why in ["timed out", "no route", "timed out"] {
            fail(why);
        }
        assert_eq!(hindrances.links()[&0].logged, BTreeSet::from(["timed out".to_owned()]));
        assert_eq!(hindrances.links()[&0].failures, 4);
        hindrances.over(VoterId(2), 0);
        assert!(hindrances.links().is_empty());
    }

    #[test]
    fn only_what_lasts_is_shown() {
        let (hindrances, remote) = (Hindrances::default(), "192.0.2.1:7420".parse().unwrap());
        hindrances.note(VoterId(2), 0, remote, "no answer".to_owned());
        assert_eq!(hindrances.lasting(), None);
        if let Some(known) = hindrances.links().get_mut(&0) {
            known.since -= LASTS;
        }
        hindrances.note(VoterId(2), 0, remote, "no answer".to_owned());
        assert_eq!(hindrances.lasting().as_deref(), Some("no answer"));
        hindrances.over(VoterId(2), 0);
        assert_eq!(hindrances.lasting(), None);
    }
}
