//! Reports a keepalived that manages one of the VIPs while this agent serves.

use std::{path::Path, sync::Arc, time::Duration};

use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{configuration::active::ConfigStore, health::local::LocalHealth};
use baton_cluster::health::catalog;
use baton_host::workers;
use baton_import::keepalived::installed::Running;

/// Examining all processes is expensive, so it is done only this often, or when a PID file appears.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(2);
const PID_FILES: [&str; 2] = ["/run/vrrp.pid", "/run/keepalived/vrrp.pid"];
/// keepalived does not wait for its last notify script.
const SCRIPT_TIME: Duration = Duration::from_secs(1);

/// Publishes the conflict for as long as it lasts, and notifies `exited` when that keepalived has exited.
pub async fn watch(store: ConfigStore, health: Arc<LocalHealth>, exited: &Notify) {
    if store.config().is_trial() {
        return std::future::pending().await;
    }
    let written = || PID_FILES.map(|file| Path::new(file).metadata().and_then(|it| it.modified()).ok());
    loop {
        let before = written();
        let config = store.config();
        let Some((running, vip)) = workers::blocking(move || Running::with_vip_of(&config.shared)).await else {
            health.set(&catalog::OLD_DAEMON_RUNNING, None);
            let deadline = Instant::now() + SEARCH_INTERVAL;
            while Instant::now() < deadline && written() == before {
                workers::ticks(INTERVAL).await;
            }
            continue;
        };
        let text = format!("keepalived is running with the same VIP {vip}; run `systemctl disable --now keepalived`");
        health.set(&catalog::OLD_DAEMON_RUNNING, Some(text));
        let has_exited = matches!(timeout(INTERVAL, running.main.exited()).await, Ok(Ok(())));
        sleep(SCRIPT_TIME).await;
        if has_exited || running.main.has_exited() {
            exited.notify_one();
        }
    }
}
