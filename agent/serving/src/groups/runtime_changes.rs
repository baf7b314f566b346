//! Carries HAProxy's runtime changes between the nodes. They can redirect clients and may hold secrets, so
//! they need the admin key, and an arbiter neither sends nor sees them.

use anyhow::{Error, Result};
use futures::future::BoxFuture;

use crate::node::NodeHandle;
use baton_cluster::{ids::VoterId, protocol::Protocol};
use baton_config::Config;
use baton_resources::haproxy::{self, Contact, Courier};
use baton_rollout::protocol::{MemberReply, MemberRequest, Secret, decode, encode};

impl Courier for NodeHandle {
    fn contact(&self, node: VoterId) -> Contact {
        let Some(snapshot) = self.latest() else { return Contact::Unreachable };
        if !snapshot.receives_heartbeats(node) || snapshot.core.report_of(node).is_none() {
            Contact::Unreachable
        } else if snapshot.supports(node, Protocol::RUNTIME_CHANGES) {
            Contact::Ready
        } else {
            Contact::Outdated
        }
    }

    fn deliver(&self, node: VoterId, resource: String, page: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let request = MemberRequest::OfferChanges { resource, page: encode(&page) };
            self.exchange.call_privileged(node, request).await.map(drop).map_err(|error| format!("{error:#}"))
        })
    }
}

pub fn accept(config: &Config, from: VoterId, resource: &str, page: &Secret) -> Result<MemberReply> {
    haproxy::accept_changes(config.this.id, from, resource, &decode(page)?).map_err(Error::msg)?;
    Ok(MemberReply::Done)
}

pub fn list(config: &Config, from: VoterId, resource: &str) -> Result<MemberReply> {
    let report = haproxy::list_changes(config.this.id, from, resource).map_err(Error::msg)?;
    Ok(MemberReply::Chunk(encode(&serde_json::to_vec(&report)?)))
}
