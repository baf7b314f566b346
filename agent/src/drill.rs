//! The agent's part in `baton drill`: it measures as a client, or simulates a fault of its node.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::sleep;
use tracing::error;

use crate::{
    lifecycle::{executable::Executable, reconfigure::Reconfigurer},
    reports::Reports,
};
use baton_api::drill;
use baton_cluster::ids::Incarnation;
use baton_config::duration;
use baton_host::{lock, pause, tasks};
use baton_probe::Meter;
use baton_rollout::{
    drill::{DrillRequest, Fault},
    protocol::MemberReply,
};
use baton_serving::{configuration::active::ConfigStore, node::in_time};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// No fault or measurement lasts longer, whatever the request says.
const LENGTH_MAX: Duration = Duration::from_secs(300);
/// The time for the reply and the event to leave before the agent stops.
const REPLY_TIME: Duration = Duration::from_millis(200);

pub struct Drills {
    pub reports: Arc<dyn Reports>,
    pub store: ConfigStore,
    pub recorder: Recorder,
    pub reconfigurer: Arc<Reconfigurer>,
    pub executable: Executable,
    pub meter: Mutex<Option<Meter>>,
}

impl Drills {
    pub async fn execute(self: &Arc<Self>, request: DrillRequest) -> Result<MemberReply> {
        match request {
            DrillRequest::Listeners => {
                return Ok(MemberReply::Listeners(baton_probe::listeners(&self.store.config())?));
            }
            DrillRequest::Read => {
                let measurement = lock(&self.meter).as_ref().and_then(Meter::read);
                return measurement.map(MemberReply::Measurement).context("its measurement has ended");
            }
            DrillRequest::Measure { target, limit_ns } => {
                let is_vip = self.store.config().shared.vip_addresses().any(|vip| vip == target.address);
                ensure!(is_vip, "{} is not a VIP", target.address);
                ensure!(baton_probe::responds(target).await, "{target} gets no response");
                *lock(&self.meter) = Some(Meter::start(target, Duration::from_nanos(limit_ns).min(LENGTH_MAX))?);
            }
            DrillRequest::Finish => *lock(&self.meter) = None,
            DrillRequest::Simulate { fault, length_ns, incarnation } => {
                self.check_tolerance(incarnation).await?;
                let (what, successor) = match fault {
                    Fault::Pause => ("pause", None),
                    Fault::Crash => ("crash", Some(self.successor()?)),
                };
                let node = self.store.config().this.name.to_string();
                let text = format!("a drill simulates a {what} of {node} for {}", duration::brief(length_ns));
                self.recorder.notice(Notice::for_node(NoticeKind::Drill, node, text));
                tasks::spawn(Arc::clone(self).simulate(Duration::from_nanos(length_ns).min(LENGTH_MAX), successor));
            }
        }
        Ok(MemberReply::Done)
    }

    async fn check_tolerance(&self, incarnation: Incarnation) -> Result<()> {
        let config = self.store.config();
        let status = in_time(self.reports.status()).await??;
        ensure!(status.incarnation == incarnation, "its agent has restarted in the meantime");
        ensure!(status.lease.enforced, "it has no gate, so it would keep serving beside the new owner");
        ensure!(pause::is_possible(), "its agent is process 1 and cannot stop itself; run the container with `--init`");
        match drill::obstacle(&status, &status.node).or(drill::lasting_effect(&config.shared, &status, &status.node)) {
            Some(reason) => bail!(reason),
            None => Ok(()),
        }
    }

    /// Returns the agent that starts after a crash. It must not load an edit that nobody has applied.
    fn successor(&self) -> Result<Executable> {
        ensure!(self.executable.is_running(), "its binary has been replaced; run `baton reload` there first");
        self.executable.with_config(&self.store.config())
    }

    /// Clients lose a real machine immediately, and not when its lease expires, so the VIPs are blocked first.
    async fn simulate(self: Arc<Self>, length: Duration, successor: Option<Executable>) {
        sleep(REPLY_TIME).await;
        let fault = || {
            pause::pause(length)?;
            successor.map_or(Ok(()), |successor| Err(successor.execute()))
        };
        if let Err(error) = self.reconfigurer.with_blocked_vips(fault).await.flatten() {
            error!(error = format!("{error:#}"), "the simulated fault has failed");
        }
    }
}
