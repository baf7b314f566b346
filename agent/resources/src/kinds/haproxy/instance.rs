//! An HAProxy instance belongs to the node. All groups that name its file share its threads and
//! each reload.

use std::{
    io,
    sync::{Arc, Mutex, Weak, atomic::Ordering::SeqCst},
    thread::JoinHandle,
};

use super::{Setup, copier, courier, launch, observer, phase::SharedState, supervisor, users::User};
use baton_host::lock;
use baton_kernel::ExitMonitor;

static INSTANCES: Mutex<Vec<Weak<Instance>>> = Mutex::new(Vec::new());

/// The threads of an instance. HAProxy keeps running when this is dropped.
#[derive(Debug)]
pub struct Instance {
    pub shared: Arc<SharedState>,
    setup: Arc<Setup>,
    supervisor: Option<JoinHandle<()>>,
}

impl Instance {
    /// Returns the instance of a group. The first group starts the threads, which bring up HAProxy.
    pub fn join(user: &Arc<User>, exits: Option<Arc<ExitMonitor>>) -> io::Result<Arc<Self>> {
        let mut instances = lock(&INSTANCES);
        instances.retain(|instance| instance.strong_count() > 0);
        let mut existing = instances.iter().filter_map(Weak::upgrade);
        if let Some(instance) = existing.find(|instance| instance.setup.is_same_instance(&user.setup)) {
            instance.shared.users.add(user);
            instance.shared.changes.courier.notify_one();
            return Ok(instance);
        }
        let shared = Arc::new(SharedState::new()?);
        shared.users.add(user);
        let mut instance = Self { shared, setup: Arc::clone(&user.setup), supervisor: None };
        instance.supervisor = Some(supervisor::spawn(&instance.setup, &instance.shared, exits)?);
        observer::spawn(&instance.setup, &instance.shared)?;
        copier::spawn(&instance.setup, &instance.shared)?;
        courier::spawn(&instance.shared)?;
        let instance = Arc::new(instance);
        instances.push(Arc::downgrade(&instance));
        Ok(instance)
    }

    pub fn all() -> Vec<Arc<SharedState>> {
        lock(&INSTANCES).iter().filter_map(Weak::upgrade).map(|instance| Arc::clone(&instance.shared)).collect()
    }

    /// Stops HAProxy softly, unless it belongs to a systemd unit. This blocks.
    pub fn stop(mut self) {
        self.end_threads();
        // The supervisor would otherwise restart HAProxy. An error is a panic, which has been printed.
        drop(self.supervisor.take().map(JoinHandle::join));
        if let Ok(running) = self.shared.phase().running()
            && running.unit.is_none()
        {
            launch::stop_softly(&self.setup, &running.master);
        }
    }

    fn end_threads(&self) {
        self.shared.shutdown.store(true, SeqCst);
        self.shared.supervisor.send();
        self.shared.observer.send();
        self.shared.changes.copier.send();
        self.shared.changes.courier.notify_one();
    }
}

impl Drop for Instance {
    /// The agent does not wait for the threads, which may be waiting for a slow or hung HAProxy.
    fn drop(&mut self) {
        self.end_threads();
    }
}
