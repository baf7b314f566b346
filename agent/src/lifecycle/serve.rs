//! The main thread's loop: it handles signals and reloads.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    reload::{DEFAULT_TIMEOUT, Method, ReloadRequest, Reloader},
    sd_notify, shutdown_drain,
};
use crate::admin::AdminService;
use baton_cluster::ids::Nanos;
use baton_host::{early_reload, tasks};
use baton_node::{Exit, RELEASE_TIMEOUT};
use baton_serving::{
    node::settings,
    notify::{self, Notifications},
};

/// How long the core thread may take to exit after its own timeout.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the agent waits for the first snapshot before it reports that it has started.
const READY_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of attempts at a reload that was requested during the start, and the delay before
/// each.
const EARLY_ATTEMPTS: u32 = 10;
const EARLY_DELAY: Duration = Duration::from_secs(1);

/// What the process does after the agent has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Exit,
    /// Exits, while the restart helper waits this long for the next agent.
    HandOver(Nanos),
    /// Executes the next agent, for which the restart helper waits this long.
    Execute(Nanos),
}

/// Serves until the core thread exits, or a signal or a request makes it exit.
pub async fn serve(
    service: Arc<AdminService>,
    reloader: &Reloader,
    notifications: &Notifications,
    mut reloads: mpsc::UnboundedReceiver<ReloadRequest>,
    mut exit: oneshot::Receiver<anyhow::Result<Exit>>,
) -> anyhow::Result<Next> {
    let node = service.node.clone();
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut hangup = signal(SignalKind::hangup())?;
    tasks::spawn(async move {
        // A core that fails immediately ends the process first. One that waits for the other
        // members is ready.
        drop(timeout(READY_TIMEOUT, node.snapshot()).await);
        sd_notify::ready();
    });
    // A SIGHUP during the start may be for a newer file than the one that was read.
    let mut early_attempts = if early_reload::take_received() { EARLY_ATTEMPTS } else { 0 };
    loop {
        let request = tokio::select! {
            result = &mut exit => return next_step(result, Next::Exit),
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            Some(request) = reloads.recv() => Some(request),
            _ = hangup.recv() => None,
            () = sleep(EARLY_DELAY), if early_attempts > 0 => {
                early_attempts -= 1;
                None
            }
        };
        let by_signal = [Method::InProcess, Method::Restart { timeout: DEFAULT_TIMEOUT, exit: false }];
        let attempts = request.map_or_else(
            || by_signal.map(|method| ReloadRequest { method, config: None, reply: None }).into(),
            |it| vec![it],
        );
        for request in attempts {
            let method = request.method;
            let succeeded = tokio::select! {
                biased;
                succeeded = reloader.handle(request) => succeeded,
                result = &mut exit => return next_step(result, Next::Exit),
            };
            match method {
                _ if !succeeded => {}
                Method::InProcess => {
                    early_attempts = 0;
                    break;
                }
                Method::Restart { exit: exits, timeout: within } => {
                    let result = timeout(Duration::from_nanos(RELEASE_TIMEOUT) + EXIT_TIMEOUT, exit).await;
                    let result =
                        result.context("the core thread did not stop in time for the reload; the lease will expire")?;
                    return next_step(result, if exits { Next::HandOver(within) } else { Next::Execute(within) });
                }
            }
        }
    }
    drop(reloads);
    let config = service.store.config();
    let stop_timeout = settings::stop_timeout(&config);
    let limit = Duration::from_nanos(stop_timeout) + 2 * EXIT_TIMEOUT;
    sd_notify::stopping(
        Duration::from_nanos(config.this.shutdown_drain_timeout_ns) + limit + notify::stop_limit(&config),
    );
    let tables = reloader.kernel.tables();
    // A second signal skips the drain.
    tokio::select! {
        result = &mut exit => return next_step(result, Next::Exit),
        () = shutdown_drain::run(&service, &tables) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    service.node.stop(stop_timeout);
    let result = timeout(limit, exit).await;
    notifications.stop(&config).await;
    next_step(result.context("the core thread did not stop in time; the lease will expire")?, Next::Exit)
}

fn next_step(
    result: Result<anyhow::Result<Exit>, oneshot::error::RecvError>,
    after_restart: Next,
) -> anyhow::Result<Next> {
    match result.context("the core thread exited unexpectedly; see the preceding log lines")?? {
        Exit::Stopped => Ok(Next::Exit),
        Exit::Restarting => Ok(after_restart),
        Exit::Rejoin => {
            let reason = "both nodes have run alone; restarting to take the other node's state".to_owned();
            Err(baton_serving::node::StartAgain(reason).into())
        }
        Exit::Failed(reason) => bail!(reason),
    }
}
