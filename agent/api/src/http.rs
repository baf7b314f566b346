//! HTTP, read-only: `/metrics` for Prometheus, `/status` as JSON, `/` as a page for people, which `/live` keeps up to date.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    body::Body,
    extract::{DefaultBodyLimit, Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::get,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{net::TcpListener, time::timeout};

use super::{Backend, limit::Limited, page, page_cache::PageCache};
use baton_host::shown;
use baton_telemetry::metrics::{self, Format};

/// Connections at once. Those of open pages have a bound of their own, which leaves room for others.
const CONNECTIONS_MAX: usize = 96;
/// How long a connection may last, however busy: a scraper opens a new one.
const LIFE: Duration = Duration::from_secs(60);
/// How long the agent may take to answer.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(5);

/// What the page may load: its own style and script.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'";

/// The open HTTP port.
#[derive(Debug)]
pub struct Http {
    listener: TcpListener,
}

impl Http {
    /// Opens the port. Must run in a tokio runtime.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { listener: TcpListener::bind(address).await? })
    }

    /// Where it listens.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves for as long as it is polled.
    pub async fn serve<B: Backend>(self, backend: Arc<B>) -> io::Result<()> {
        let page_cache = Arc::new(PageCache::new(Arc::clone(&backend)));
        let pages = Router::new().route("/", get(document::<B>)).route("/live", get(live::<B>));
        let routes = Router::new()
            .merge(pages.with_state(Arc::clone(&page_cache)))
            .route("/live.js", get(script))
            .route("/status", get(status::<B>))
            .route("/metrics", get(metrics::<B>))
            .route_layer(middleware::from_fn_with_state(Arc::clone(&backend), require_formed::<B>))
            .layer(DefaultBodyLimit::max(0))
            .with_state(backend);
        let served = axum::serve(Limited::new(self.listener, CONNECTIONS_MAX, LIFE), routes);
        tokio::select! {
            ended = served => ended,
            () = page_cache.publish() => Ok(()),
        }
    }
}

/// Names the missing members while the cluster is being formed, instead of letting the request time out.
async fn require_formed<B: Backend>(State(backend): State<Arc<B>>, request: Request, next: Next) -> Response {
    match backend.formed().await {
        Ok(()) => next.run(request).await,
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

/// The agent is up, but the part that knows is not answering.
fn late() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the agent did not respond in time\n").into_response()
}

/// The same without what checks and other programs said: nobody knows what is in it, and anybody may read here.
fn public<T: Serialize + DeserializeOwned>(told: &T) -> serde_json::Result<T> {
    fn hide(value: &mut Value) {
        match value {
            Value::String(text) => *text = shown::without_quotes(text),
            Value::Array(values) => values.iter_mut().for_each(hide),
            Value::Object(fields) => fields.values_mut().for_each(hide),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let mut value = serde_json::to_value(told)?;
    hide(&mut value);
    serde_json::from_value(value)
}

fn unwritten(error: &serde_json::Error) -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the status: {error}\n")).into_response()
}

async fn status<B: Backend>(State(backend): State<Arc<B>>) -> Response {
    match timeout(ANSWER_TIME, backend.status()).await {
        Ok(report) => match public(&report) {
            Ok(report) => Json(report).into_response(),
            Err(error) => unwritten(&error),
        },
        Err(_late) => late(),
    }
}

async fn document<B: Backend>(State(page_cache): State<Arc<PageCache<B>>>) -> Response {
    match page_cache.document().await {
        // Nothing from elsewhere: the browser may hold the page to that.
        Some(page) => ([(header::CONTENT_SECURITY_POLICY, POLICY)], Html(page)).into_response(),
        None => late(),
    }
}

async fn script() -> Response {
    ([(header::CONTENT_TYPE, "text/javascript")], page::SCRIPT).into_response()
}

/// What changes on an open page. It says which edition it has, and a browser that comes back by itself says so in its own way.
async fn live<B: Backend>(State(page_cache): State<Arc<PageCache<B>>>, uri: Uri, headers: HeaderMap) -> Response {
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let since = last.or_else(|| uri.query()?.strip_prefix("since="));
    match page_cache.follow(since.and_then(|number| number.parse().ok()).unwrap_or(0)) {
        Some(pieces) => {
            let kind = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
            (kind, Body::from_stream(pieces)).into_response()
        }
        None => (StatusCode::SERVICE_UNAVAILABLE, "too many status pages are open\n").into_response(),
    }
}

async fn metrics<B: Backend>(State(backend): State<Arc<B>>, headers: HeaderMap) -> Response {
    let format = Format::accepted(headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()));
    let Ok(snapshot) = timeout(ANSWER_TIME, backend.metrics()).await else {
        return late();
    };
    match metrics::render(&snapshot, &backend.history().stats(), format) {
        Ok(text) => ([(header::CONTENT_TYPE, format.content_type())], text).into_response(),
        Err(e) => (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the metrics: {e}\n")).into_response(),
    }
}
