//! The driver's part of the storage of groups: who is fenced, what the log answers, whose replicas lack writes.

use std::collections::BTreeMap;

use tokio::sync::oneshot;
use tracing::{info, warn};

use super::Driver;
use crate::executor::Stage;
use baton_cluster::{
    entry::Writer,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_host::causes::causes;
use baton_resources::fencing::Target;

/// What is found out again every second or two is logged again after this.
const LOG_EVERY: Nanos = 60_000 * MILLISECOND;

/// When something was last logged.
#[derive(Debug, Default)]
pub struct LogThrottle(BTreeMap<String, Nanos>);

impl LogThrottle {
    /// Whether it is to be logged now.
    pub fn is_due(&mut self, now: Nanos, what: String) -> bool {
        self.0.retain(|_, at| now.saturating_sub(*at) < LOG_EVERY);
        if self.0.contains_key(&what) {
            return false;
        }
        self.0.insert(what, now);
        true
    }
}

/// Who waits for an answer of the log about which group, by the core's number of the question.
pub type Questions = BTreeMap<u64, (GroupId, oneshot::Sender<Result<(), StorageRequestRefused>>)>;

impl Driver {
    pub(super) fn fence(&self, group: GroupId, epoch: Epoch, writer: Writer, claims: BTreeMap<String, String>) {
        let name = self.facts.config.shared.name_of(writer.node);
        let target = Target { group: group.clone(), epoch, writer, name, claims };
        self.order(&group, |wanted| wanted.set_stage(Stage::Fenced(target)));
    }

    pub(super) fn fenced(&mut self, now: Nanos, group: &GroupId, writer: Writer, outcome: Result<String, String>) {
        let node = self.facts.config.shared.name_of(writer.node);
        match &outcome {
            Ok(fences) => info!(%group, %node, fences, "node fenced"),
            Err(why) if self.waiting.log_throttle.is_due(now, format!("fence {group}/{node}: {why}")) => {
                warn!(%group, %node, error = why, "fencing failed; the group cannot start yet");
            }
            Err(_) => {}
        }
        self.core.on_fenced(now, group, writer, outcome);
    }

    /// Asks the log.
    pub(super) fn ask(
        &mut self,
        now: Nanos,
        group: GroupId,
        ask: StorageRequest,
        reply: oneshot::Sender<Result<(), StorageRequestRefused>>,
    ) {
        let number = self.core.on_storage_request(now, group.clone(), ask);
        self.waiting.questions.insert(number, (group, reply));
    }

    /// A replica lacks writes for which the storage's driver did not ask: the node must not have the group, all the same.
    pub(super) fn outdate(&mut self, now: Nanos, group: GroupId, node: VoterId) {
        // Groups whose storage needs no fence are not in the log.
        if self.core.state().storage.get(&group).is_some_and(|storage| !storage.outdated.contains_key(&node)) {
            let name = self.facts.config.shared.name_of(node);
            if self.waiting.log_throttle.is_due(now, format!("{group}/{name}")) {
                warn!(%group, node = %name, "replica is out of date; marking it as outdated");
            }
            let (reply, _nobody) = oneshot::channel();
            self.ask(now, group, StorageRequest::Outdate { replica: node }, reply);
        }
    }

    pub(super) fn answered(&mut self, now: Nanos, number: u64, answer: Result<(), StorageRequestRefused>) {
        if let Some((group, reply)) = self.waiting.questions.remove(&number) {
            if let Err(refused) = &answer {
                let why = causes(refused);
                if self.waiting.log_throttle.is_due(now, format!("{group}: {why}")) {
                    warn!(%group, error = why, "permission to write to storage denied");
                }
            }
            // Whoever asked may have given up.
            drop(reply.send(answer));
        }
    }
}
