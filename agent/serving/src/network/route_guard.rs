//! The agent's side of the [route guard](baton_resources::bgp::guard).

use std::{io, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::{configuration::active::ConfigStore, health::local::LocalHealth, node::NodeHandle};
use baton_cluster::{
    health::catalog,
    ids::{MILLISECOND, Nanos},
};
use baton_config::{Announce, Config, RoutingDaemon};
use baton_host::{clock, tasks::spawn_blocking, workers};
use baton_resources::bgp::guard::{GuardedRoutes, RouteGuard};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the routes outlast the lease. A lease that lapses briefly must not make them flap.
const GRACE_PERIOD: Nanos = 3_000 * MILLISECOND;

fn guarded_routes(config: &Config) -> GuardedRoutes {
    let Some(settings) = &config.this.bgp else { return GuardedRoutes::default() };
    let groups = config.shared.groups.values();
    let routed = groups.filter(|group| group.announce == Announce::Bgp && group.nodes.contains(&config.this.id));
    GuardedRoutes {
        table: settings.table,
        vips: routed.flat_map(|group| group.addresses()).collect(),
        are_local_routes: settings.daemon == RoutingDaemon::Frr,
    }
}

/// Keeps a guard running and its deadline in the future, for as long as this node holds its lease.
pub async fn run(store: ConfigStore, node: NodeHandle, health: Arc<LocalHealth>) {
    let (mut configs, mut recorded) = (store.subscribe(), None);
    loop {
        configs.mark_unchanged();
        let config = store.config();
        let (routes, guard) = (guarded_routes(&config), RouteGuard::new(&config.this.run_dir));
        let is_used = !routes.vips.is_empty();
        let new_routes = (recorded.as_ref() != Some(&routes)).then(|| routes.clone());
        let lease_end = node.latest().map_or(0, |snapshot| snapshot.datapath.lease_end);
        let renew = move || -> io::Result<()> {
            new_routes.map_or(Ok(()), |routes| guard.set_routes(&routes))?;
            if is_used && lease_end + GRACE_PERIOD > clock::now() && lease_end != 0 {
                guard.set_deadline(lease_end + GRACE_PERIOD)?;
                guard.ensure_running()?;
            }
            Ok(())
        };
        let limit = if is_used { Duration::ZERO } else { Duration::MAX };
        let error = workers::step(limit, spawn_blocking(renew)).await.unwrap_or_else(|panic| Err(panic.into())).err();
        let problem = error.map(|error| {
            format!("cannot run the route guard: {error}; if the agent hangs, this node keeps announcing its VIPs")
        });
        recorded = problem.is_none().then_some(routes);
        health.set(&catalog::ROUTE_GUARD, problem);
        if is_used || recorded.is_none() {
            sleep(RENEWAL_INTERVAL).await;
        } else if configs.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the routes for `time` while no agent runs, or removes them now if that is 0.
pub fn keep_for(config: &Config, time: Nanos) {
    if !guarded_routes(config).vips.is_empty() {
        // After a failure, the previous deadline still applies.
        drop(RouteGuard::new(&config.this.run_dir).set_deadline(clock::now() + time));
    }
}
