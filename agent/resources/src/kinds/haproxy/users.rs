//! The groups that use one HAProxy instance on this node.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, Weak,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use super::{Setup, readiness::Findings};
use crate::{HealthEvent, Notifier, ResourceEvent};

/// One group's `[[group.haproxy]]` section.
#[derive(Debug)]
pub struct User {
    pub setup: Arc<Setup>,
    notifier: Notifier,
    /// Whether the group runs on this node, or is moving to it.
    pub has_clients: AtomicBool,
    /// The observer's last findings, or `None` before the first.
    findings: Mutex<Option<Arc<Findings>>>,
    warning: Mutex<Option<String>>,
}

impl User {
    pub fn new(setup: Arc<Setup>, notifier: Notifier) -> Self {
        Self {
            setup,
            notifier,
            has_clients: AtomicBool::new(false),
            findings: Mutex::default(),
            warning: Mutex::default(),
        }
    }

    pub fn report(&self, kind: HealthEvent) {
        self.notifier.report(ResourceEvent {
            group: self.setup.group.clone(),
            resource: self.setup.name.clone(),
            kind,
        });
    }

    pub fn findings(&self) -> Option<Arc<Findings>> {
        lock(&self.findings).clone()
    }

    pub fn set_findings(&self, findings: Findings) {
        let before = self.findings();
        if before.as_deref() == Some(&findings) {
            return;
        }
        let event = match (before.and_then(|before| before.summary()), findings.summary()) {
            (None, Some(problems)) => HealthEvent::Degraded(problems),
            (Some(_), None) => HealthEvent::Recovered,
            _ => HealthEvent::Changed,
        };
        *lock(&self.findings) = Some(Arc::new(findings));
        self.report(event);
    }

    pub fn set_warning(&self, warning: Option<String>) {
        let before = std::mem::replace(&mut *lock(&self.warning), warning.clone());
        if before != warning {
            self.report(HealthEvent::Warning(warning));
        }
    }
}

#[derive(Debug, Default)]
pub struct Users(Mutex<Vec<Weak<User>>>);

impl Users {
    pub fn add(&self, user: &Arc<User>) {
        let mut users = lock(&self.0);
        users.retain(|known| known.strong_count() > 0);
        users.push(Arc::downgrade(user));
    }

    pub fn all(&self) -> Vec<Arc<User>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }

    pub fn with_clients(&self) -> impl Iterator<Item = Arc<User>> + use<> {
        self.all().into_iter().filter(|user| user.has_clients.load(SeqCst))
    }

    pub fn report(&self, event: &HealthEvent) {
        self.all().iter().for_each(|user| user.report(event.clone()));
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
