//! Checks that this node could start the guest. The checks run in the background, because libvirt
//! may be slow or hung.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;
use tracing::warn;

use super::config;
use super::virsh::{self, State};
use crate::Readiness;
use baton_host::{
    lock,
    tasks::{Blocking, spawn_blocking},
};

/// The interval between checks while the node is ready.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between checks while the node is not ready.
const NOT_READY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The readiness of this node for one guest.
#[derive(Debug)]
pub struct StandbyCheck {
    /// The name of the resource in log messages.
    label: String,
    spec: config::Libvirt,
    /// The requirement that was missing at the last check.
    missing: Arc<Mutex<Option<String>>>,
    last_check: Option<(Instant, Blocking<()>)>,
}

impl StandbyCheck {
    pub fn new(label: String, spec: &config::Libvirt) -> Self {
        Self { label, spec: spec.clone(), missing: Arc::default(), last_check: None }
    }

    /// Returns the result of the last check, and starts another if one is due. Requires a tokio
    /// runtime.
    pub fn readiness(&mut self) -> Readiness {
        let missing = lock(&self.missing).clone();
        let interval = if missing.is_some() { NOT_READY_CHECK_INTERVAL } else { CHECK_INTERVAL };
        if self.last_check.as_ref().is_none_or(|(at, check)| check.is_finished() && at.elapsed() >= interval) {
            let spec = self.spec.clone();
            let slot = Arc::clone(&self.missing);
            let check = spawn_blocking(move || {
                let result = missing_requirement(&spec);
                *lock(&slot) = result;
            });
            self.last_check = Some((Instant::now(), check));
        }
        missing.map_or(Readiness::Ready, Readiness::NotReady)
    }

    /// Disables libvirt's autostart for the guest, because another node may own it when this
    /// machine boots.
    pub fn disable_autostart(&self) {
        let label = self.label.clone();
        let guest = self.spec.guest.clone();
        // The task is detached.
        drop(spawn_blocking(move || {
            let listed = virsh::call(&guest.uri, &["list", "--all", "--autostart", "--name"], QUERY_TIMEOUT);
            // If the query fails, either libvirt is absent, or the next start tries again.
            if !listed.is_ok_and(|names| names.lines().any(|name| name.trim() == guest.domain)) {
                return;
            }
            let command = ["autostart", "--disable", "--domain", &guest.domain];
            match virsh::call(&guest.uri, &command, QUERY_TIMEOUT) {
                Ok(_) => warn!(resource = label, "disabled libvirt autostart so that the guest does not start at boot"),
                Err(error) => warn!(
                    resource = label,
                    domain = guest.domain,
                    %error,
                    "cannot disable libvirt autostart; run `virsh autostart --disable` for this domain"
                ),
            }
        }));
    }
}

fn missing_requirement(spec: &config::Libvirt) -> Option<String> {
    if !virsh::installed() {
        return Some("the libvirt client tools are not installed on this node (/usr/bin/virsh)".to_owned());
    }
    match virsh::query_state(&spec.guest, QUERY_TIMEOUT) {
        // A definition file is not checked, because it may be on a filesystem that only the owner
        // mounts.
        Ok(State::Unknown) if spec.definition.is_none() => {
            let name = &spec.guest.domain;
            Some(format!("guest \"{name}\" is not defined in libvirt on this node; run `virsh define`"))
        }
        Ok(_) => None,
        Err(error) => Some(format!("libvirt on this node is not responding ({error})")),
    }
}
