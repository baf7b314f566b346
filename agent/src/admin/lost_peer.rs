//! An operator's confirmation that the other node of a pair is off.

use tokio::time::{Instant, sleep};

use super::{AdminService, RETRY_INTERVAL, TRANSIENT_TIMEOUT, timed_out};
use baton_api::{Backend as _, RequestError};
use baton_cluster::{ids::VoterId, pair::ConfirmationRefused};
use baton_node::{Input, PairEvent};
use baton_serving::{fencing::pair_status, node::in_time};
use baton_telemetry::notice::{Notice, NoticeKind};

impl AdminService {
    /// Returns the other node, if this one has no log, waits for it, and may create the cluster without it.
    pub(super) fn dispensable_peer(&self) -> Option<VoterId> {
        let shared = &self.config().shared;
        self.formation.waiting_for()?.pop().filter(|_| shared.two_nodes && shared.pair_fencing.uses_network)
    }

    pub(super) async fn continue_without(&self, node: VoterId, force: bool) -> Result<String, RequestError> {
        let name = self.name(node);
        match self.ensure_formed().await {
            Ok(()) => self.confirm_to_core(node, force).await?,
            Err(_) if force && self.dispensable_peer() == Some(node) => self.formation.give_up_peer(),
            Err(not_formed) => return Err(not_formed),
        }
        let how = if force { "confirmed by an operator with --forget" } else { "confirmed by an operator" };
        self.recorder.notice(Notice::for_node(NoticeKind::NodeFenced, name.to_string(), how.to_owned()));
        Ok(format!("{name} is off"))
    }

    async fn confirm_to_core(&self, node: VoterId, force: bool) -> Result<(), RequestError> {
        self.keep_off(node).await?;
        let name = self.name(node);
        let deadline = Instant::now() + TRANSIENT_TIMEOUT;
        if in_time(self.node.snapshot()).await?.core.pair_status().is_none_or(|pair| pair.other != node) {
            return Err(format!("this node is not waiting for {name} to be fenced").into());
        }
        loop {
            let confirm = self.node.request(|reply| Input::Pair(PairEvent::ConfirmPowerOff { force, reply }));
            match in_time(confirm).await?.ok_or_else(timed_out)? {
                Ok(()) => return Ok(()),
                // These are normal for a moment after a power-off.
                Err(ConfirmationRefused::Alive | ConfirmationRefused::Serving | ConfirmationRefused::SendsBeacons)
                    if Instant::now() < deadline =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                Err(refused) => return Err(pair_status::describe_refusal(refused, &name).into()),
            }
        }
    }
}
