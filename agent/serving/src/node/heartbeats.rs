//! Starts the heartbeats, keeps them on the members' current addresses, and hands them over for a restart.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use anyhow::Context as _;
use tracing::error;

use super::Parts;
use baton_backplane::{
    heartbeat::{self, HeartbeatConfig, HeartbeatSender, HeartbeatState, PeerSocket},
    responder::Responder,
};
use baton_cluster::ids::Role;
use baton_config::Config;
use baton_host::{address_book, clock, lock, realtime, tasks::spawn_local};
use baton_kernel::Tables;
use baton_restart_helper::{HandoverState, HelperProcess};

/// Starts the heartbeat thread and, without BPF, the thread that acknowledges heartbeats.
pub(super) fn start(parts: &Parts, config: &Config) -> anyhow::Result<HeartbeatSender> {
    let me = config.me().context("this machine has no [[voter]] section in the configuration")?;
    let timing = config.shared.timing;
    let realtime = config.this.realtime;
    let tables = parts.kernel.tables();
    let mut addresses = address_book::subscribe();
    let (sockets, mut responder) = open_sockets(config, &tables)?;
    let (config_at_start, state, kernel) =
        (parts.store.config(), Arc::clone(&parts.heartbeats), Arc::clone(&parts.kernel));
    spawn_local(async move {
        while addresses.changed().await.is_ok() {
            match open_sockets(&config_at_start, &kernel.tables()) {
                Ok((sockets, next)) => {
                    drop(std::mem::replace(&mut responder, next));
                    *lock(&state.new_sockets) = Some(sockets);
                }
                Err(error) => {
                    error!(error = format!("{error:#}"), "cannot use a new backplane address; reload the agent")
                }
            }
        }
    });
    let settings = HeartbeatConfig {
        me: me.id,
        incarnation: parts.incarnation,
        is_node: me.role == Role::Node,
        digest: config.digest as u32,
        interval: timing.interval_ns,
        hold: timing.hold_ns(),
        adaptive: timing.is_adaptive.then_some(timing),
        sockets,
        suspended_ns: clock::suspended_time(),
        realtime,
    };
    Ok(HeartbeatSender::start(settings, tables, Arc::clone(&parts.heartbeats))?)
}

fn open_sockets(config: &Config, tables: &Arc<Tables>) -> anyhow::Result<(Vec<PeerSocket>, Option<Responder>)> {
    let own = config.me().map(|me| config.shared.endpoints(me)).unwrap_or_default();
    let peers: Vec<_> = config.peers().map(|peer| (peer.id, config.shared.endpoints(peer))).collect();
    let sockets = heartbeat::open_sockets(&own, &peers)?;
    if tables.in_kernel() {
        return Ok((sockets, None));
    }
    let priority = config.this.realtime.then_some(realtime::RESPONDER_PRIORITY);
    let responder = Responder::start(Arc::clone(tables), &sockets, priority)?;
    Ok((sockets, Some(responder)))
}

pub(super) fn hand_over(helper: Option<HelperProcess>, state: &HeartbeatState) {
    let last = HandoverState {
        sequence: state.sequence.load(Relaxed),
        progress: state.progress.load(Relaxed),
        term: state.term.load(Relaxed),
        lease_limit: state.lease_limit(),
        log_index: state.log_index.load(Relaxed),
    };
    if let Some(Err(error)) = helper.map(|helper| helper.hand_over(&last)) {
        let error = anyhow::Error::new(error);
        error!(%error, "cannot hand heartbeats to the restart helper; the lease will expire during the reload");
    }
}
