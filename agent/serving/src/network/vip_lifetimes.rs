//! Renews the lifetimes of the VIPs, so that those of a dead or hung agent end even without a gate
//! (docs/internals/safety.md, "Without the gate").

use std::{collections::BTreeSet, io, net::IpAddr, sync::Arc, time::Duration};

use tokio::time::Instant;
use tracing::warn;

use crate::{configuration::active::ConfigStore, node::NodeHandle};
use baton_cluster::{ids::Nanos, time::nanos};
use baton_config::{Config, Group};
use baton_host::{clock, realtime, repeats::Repeats, workers};
use baton_kernel::Tables;
use baton_netlink::{NetlinkError, RequestSocket, address::Renewals};

const INTERVAL: Duration = Duration::from_secs(2);
/// A VIP is renewed this many times in its lifetime.
const RENEWALS_PER_LIFETIME: u32 = 4;

pub struct VipLifetimes {
    pub store: ConfigStore,
    pub tables: Arc<Tables>,
    pub node: NodeHandle,
}

impl VipLifetimes {
    /// Starts a thread that does nothing else, because an owner without a successor serves despite a hung worker.
    pub fn start(self) -> io::Result<()> {
        let runtime = workers::runtime()?;
        let renew = move || {
            if self.store.config().this.realtime {
                // The executor waits for a renewal before it deletes a VIP.
                realtime::prioritize(realtime::WORKER_PRIORITY);
            }
            workers::block_on(&runtime, self.run());
        };
        workers::VIP_LIFETIMES.spawn_once(renew).map(drop)
    }

    async fn run(self) {
        let mut failures = Repeats::default();
        let mut last: Option<(Renewals, Instant)> = None;
        loop {
            let is_due = last.as_ref().is_none_or(|(renewals, due)| {
                renewals.is_incomplete() || (renewals.has_vips() && Instant::now() + INTERVAL / 2 >= *due)
            });
            if is_due && !self.is_hung() {
                let config = self.store.config();
                let due = Instant::now() + config.vip_lifetime().unwrap_or_default() / RENEWALS_PER_LIFETIME;
                last = None;
                match renew(&config, config.vip_lifetime()) {
                    Ok(renewals) => {
                        failures.recovered();
                        last = Some((renewals, due));
                    }
                    Err(error) if failures.failed() => warn!(%error, "cannot renew the VIPs; will retry"),
                    Err(_) => {}
                }
            }
            workers::ticks(INTERVAL).await;
        }
    }

    /// A node whose core hangs loses its lease, but is never told to remove its VIPs.
    fn is_hung(&self) -> bool {
        let now = clock::now();
        self.tables.lease_end() <= now && self.node.latest().is_some_and(|it| it.now() + nanos(INTERVAL) < now)
    }
}

fn renew(config: &Config, lifetime: Option<Duration>) -> Result<Renewals, NetlinkError> {
    let mut socket = RequestSocket::open()?;
    let mut renewals = Renewals::find(&mut socket, &local_vips(config), lifetime)?;
    while renewals.send_slice(&mut socket)? {
        // The lock is not fair.
        std::thread::sleep(Duration::from_micros(50));
    }
    Ok(renewals)
}

/// Makes the VIPs outlast a restart of the agent, for which the restart helper keeps the lease this long.
pub fn extend_for_restart(config: &Config, timeout: Nanos) -> Result<(), NetlinkError> {
    let lifetime = config.vip_lifetime().map(|lifetime| lifetime + Duration::from_nanos(timeout));
    renew(config, lifetime).map(drop)
}

/// In a trial, these are the VIPs that a rollback may have left.
fn local_vips(config: &Config) -> BTreeSet<IpAddr> {
    let groups = config.as_written().groups.values().filter(|group| group.nodes.contains(&config.this.id));
    groups.flat_map(Group::addresses).collect()
}
