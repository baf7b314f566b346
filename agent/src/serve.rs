//! The main thread's work while the core runs: control socket, HTTP, signals, and what comes after the end.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::bail;
use tokio::sync::{mpsc, oneshot};

use super::{
    alerts,
    backend::Handle,
    driver::{Ended, LOG_WITHIN},
    early_reload,
    inputs::{Input, Request},
    local_health,
    notify::{self, Notifications},
    restart::{self, RestartRequest, Restarter},
    sd_notify, shutdown_drain,
};
use baton_api::{control::ControlSocket, http::HttpServer};
use baton_host::causes::causes;

/// How long an orderly stop may take, the stops of resources apart.
const STOP_WITHIN: Duration = Duration::from_nanos(LOG_WITHIN);
/// How long the core thread may take to end after that.
const END_WITHIN: Duration = Duration::from_secs(2);

/// How long the agent waits for the core's first answer before it reports that it has started.
const READY_WITHIN: Duration = Duration::from_millis(500);

/// How often, and after which pauses, a reload is tried that came before the agent could have carried it out.
const EARLY_TRIES: u32 = 10;
const EARLY_PAUSE: Duration = Duration::from_secs(1);

/// The interval between attempts to open the metrics listener.
const LISTEN_RETRY: Duration = Duration::from_secs(2);

/// What comes after the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Nothing: the process ends.
    End,
    /// The program is executed again.
    Restart,
}

/// Serves until the core ends, or a signal or an order ends it.
pub(super) fn serve(
    handle: Arc<Handle>,
    follower: impl Future<Output = ()> + Send + 'static,
    mut end: oneshot::Receiver<anyhow::Result<Ended>>,
    restarter: &Restarter,
    mut wanted: mpsc::UnboundedReceiver<RestartRequest>,
) -> anyhow::Result<Next> {
    let (config, history, driver) = (&Arc::clone(&handle.config), handle.history.clone(), handle.driver.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        tokio::spawn(local_health::monitor(Arc::clone(&handle.health), Arc::clone(config)));
        tokio::spawn(follower);
        let notifications = Notifications::start(Arc::clone(config), history, driver.clone());
        let mut control = ControlSocket::bind(&config.socket())?;
        if let Some(Err(error)) = config.this.status_group.as_ref().map(|group| control.allow_read_access(group)) {
            handle.health.set("status_group", Some(format!("only root can read the status: {}", causes(&error))));
        }
        tokio::spawn(control.serve(Arc::clone(&handle)));
        tokio::spawn(alerts::run(Arc::clone(&handle)));
        if let Some(address) = config.this.metrics {
            tokio::spawn(serve_http(address, Arc::clone(&handle)));
        }
        use tokio::signal::unix::{SignalKind, signal};
        let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let mut hang_up = signal(SignalKind::hangup())?;
        let handle_for_readiness = Arc::clone(&handle);
        tokio::spawn(async move {
            // A core that fails at once ends the process first. One that waits for the other members is running.
            drop(tokio::time::timeout(READY_WITHIN, handle_for_readiness.ask(Request::Status)).await);
            sd_notify::ready();
        });
        // One that came earlier may be about a configuration that is newer than the one that was read.
        let mut early = if early_reload::take_received() { EARLY_TRIES } else { 0 };
        loop {
            let reload = || RestartRequest { within: restart::DEFAULT_TIMEOUT, exit: false, reply: None };
            let restart = tokio::select! {
                ended = &mut end => return outcome(ended, Next::End),
                _ = term.recv() => break,
                _ = int.recv() => break,
                Some(wanted) = wanted.recv() => wanted,
                _ = hang_up.recv() => reload(),
                // An agent that has only just started refuses.
                () = tokio::time::sleep(EARLY_PAUSE), if early > 0 => {
                    early -= 1;
                    reload()
                }
            };
            let next = if restart.exit { Next::End } else { Next::Restart };
            if let Some(request) = restarter.prepare(restart, &driver, &handle.recorder).await
                && driver.send(Input::Request(request)).is_ok()
            {
                return match tokio::time::timeout(STOP_WITHIN + END_WITHIN, &mut end).await {
                    Ok(ended) => outcome(ended, next),
                    Err(_late) => {
                        bail!("the core thread did not stop in time for the reload; the lease will expire")
                    }
                };
            }
        }
        let (done, is_done) = oneshot::channel();
        let within = super::settings::stop_timeout(config);
        let limit = Duration::from_nanos(within);
        let drain_limit = Duration::from_nanos(config.this.shutdown_drain_timeout_ns);
        sd_notify::stopping(drain_limit + limit + notify::stop_limit(config) + 2 * END_WITHIN);
        // A second signal skips the drain.
        tokio::select! {
            ended = &mut end => return outcome(ended, Next::End),
            () = shutdown_drain::run(&handle) => {}
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        if driver.send(Input::Request(Request::Stop { done, within })).is_ok() {
            // An error means that the driver has ended: then its end says how.
            drop(tokio::time::timeout(limit + END_WITHIN, is_done).await);
        }
        let ended = tokio::time::timeout(END_WITHIN, &mut end).await;
        notifications.stop().await;
        match ended {
            Ok(ended) => outcome(ended, Next::End),
            Err(_late) => bail!("the core thread did not stop in time; the lease will expire"),
        }
    });
    runtime.shutdown_background();
    outcome
}

/// Serves the metrics and the status page. The listener is optional, so a failure is reported and retried.
async fn serve_http(address: SocketAddr, handle: Arc<Handle>) {
    const SUBJECT: &str = "metrics listener";
    loop {
        let served = async {
            let http = HttpServer::bind(address).await?;
            handle.health.set(SUBJECT, None);
            http.serve(Arc::clone(&handle)).await
        };
        let problem = served.await.err().map(|error| {
            format!(
                "cannot serve metrics on {address}: {error}; free the port or change `metrics` (Baton keeps retrying)"
            )
        });
        handle.health.set(SUBJECT, problem);
        tokio::time::sleep(LISTEN_RETRY).await;
    }
}

/// How the process ends; `restart`: what comes after a restart's end.
fn outcome(ended: Result<anyhow::Result<Ended>, oneshot::error::RecvError>, restart: Next) -> anyhow::Result<Next> {
    match ended {
        Ok(Ok(Ended::Stopped)) => Ok(Next::End),
        Ok(Ok(Ended::Restarting)) => Ok(restart),
        Ok(Ok(Ended::Halted(reason))) => bail!(reason),
        Ok(Err(error)) => Err(error),
        Err(_gone) => bail!("the core thread exited unexpectedly; see the preceding log lines"),
    }
}
