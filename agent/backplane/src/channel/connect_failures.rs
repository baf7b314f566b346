//! Tracks why connections to a peer fail. A persistent cause is logged once and shown in the
//! status.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::Mutex,
    time::{Duration, Instant},
};

use super::handshake::HandshakeError;
use baton_host::lock;
use baton_types::ids::VoterId;

/// Shorter failures, such as a restart of the peer, are not reported.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// The current outage of one link.
#[derive(Debug)]
struct LinkFailure {
    cause: String,
    since: Instant,
    /// The causes that have been logged during this outage. Attempts often alternate between two
    /// causes.
    logged: BTreeSet<String>,
    /// Number of failed attempts during this outage.
    failures: u64,
}

/// The connection failures for one peer, by link.
#[derive(Debug, Default)]
pub(super) struct ConnectFailures(Mutex<BTreeMap<usize, LinkFailure>>);

impl ConnectFailures {
    /// Records a failed attempt.
    pub fn record(&self, peer: VoterId, link: usize, remote: SocketAddr, cause: String) {
        let mut links = lock(&self.0);
        let now = Instant::now();
        let known = links.entry(link).or_insert_with(|| LinkFailure {
            cause: cause.clone(),
            since: now,
            logged: BTreeSet::new(),
            failures: 0,
        });
        known.failures += 1;
        if known.cause != cause {
            (known.cause, known.since) = (cause, now);
        }
        if known.since.elapsed() >= REPORT_AFTER && known.logged.insert(known.cause.clone()) {
            let (member, error) = (peer.name(), &known.cause);
            tracing::warn!(%member, link = link + 1, address = %remote, %error, "cannot connect to member");
        }
    }

    /// Records that the link is connected.
    pub fn clear(&self, peer: VoterId, link: usize) {
        if let Some(known) = lock(&self.0).remove(&link).filter(|known| !known.logged.is_empty()) {
            tracing::info!(member = %peer.name(), backplane_link = link + 1, failed_attempts = known.failures, "reconnected to member");
        }
    }

    /// Returns the cause of the first link whose failure has lasted for [`REPORT_AFTER`].
    pub fn persistent_cause(&self) -> Option<String> {
        lock(&self.0).values().find(|known| known.since.elapsed() >= REPORT_AFTER).map(|known| known.cause.clone())
    }
}

/// Describes an error from connect(2) and what to check.
pub(super) fn describe_connect_error(error: &io::Error, remote: SocketAddr) -> String {
    let port = remote.port();
    match error.kind() {
        io::ErrorKind::ConnectionRefused => format!(
            "connection refused; start the agent on that member, or check \
                     whether a firewall rejects TCP port {port}"
        ),
        io::ErrorKind::TimedOut => format!(
            "connection timed out; the machine or the link is down, its address has changed, or a firewall drops \
             TCP port {port} (check `nft list ruleset` on both machines)"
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

/// Describes a handshake error and its likely cause.
pub(super) fn describe_handshake_error(error: &HandshakeError) -> String {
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
        let of = |kind: io::ErrorKind| describe_connect_error(&kind.into(), remote);
        assert!(of(io::ErrorKind::TimedOut).contains("a firewall drops TCP port 7420"));
        assert!(of(io::ErrorKind::ConnectionRefused).contains("start the agent on that member"));
        assert!(
            describe_handshake_error(&HandshakeError::Io(io::ErrorKind::UnexpectedEof.into()))
                .contains("different cluster key")
        );
    }

    #[test]
    fn causes_and_failures_are_remembered_until_the_link_is_connected() {
        let (failures, remote) = (ConnectFailures::default(), "192.0.2.1:7420".parse().unwrap());
        let fail = |cause: &str| failures.record(VoterId(2), 0, remote, cause.to_owned());
        fail("timed out");
        lock(&failures.0).get_mut(&0).unwrap().since -= REPORT_AFTER;
        for cause in ["timed out", "no route", "timed out"] {
            fail(cause);
        }
        assert_eq!(lock(&failures.0)[&0].logged, BTreeSet::from(["timed out".to_owned()]));
        assert_eq!(lock(&failures.0)[&0].failures, 4);
        failures.clear(VoterId(2), 0);
        assert!(lock(&failures.0).is_empty());
    }

    #[test]
    fn only_persistent_failures_are_shown() {
        let (failures, remote) = (ConnectFailures::default(), "192.0.2.1:7420".parse().unwrap());
        failures.record(VoterId(2), 0, remote, "no answer".to_owned());
        assert_eq!(failures.persistent_cause(), None);
        if let Some(known) = lock(&failures.0).get_mut(&0) {
            known.since -= REPORT_AFTER;
        }
        failures.record(VoterId(2), 0, remote, "no answer".to_owned());
        assert_eq!(failures.persistent_cause().as_deref(), Some("no answer"));
        failures.clear(VoterId(2), 0);
        assert_eq!(failures.persistent_cause(), None);
    }
}
