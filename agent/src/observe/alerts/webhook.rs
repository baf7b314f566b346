//! Posts alerts to an HTTP or HTTPS URL.
//!
//! Alertmanager compares `startsAt` and `endsAt` with its own clock: it silently treats an alert as
//! resolved if `endsAt` has passed. We therefore write both in the receiver's time, which we learn
//! from its `Date` header.

use std::{
    path::PathBuf,
    time::{Duration, Instant, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ureq::{
    Agent, Proxy,
    http::{StatusCode, header},
    unversioned::{
        resolver::DefaultResolver,
        transport::{Connector as _, DefaultConnector},
    },
};

use super::{Message, SEND_TIMEOUT, tls::TlsConnector};
use baton_cluster::time::nanos;
use baton_config::Tls;
use baton_host::{clock, tasks::spawn_blocking, url::HttpUrl};

/// A message whose timestamps were off by more than this is sent again with corrected ones.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// A receiver of alerts.
pub(super) struct Webhook {
    agent: Agent,
    url: HttpUrl,
    /// The receiver's wall clock at its last response, in nanoseconds, and when that response
    /// arrived.
    receiver_clock: Option<(u64, Instant)>,
}

impl Webhook {
    /// Creates a client. Without a `ca_file`, certificates are verified against the system's trust
    /// store.
    pub(super) fn new(url: HttpUrl, ca_file: Option<PathBuf>, proxy: Option<Proxy>) -> Self {
        // A redirect would turn the POST into a GET without the alerts, and the response would look
        // like a success.
        let config = Agent::config_builder()
            .timeout_global(Some(SEND_TIMEOUT))
            .max_redirects(0)
            .http_status_as_error(false)
            .max_idle_connections(0)
            .proxy(proxy)
            .build();
        let connector = DefaultConnector::new().chain(TlsConnector(ca_file.map_or(Tls::SystemRoots, Tls::CaFile)));
        let agent = Agent::with_parts(config, connector, DefaultResolver::default());
        Self { agent, url, receiver_clock: None }
    }

    /// Sends a message to Alertmanager. It counts as delivered only if the status is 2xx. Errors never contain the
    /// URL.
    pub(super) async fn send(&mut self, message: &Message<'_>) -> Result<(), String> {
        let (mut status, clock_error) = self.post(message.for_alertmanager(self.receiver_now())).await?;
        if clock_error > CLOCK_TOLERANCE {
            (status, _) = self.post(message.for_alertmanager(self.receiver_now())).await?;
        }
        check_status(status)
    }

    /// Like [`Self::send`], for a chat.
    pub(super) async fn send_text(&mut self, message: &Message<'_>) -> Result<(), String> {
        check_status(self.post(message.for_chat()).await?.0)
    }

    /// Sends one request. Returns the status, and by how much we had misjudged the receiver's
    /// clock.
    async fn post(&mut self, body: String) -> Result<(StatusCode, Duration), String> {
        let uri = self.url.request_uri().map_err(|error| format!("`url` {error}"))?;
        let mut request = self.agent.post(uri).content_type("application/json");
        if let Some(credentials) = self.url.credentials() {
            request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
        }
        let response = spawn_blocking(move || request.send(body).map(|r| r.into_parts().0))
            .await
            .map_err(|error| error.to_string())?
            .map_err(describe)?;
        let date = response.headers.get(header::DATE).and_then(|date| date.to_str().ok());
        let date = date.and_then(|date| httpdate::parse_http_date(date).ok()?.duration_since(UNIX_EPOCH).ok());
        let Some(date) = date.map(nanos) else { return Ok((response.status, Duration::ZERO)) };
        let clock_error = Duration::from_nanos(date.abs_diff(self.receiver_now()));
        self.receiver_clock = Some((date, Instant::now()));
        Ok((response.status, clock_error))
    }

    /// Estimates the receiver's wall clock. `Date` is rounded down, so the end of an alert is not
    /// in the future.
    fn receiver_now(&self) -> u64 {
        self.receiver_clock.map_or_else(clock::wall, |(date, received)| date.saturating_add(nanos(received.elapsed())))
    }
}

fn describe(error: ureq::Error) -> String {
    match error {
        // These errors can quote the URL.
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => "`url` is not a valid URL".to_owned(),
        ureq::Error::Timeout(_) => format!("no response within {} s", SEND_TIMEOUT.as_secs()),
        ureq::Error::Io(error) => error.to_string(),
        other => other.to_string(),
    }
}

fn check_status(status: StatusCode) -> Result<(), String> {
    if status.is_success() {
        Ok(())
    } else if status.is_redirection() {
        Err(format!("the receiver responded with HTTP {status}; redirects are not followed, so correct `url`"))
    } else {
        Err(format!("the receiver responded with HTTP {status}"))
    }
}
