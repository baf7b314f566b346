//! The groups that use one HAProxy instance on this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Instant,
};

use super::{Contact, Setup, readiness::Findings};
use crate::{HealthEvent, Notifier, ResourceEvent};
use baton_host::lock;
use baton_types::{
    health::catalog,
    ids::{Epoch, VoterId},
};

/// What this node does for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This includes a drain.
    Standby,
    /// The group is moving to this node.
    Target,
    Owner(Epoch),
}

/// One group's `[[group.haproxy]]` section.
#[derive(Debug)]
pub struct User {
    pub setup: Arc<Setup>,
    pub notifier: Notifier,
    /// The role, and when it began.
    role: Mutex<(Role, Instant)>,
    /// The observer's last findings, or `None` before the first.
    findings: Mutex<Option<Arc<Findings>>>,
    warning: Mutex<Option<String>>,
    differences: Mutex<Vec<String>>,
}

impl User {
    pub fn new(setup: Arc<Setup>, notifier: Notifier) -> Self {
        Self {
            setup,
            notifier,
            role: Mutex::new((Role::Standby, Instant::now())),
            findings: Mutex::default(),
            warning: Mutex::default(),
            differences: Mutex::default(),
        }
    }

    pub fn report(&self, kind: HealthEvent) {
        self.notifier.report(ResourceEvent {
            group: self.setup.group.clone(),
            resource: self.setup.name.clone(),
            kind,
        });
    }

    pub fn contact(&self, node: VoterId) -> Contact {
        self.notifier.courier().map_or(Contact::Unreachable, |courier| courier.contact(node))
    }

    pub fn role(&self) -> Role {
        lock(&self.role).0
    }

    pub fn set_role(&self, role: Role) {
        *lock(&self.role) = (role, Instant::now());
    }

    pub fn owner_since(&self) -> Option<Instant> {
        match *lock(&self.role) {
            (Role::Owner(_), since) => Some(since),
            _ => None,
        }
    }

    /// Warns of the runtime changes that not all nodes have.
    pub fn set_differences(&self, differences: Vec<String>) {
        let before = std::mem::replace(&mut *lock(&self.differences), differences.clone());
        if before == differences {
            return;
        }
        let Setup { group, name, node, .. } = &*self.setup;
        let text = format!(
            "HAProxy differs between the nodes in {}; see `baton resource changes {name}`",
            differences.join(", and in ")
        );
        let mut conditions = Vec::new();
        if !differences.is_empty() {
            conditions.push(catalog::RUNTIME_STATE_DIFFERS.about(group, text).on(node).item(name));
        }
        self.report(HealthEvent::Conditions { topic: "runtime changes", conditions });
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
        self.all().into_iter().filter(|user| user.role() != Role::Standby)
    }

    /// One group can turn the copying off for the whole instance.
    pub fn want_copies(&self) -> bool {
        self.all().iter().all(|user| user.setup.spec.copy_changes)
    }

    /// Returns the other nodes, each with a group that it shares with this one.
    pub fn peers(&self) -> BTreeMap<VoterId, Arc<User>> {
        let mut peers = BTreeMap::new();
        for user in self.all() {
            let others = user.setup.spec.config.keys().filter(|node| **node != user.setup.node_id);
            peers.extend(others.map(|node| (*node, Arc::clone(&user))));
        }
        peers
    }

    pub fn report(&self, event: &HealthEvent) {
        self.all().iter().for_each(|user| user.report(event.clone()));
    }
}
