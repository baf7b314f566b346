//! What a node must have so that the guest can come. libvirt may be slow or hang, so it is asked in the background.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};
use tracing::warn;

use super::virsh::{self, State};
use crate::Readiness;
use baton_config::kinds;

/// Between two questions.
const ASK_EVERY: Duration = Duration::from_secs(60);
/// The same while something is missing.
const MISSING_EVERY: Duration = Duration::from_secs(10);
/// How long libvirt may take to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// What is known of it.
#[derive(Debug)]
pub struct Standby {
    /// The resource, for the log.
    label: String,
    spec: kinds::Libvirt,
    /// What was missing when libvirt was asked last.
    missing: Arc<Mutex<Option<String>>>,
    asked: Option<(Instant, JoinHandle<()>)>,
}

impl Standby {
    /// Nothing is asked yet.
    pub fn new(label: String, spec: &kinds::Libvirt) -> Self {
        Self { label, spec: spec.clone(), missing: Arc::default(), asked: None }
    }

    /// Whether the guest could be started here, as far as libvirt has said. Needs a tokio runtime.
    pub fn readiness(&mut self) -> Readiness {
        let missing = self.missing.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let every = if missing.is_some() { MISSING_EVERY } else { ASK_EVERY };
        if self.asked.as_ref().is_none_or(|(at, question)| question.is_finished() && at.elapsed() >= every) {
            let (spec, place) = (self.spec.clone(), Arc::clone(&self.missing));
            let question = spawn_blocking(move || {
                let answer = missing_here(&spec);
                *place.lock().unwrap_or_else(PoisonError::into_inner) = answer;
            });
            self.asked = Some((Instant::now(), question));
        }
        missing.map_or(Readiness::Ready, Readiness::NotReady)
    }

    /// Sees to it that libvirt does not start the guest when the machine boots: another node may have it by then.
    pub fn keep_from_booting(&self) {
        let (label, guest) = (self.label.clone(), self.spec.guest.clone());
        // Nobody waits for it.
        drop(spawn_blocking(move || {
            let listed = virsh::call(&guest.uri, &["list", "--all", "--autostart", "--name"], ANSWER_LIMIT);
            // Without an answer there is no libvirt that could start it, or the next start asks again.
            if !listed.is_ok_and(|names| names.lines().any(|name| name.trim() == guest.domain)) {
                return;
            }
            let command = ["autostart", "--disable", "--domain", &guest.domain];
            match virsh::call(&guest.uri, &command, ANSWER_LIMIT) {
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

fn missing_here(spec: &kinds::Libvirt) -> Option<String> {
    if !virsh::installed() {
        return Some("the libvirt client tools are not installed on this node (/usr/bin/virsh)".to_owned());
    }
    match virsh::ask(&spec.guest, ANSWER_LIMIT) {
        // Its definition may be on a filesystem that only the owner has.
        Ok(State::Unknown) if spec.definition.is_none() => {
            let name = &spec.guest.domain;
            Some(format!("guest \"{name}\" is not defined in libvirt on this node; run `virsh define`"))
        }
        Ok(_) => None,
        Err(error) => Some(format!("libvirt on this node is not responding ({error})")),
    }
}
