//! The configuration that is in effect, which a reload can replace while the agent runs.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::vip_history::Withheld;
use crate::network::slots::GateSlots;
use baton_config::Config;

/// The configuration, and what this node has derived from it and from its predecessors.
#[derive(Clone, Debug)]
pub struct ActiveConfig {
    pub config: Arc<Config>,
    /// Groups that a reload has removed keep their slots until the process restarts.
    pub slots: GateSlots,
    pub withheld: Withheld,
    /// Whether every VIP that is not withheld has been in the same group on all nodes.
    pub vips_confirmed: bool,
}

/// A shared handle to the active configuration. Reading it takes no lock.
#[derive(Clone, Debug)]
pub struct ConfigStore {
    active: Arc<ArcSwap<ActiveConfig>>,
    changes: watch::Sender<Arc<Config>>,
}

impl ConfigStore {
    pub fn new(active: ActiveConfig) -> Self {
        let changes = watch::Sender::new(Arc::clone(&active.config));
        Self { active: Arc::new(ArcSwap::from_pointee(active)), changes }
    }

    pub fn active(&self) -> Arc<ActiveConfig> {
        self.active.load_full()
    }

    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.active.load().config)
    }

    /// Returns a receiver that is notified when a reload has replaced the configuration itself.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Config>> {
        self.changes.subscribe()
    }

    pub fn replace(&self, active: ActiveConfig) {
        let config = Arc::clone(&active.config);
        if !Arc::ptr_eq(&self.active.swap(Arc::new(active)).config, &config) {
            self.changes.send_replace(config);
        }
    }
}
