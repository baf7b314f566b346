//! Keeps the journal of a trial, in `DATA_DIR/trial.json`.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use anyhow::Result;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Migration, network};
use crate::lifecycle::blocked_threads::write_in_time;
use baton_api::protocol::new_command_id;
use baton_cluster::{
    entry::{Cause, MoveReason},
    ids::{GroupId, VoterId},
    message::AdminRequest,
};
use baton_host::{clock, files::AtomicFile};
use baton_migration::history::{EventKind, Journal, TrialEvent};
use baton_netlink::watch::Watch;
use baton_node::Input;
use baton_serving::node::Snapshot;
use baton_telemetry::record::describe_cause;

pub(super) const FILE: &str = "trial.json";
/// After a crash, up to this much of the time during which the node had a VIP is missing.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// How long Baton's owner may differ from the old daemon's, which fails over later.
const ALIGN_AFTER: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Migration {
    pub(super) async fn observe(self: Arc<Self>) {
        // A history that cannot be read begins again.
        let saved = fs::read(self.config().this.data_dir.join(FILE)).unwrap_or_default();
        self.known().journal = serde_json::from_slice(&saved).unwrap_or_else(|_| Journal::new(clock::wall()));
        while let Err(error) = self.keep_journal().await {
            warn!(error = format!("{error:#}"), "the history of the trial has a gap");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn keep_journal(&self) -> Result<()> {
        self.known().journal.interrupt();
        let mut network = Watch::open()?;
        let mut snapshots = self.agent.node.subscribe();
        let mut owners = BTreeMap::new();
        let mut saved_at = Instant::now();
        let mut aligned_at = Instant::now();
        loop {
            let config = self.config();
            let held = network::groups_among(&config, network.addresses());
            let mut has_changed = self.known().journal.observe(clock::wall(), &held);
            self.known().held = held;
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.is_current()) {
                has_changed |= self.record_failovers(&snapshot, &mut owners);
                let elsewhere = self.owned_elsewhere(&snapshot);
                if elsewhere.is_empty() || aligned_at.elapsed() >= ALIGN_AFTER {
                    aligned_at = Instant::now();
                    self.attract(elsewhere).await;
                }
            }
            if has_changed || saved_at.elapsed() >= SAVE_INTERVAL {
                saved_at = Instant::now();
                let text = serde_json::to_vec(&self.known().journal)?;
                let write = move || AtomicFile::durable(&config.this.data_dir.join(FILE)).write(text);
                write_in_time(write).await.map_err(anyhow::Error::msg)??;
            }
            tokio::select! {
                event = network.next() => drop(event?),
                Ok(()) = snapshots.changed() => {}
                () = sleep(SAVE_INTERVAL) => {}
            }
        }
    }

    /// Records the groups that have come to this node. Returns whether there are any.
    fn record_failovers(&self, snapshot: &Snapshot, owners: &mut BTreeMap<GroupId, VoterId>) -> bool {
        let mut has_recorded = false;
        for (group, state) in &snapshot.core.state().groups {
            let Some(owner) = state.owner else { continue };
            let Some(previous) = owners.insert(group.clone(), owner) else { continue };
            let is_alignment = state.cause == Cause::Request && state.reason == MoveReason::Requested;
            if owner == snapshot.me() && previous != owner && !is_alignment {
                let cause = describe_cause(state.cause, state.reason).to_owned();
                let kind = EventKind::BatonFailover { from: snapshot.name(previous), to: snapshot.name(owner), cause };
                self.known().journal.add_failover(TrialEvent { wall_ns: clock::wall(), group: group.clone(), kind });
                has_recorded = true;
            }
        }
        has_recorded
    }

    /// Returns the groups that only this node serves, and that Baton would leave on another. The two daemons
    /// can be compared only if they start from the same owner.
    fn owned_elsewhere(&self, snapshot: &Snapshot) -> Vec<GroupId> {
        let known = self.known();
        let mut groups = Vec::new();
        for group in snapshot.config().shared.groups.values().filter(|group| known.held.contains(&group.id)) {
            let is_contested = known.peers.values().any(|heard| heard.report.held.contains(&group.id));
            if !group.failback && !is_contested && snapshot.owned_epoch(&group.id).is_none() {
                groups.push(group.id.clone());
            }
        }
        groups
    }

    /// Asks the cluster to make this node the owner. The caller looks at the outcome, and asks again.
    pub(super) async fn attract(&self, groups: Vec<GroupId>) {
        let to = self.config().this.id;
        let moves = groups.into_iter().map(|group| {
            let request = AdminRequest::Move { group, to, force: true };
            self.agent.node.request(|reply| Input::Request(new_command_id(), request, reply))
        });
        timeout(MOVE_TIMEOUT, futures::future::join_all(moves)).await.ok();
    }
}
