//! The read-only HTTP server.
//!
//! It serves `/metrics` for Prometheus, `/status` as JSON, `/owner/GROUP` for load balancers, and
//! the status page at `/`, which receives updates from `/live`.

mod limit;
mod page;
mod page_cache;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    body::Body,
    extract::{DefaultBodyLimit, Path, RawQuery, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::get,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{net::TcpListener, time::timeout};

use self::{limit::LimitedListener, page_cache::PageCache};
use crate::{Backend, RequestError};
use baton_host::{
    secrets,
    workers::{self, Requests},
};
use baton_telemetry::metrics::{self, Format};
use baton_types::ids::GroupId;

/// The maximum number of concurrent connections. Open status pages have a lower limit, which leaves
/// capacity for other clients.
const CONNECTIONS_MAX: usize = 96;
/// The maximum age of a connection, even of an active one. Scrapers reconnect.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// How long the agent may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Allows the page to load only its own style and script.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'";

#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
}

impl HttpServer {
    /// Binds the port. Must be called in a tokio runtime.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { listener: TcpListener::bind(address).await? })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves requests until the future is dropped.
    pub async fn serve<B: Backend>(self, backend: Arc<B>) -> io::Result<()> {
        let page_cache = Arc::new(PageCache::new(Arc::clone(&backend)));
        let pages = Router::new().route("/", get(document::<B>)).route("/live", get(live_updates::<B>));
        let routes = Router::new()
            .merge(pages.with_state(Arc::clone(&page_cache)))
            .route("/live.js", get(script))
            .route("/status", get(status::<B>))
            .route("/owner/{group}", get(owner::<B>))
            .route("/metrics", get(metrics::<B>))
            .route_layer(middleware::from_fn_with_state(Arc::clone(&backend), require_formed::<B>))
            .layer(middleware::from_fn_with_state(Requests::of_this_worker(), supervise))
            .layer(DefaultBodyLimit::max(0))
            .with_state(backend);
        let served = axum::serve(LimitedListener::new(self.listener, CONNECTIONS_MAX, CONNECTION_LIFETIME), routes);
        tokio::select! {
            ended = served => ended,
            () = page_cache.publish() => Ok(()),
        }
    }
}

async fn supervise(State(requests): State<Requests>, request: Request, next: Next) -> Response {
    requests.run(Box::pin(next.run(request))).await.unwrap_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn unavailable(error: RequestError) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response()
}

async fn in_time<T>(response: impl Future<Output = Result<T, RequestError>>) -> Result<T, Response> {
    timeout(RESPONSE_TIMEOUT, response).await.map_err(|_late| timeout_response())?.map_err(unavailable)
}

/// Names the missing members while the cluster is being formed, instead of letting the request time
/// out.
async fn require_formed<B: Backend>(State(backend): State<Arc<B>>, request: Request, next: Next) -> Response {
    match backend.ensure_formed().await {
        Ok(()) => next.run(request).await,
        Err(error) => unavailable(error),
    }
}

/// The response for when the server is running but the agent's core does not respond.
fn timeout_response() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the agent did not respond in time\n").into_response()
}

/// Returns a copy without the output of checks and other commands. That output may contain secrets,
/// and HTTP access is not authenticated.
fn redact<T: Serialize + DeserializeOwned>(original: &T) -> serde_json::Result<T> {
    fn redact_value(value: &mut Value) {
        match value {
            Value::String(text) => *text = secrets::strip_quoted_output(text),
            Value::Array(values) => values.iter_mut().for_each(redact_value),
            Value::Object(fields) => fields.values_mut().for_each(redact_value),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let mut value = serde_json::to_value(original)?;
    redact_value(&mut value);
    serde_json::from_value(value)
}

fn encoding_error_response(error: &serde_json::Error) -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the status: {error}\n")).into_response()
}

async fn status<B: Backend>(State(backend): State<Arc<B>>) -> Response {
    match in_time(backend.status()).await {
        Ok(report) => match redact(&report) {
            Ok(report) => Json(report).into_response(),
            Err(error) => encoding_error_response(&error),
        },
        Err(response) => response,
    }
}

/// Responds with 200 only on the node that holds the lease and runs the group.
async fn owner<B: Backend>(State(backend): State<Arc<B>>, Path(name): Path<String>) -> Response {
    let config = backend.config();
    let (code, text) = match config.shared.groups.get(&GroupId::new(&name)) {
        Some(group) if backend.serves_here(&group.id) => {
            if !group.is_announced() {
                workers::HTTP.set_leads_clients();
            }
            (StatusCode::OK, "owner\n")
        }
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "not the owner\n"),
        None => (StatusCode::NOT_FOUND, "no such group\n"),
    };
    (code, [(header::CACHE_CONTROL, "no-store")], text).into_response()
}

async fn document<B: Backend>(State(page_cache): State<Arc<PageCache<B>>>) -> Response {
    match page_cache.document().await {
        // The page loads nothing from other origins, and the browser can enforce that.
        Some(page) => ([(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)], Html(page)).into_response(),
        None => timeout_response(),
    }
}

async fn script() -> Response {
    ([(header::CONTENT_TYPE, "text/javascript")], page::SCRIPT).into_response()
}

/// Streams updates to an open page. The page passes its revision in `since`, and a browser that
/// reconnects automatically passes it in `Last-Event-ID`.
async fn live_updates<B: Backend>(
    State(page_cache): State<Arc<PageCache<B>>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let since = last.or_else(|| query.as_deref()?.strip_prefix("since="));
    match page_cache.subscribe(since.and_then(|number| number.parse().ok()).unwrap_or(0)) {
        Some(chunks) => {
            let kind = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
            (kind, Body::from_stream(chunks)).into_response()
        }
        None => (StatusCode::SERVICE_UNAVAILABLE, "too many status pages are open\n").into_response(),
    }
}

async fn metrics<B: Backend>(State(backend): State<Arc<B>>, headers: HeaderMap) -> Response {
    let format = Format::from_accept_header(headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()));
    let snapshot = match in_time(backend.overview()).await {
        Ok((_, snapshot)) => snapshot,
        Err(response) => return response,
    };
    match metrics::render(&snapshot, &backend.history().stats(), format) {
        Ok(text) => ([(header::CONTENT_TYPE, format.content_type())], text).into_response(),
        Err(e) => (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the metrics: {e}\n")).into_response(),
    }
}
