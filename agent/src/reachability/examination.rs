//! The tests with which a node shows that it could serve, without taking any traffic.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use baton_cluster::ids::{Epoch, GroupId};
use baton_config::Config;
use baton_netlink::NetlinkError;
use baton_resources::{bgp, vip::check_provider};
use baton_telemetry::run::BgpSession;
use futures::future::try_join_all;

use super::segment::{Answers, Segment, any_answered};

const ROUND: Duration = Duration::from_millis(40);
const NEIGHBORS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Examination {
    /// Asks the gateways, the probe targets and `routers` on an interface. If there is a `doubt`, it
    /// also asks the members in it and some recent neighbors.
    Link {
        interface: String,
        routers: Vec<IpAddr>,
        doubt: Option<Vec<IpAddr>>,
    },
    RoutingDaemon,
    Providers(GroupId, Epoch),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// `None` if the interface cannot be tested.
    Link(String, Option<LinkAnswers>),
    RoutingDaemon(Result<Vec<BgpSession>, String>),
    Providers(GroupId, Result<(), String>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkAnswers {
    /// Whether a gateway, router or probe target has answered, if there is one.
    pub target: Option<bool>,
    pub all: Answers,
}

impl Examination {
    pub async fn run(self, config: Arc<Config>) -> Observation {
        match self {
            Self::Link { interface, routers, doubt } => {
                let answers = ask(&config, &interface, routers, doubt).await;
                Observation::Link(interface, answers.ok())
            }
            Self::RoutingDaemon => Observation::RoutingDaemon(match &config.this.bgp {
                Some(settings) => bgp::sessions(settings).await,
                None => Ok(Vec::new()),
            }),
            Self::Providers(id, epoch) => {
                let mut checks = Vec::new();
                if let Some(group) = config.shared.groups.get(&id) {
                    checks
                        .extend(group.providers.iter().map(|provider| check_provider(&config, group, provider, epoch)));
                }
                Observation::Providers(id, try_join_all(checks).await.map(drop))
            }
        }
    }
}

async fn ask(
    config: &Config,
    interface: &str,
    mut targets: Vec<IpAddr>,
    doubt: Option<Vec<IpAddr>>,
) -> Result<LinkAnswers, NetlinkError> {
    let mut segment = Segment::open(interface)?;
    // The nodes of a router may have its VIP as their gateway.
    let is_vip = |ip: &IpAddr| config.shared.groups.values().any(|group| group.addresses().any(|vip| vip == *ip));
    targets.extend(segment.gateways().into_iter().filter(|gateway| !is_vip(gateway)));
    targets.extend(&config.shared.pair_fencing.probe_targets);
    let mut addresses = BTreeSet::from_iter(targets.iter().copied());
    if let Some(members) = doubt {
        addresses.extend(members.into_iter().chain(segment.neighbors().into_iter().take(NEIGHBORS_MAX)));
    }
    if addresses.is_empty() {
        return Ok(LinkAnswers::default());
    }
    let all = segment.ask(&addresses, &[], ROUND, |answers| any_answered(answers, &targets) == Some(true)).await?;
    Ok(LinkAnswers { target: any_answered(&all, &targets), all })
}
