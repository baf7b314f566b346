//! The configuration of a trial, in which another daemon serves the clients.
//!
//! The agent gets groups that consist only of health checks. No part of it can then add an address,
//! block a packet or run a resource, because none knows of one.

use std::{fmt, sync::Arc, time::Duration};

use baton_types::gate::vip_lifetime;
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, Config, Group};
use crate::Announce;

/// The daemon that Baton replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OldDaemon {
    Keepalived,
    Pacemaker,
}

impl OldDaemon {
    /// The value in the configuration and on the command line.
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived",
            Self::Pacemaker => "pacemaker",
        }
    }

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let found = [Self::Keepalived, Self::Pacemaker].into_iter().find(|daemon| daemon.keyword() == text);
        found.ok_or("use \"keepalived\" or \"pacemaker\"")
    }
}

impl fmt::Display for OldDaemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keepalived => "keepalived",
            Self::Pacemaker => "Pacemaker",
        })
    }
}

impl Config {
    pub const fn is_trial(&self) -> bool {
        self.after_cutover.is_some()
    }

    /// Returns what the file specifies, including what a trial omits.
    pub fn as_written(&self) -> &ClusterConfig {
        self.after_cutover.as_deref().unwrap_or(&self.shared)
    }

    /// Returns for how long a VIP outlasts the agent. In a trial, it must stay for the other daemon.
    pub fn vip_lifetime(&self) -> Option<Duration> {
        let vips = self.shared.groups.values().map(|group| group.vips.len()).sum();
        (!self.is_trial()).then(|| vip_lifetime(vips))
    }

    /// Omits everything that would affect the machine. The digest stays, so that members agree during a cutover.
    #[must_use]
    pub fn into_trial(mut self) -> Self {
        self.after_cutover = Some(Arc::new(self.as_written().clone()));
        self.shared.groups.values_mut().for_each(keep_only_checks);
        self
    }

    /// Reverses [`Self::into_trial`].
    #[must_use]
    pub fn without_trial(&self) -> Self {
        Self { shared: self.as_written().clone(), after_cutover: None, ..self.clone() }
    }

    /// Makes a configuration that has just been read a trial if the running one is.
    #[must_use]
    pub fn in_mode_of(self, running: &Self) -> Self {
        if running.is_trial() { self.into_trial() } else { self }
    }
}

fn keep_only_checks(group: &mut Group) {
    // Any other check may pass only where the old daemon runs the group.
    let checks = group.resources.iter().filter(|it| it.is_health_check() && group.decides_eligibility(it));
    group.resources = checks.cloned().collect();
    group.resources.iter_mut().for_each(|check| check.requires.clear());
    group.vips.clear();
    group.routes.clear();
    group.rules.clear();
    group.providers.clear();
    group.haproxies.clear();
    group.notifies.clear();
    group.fence.clear();
    group.announce = Announce::Arp;
    group.virtual_mac = None;
}
