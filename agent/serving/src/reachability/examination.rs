//! Runs the tests with which a node shows that it could serve, without taking any traffic.

use std::{net::IpAddr, sync::Arc};

use baton_cluster::{
    ids::{Epoch, GroupId},
    reachability::{LinkAnswers, LinkTest, host::Examination},
};
use baton_config::Config;
use baton_netlink::NetlinkError;
use baton_resources::{bgp, vip::check_provider};
use baton_telemetry::run::BgpSession;
use futures::future::try_join_all;

use super::segment::Segment;

/// The result of an [`Examination`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// `None` if the interface cannot be tested.
    Link(String, Option<LinkAnswers>),
    RoutingDaemon(Result<Vec<BgpSession>, String>),
    Providers(GroupId, Result<(), String>),
}

pub async fn examine(examination: Examination, config: Arc<Config>) -> Observation {
    match examination {
        Examination::Link(test) => {
            let answers = test_link(&config, &test).await;
            Observation::Link(test.interface, answers.ok())
        }
        Examination::RoutingDaemon => Observation::RoutingDaemon(match &config.this.bgp {
            Some(settings) => bgp::sessions(settings).await,
            None => Ok(Vec::new()),
        }),
        Examination::Providers(id, epoch) => {
            let result = test_providers(&config, &id, epoch).await;
            Observation::Providers(id, result)
        }
    }
}

async fn test_providers(config: &Config, id: &GroupId, epoch: Epoch) -> Result<(), String> {
    let Some(group) = config.shared.groups.get(id) else { return Ok(()) };
    let checks: Vec<_> =
        group.providers.iter().map(|provider| check_provider(config, group, provider, epoch)).collect();
    try_join_all(checks).await?;
    Ok(())
}

async fn test_link(config: &Config, test: &LinkTest) -> Result<LinkAnswers, NetlinkError> {
    let mut segment = Segment::open(config, &test.interface)?;
    // The nodes of a router may have its VIP as their gateway.
    let is_vip = |ip: &IpAddr| config.shared.groups.values().any(|group| group.addresses().any(|vip| vip == *ip));
    let mut targets = test.routers.clone();
    targets.extend(segment.gateways().into_iter().filter(|gateway| !is_vip(gateway)));
    targets.extend(&config.shared.pair_fencing.probe_targets);
    let probe = test.probe(&targets, || segment.neighbors().iter().map(|neighbor| neighbor.ip).collect());
    let all = segment.ask(probe, &[], |answers| answers.any_of(&targets) == Some(true)).await?;
    Ok(LinkAnswers { targets, all })
}
