//! Keeps the HTTP server running.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::admin::AdminService;
use baton_api::http::HttpServer;
use baton_cluster::health::catalog;

/// The interval between attempts to open the metrics listener.
const LISTEN_RETRY: Duration = Duration::from_secs(2);

/// Serves the metrics and the status page. The listener is optional, so a failure is reported and
/// retried.
pub async fn serve(service: Arc<AdminService>) {
    let Some(address) = service.store.config().this.metrics else { return std::future::pending().await };
    loop {
        let served = async {
            let http = HttpServer::bind(address).await?;
            service.health.set(&catalog::METRICS_LISTENER, None);
            http.serve(Arc::clone(&service)).await
        };
        let problem = served.await.err().map(|error| {
            format!(
                "cannot serve metrics on {address}: {error}; free the port or change `metrics` (Baton keeps retrying)"
            )
        });
        service.health.set(&catalog::METRICS_LISTENER, problem);
        sleep(LISTEN_RETRY).await;
    }
}
