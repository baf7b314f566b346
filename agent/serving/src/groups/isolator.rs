//! Disconnects guests and containers from the network whenever their group may not be served here.
//!
//! They have their own addresses, which the gate does not cover. The event loop reports which
//! groups must be isolated, and this thread disables their host-side interfaces over netlink.
//! Groups whose next owner waits until this node has stopped them need no isolation.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel},
    },
    time::Duration,
};

use tracing::{error, info, warn};

use crate::executor::Stack;
use baton_cluster::{backoff::Backoff, ids::GroupId};
use baton_host::{repeats::Repeats, workers};
use baton_netlink::guest_ports::GuestPorts;
use baton_resources::Isolate;

/// The interval between passes. It is shortest after a pass that changed an interface or failed to.
/// Passes continue while a group is isolated, because a start that was in progress may have created
/// an interface.
const INTERVAL: Backoff<Duration> = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(2) };
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

enum IsolatorCommand {
    /// Sets whether a group is isolated.
    Isolate(GroupId, bool),
    /// Isolates all groups permanently, and replies when that is done.
    IsolateAllAndExit(SyncSender<()>),
    /// A reload has added a group with these resources, or removed it.
    SetResources(GroupId, Vec<Arc<dyn Isolate>>),
}

/// The handle of the thread. No thread is started if there is nothing to isolate.
#[derive(Debug)]
pub struct Isolator {
    /// The last state that was sent to the thread for each group.
    last_sent: BTreeMap<GroupId, bool>,
    groups: BTreeSet<GroupId>,
    commands: Option<Sender<IsolatorCommand>>,
}

impl Isolator {
    /// Starts the thread. Groups that are not `adopted` are isolated immediately, and their
    /// reconcilers then stop them.
    pub fn start(stacks: &BTreeMap<GroupId, Stack>, adopted: &BTreeSet<GroupId>) -> io::Result<Self> {
        let groups = stacks.iter().map(|(id, stack)| (id.clone(), isolated_resources(stack)));
        Self::with_resources(groups.filter(|(_, resources)| !resources.is_empty()).collect(), adopted)
    }

    /// Applies a reload that has added, changed or removed a group.
    pub fn reconfigure(&mut self, group: &GroupId, stack: Option<&Stack>) {
        let resources = stack.map(isolated_resources).unwrap_or_default();
        let needs_isolation = !resources.is_empty();
        // A reload cannot change the isolated resources of an existing group.
        if needs_isolation == self.groups.contains(group) {
            return;
        }
        let Some(commands) = &self.commands else { return };
        commands.send(IsolatorCommand::SetResources(group.clone(), resources)).ok();
        if needs_isolation {
            self.groups.insert(group.clone());
        } else {
            self.groups.remove(group);
        }
    }

    fn with_resources(
        groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>,
        adopted: &BTreeSet<GroupId>,
    ) -> io::Result<Self> {
        let names: BTreeSet<GroupId> = groups.keys().cloned().collect();
        let (commands, receiver) = channel();
        let isolated: BTreeMap<GroupId, bool> = names.difference(adopted).map(|id| (id.clone(), true)).collect();
        let worker = Worker {
            groups,
            isolated: isolated.clone(),
            any_disconnected: false,
            listing: Repeats::default(),
            switching: BTreeMap::new(),
        };
        workers::ISOLATOR.spawn_once(move || worker.run(&receiver))?;
        Ok(Self { last_sent: isolated, groups: names, commands: Some(commands) })
    }

    /// Sends the thread any change in which groups must be isolated. Never blocks.
    pub fn update(&mut self, isolated: impl Fn(&GroupId) -> bool) {
        let Some(commands) = &self.commands else { return };
        for id in &self.groups {
            let isolated = isolated(id);
            if self.last_sent.get(id) != Some(&isolated) {
                self.last_sent.insert(id.clone(), isolated);
                // Sending fails only if the thread has panicked, which is already logged.
                commands.send(IsolatorCommand::Isolate(id.clone(), isolated)).ok();
            }
        }
    }

    /// Stops the thread and leaves the interfaces unchanged for the next agent.
    pub fn detach(&mut self) {
        self.commands = None;
    }

    /// Isolates all groups, because no agent will watch the lease. Waits for at most
    /// [`SHUTDOWN_TIMEOUT`].
    pub fn shutdown(&mut self) {
        let Some(commands) = self.commands.take().filter(|_| !self.groups.is_empty()) else { return };
        let (done, end) = sync_channel(1);
        if commands.send(IsolatorCommand::IsolateAllAndExit(done)).is_ok()
            && end.recv_timeout(SHUTDOWN_TIMEOUT).is_err()
        {
            warn!(
                "timed out disconnecting guests and containers from the network; they may conflict with the \
                     next owner's"
            );
        }
    }
}

fn isolated_resources(stack: &Stack) -> Vec<Arc<dyn Isolate>> {
    if !stack.isolates {
        return Vec::new();
    }
    stack.slots.iter().filter_map(|slot| slot.resource.isolation()).collect()
}

impl Drop for Isolator {
    fn drop(&mut self) {
        self.shutdown();
    }
}

struct Worker {
    groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>,
    isolated: BTreeMap<GroupId, bool>,
    /// Whether any interface is disabled. An interface may exist before its guest does, and must
    /// then be enabled for it.
    any_disconnected: bool,
    /// Consecutive failures to list the interfaces.
    listing: Repeats,
    /// Consecutive failures by resource and by whether it was to be disconnected.
    switching: BTreeMap<(String, bool), Repeats>,
}

impl Worker {
    fn run(mut self, commands: &Receiver<IsolatorCommand>) {
        let mut pause = INTERVAL.first;
        loop {
            let unsettled = self.reconcile();
            pause = if unsettled { INTERVAL.first } else { INTERVAL.after(pause) };
            let is_polling = unsettled || self.any_disconnected || self.isolated.values().any(|isolated| *isolated);
            let first = match workers::receive(commands, is_polling.then_some(pause)) {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            pause = INTERVAL.first;
            for command in std::iter::once(first).chain(commands.try_iter()) {
                match command {
                    IsolatorCommand::Isolate(id, isolated) => drop(self.isolated.insert(id, isolated)),
                    IsolatorCommand::SetResources(id, resources) => drop(self.groups.insert(id, resources)),
                    IsolatorCommand::IsolateAllAndExit(done) => {
                        self.isolated = self.groups.keys().map(|id| (id.clone(), true)).collect();
                        self.reconcile();
                        // The caller may have timed out.
                        done.send(()).ok();
                        return workers::dismiss();
                    }
                }
            }
        }
    }

    /// Enables and disables interfaces as needed. Returns whether any change was made or failed.
    fn reconcile(&mut self) -> bool {
        if self.groups.is_empty() {
            return false;
        }
        let mut ports = match GuestPorts::list() {
            Ok(ports) => ports,
            Err(error) => {
                if self.listing.failed() {
                    error!(%error, "cannot list the interfaces of guests and containers; will retry");
                }
                return true;
            }
        };
        if let Some(failures) = self.listing.recovered() {
            info!(failures, "listed the interfaces of guests and containers");
        }
        self.any_disconnected = ports.any_disabled();
        let mut unsettled = false;
        for (id, isolated) in self.isolated.iter().filter(|(_, isolated)| **isolated || self.any_disconnected) {
            for resource in self.groups.get(id).into_iter().flatten() {
                let object = resource.object();
                let interfaces = resource.interfaces(&mut ports);
                let switched = interfaces
                    .and_then(|interfaces| ports.set_enabled(&interfaces, !isolated).map_err(io::Error::other));
                let repeats = self.switching.entry((object.to_string(), *isolated)).or_default();
                let failures = if switched.is_ok() { repeats.recovered() } else { None };
                match switched {
                    Ok(0) => continue,
                    Ok(_) if *isolated => {
                        warn!(
                            group = %id,
                            %object,
                            failures,
                            "disconnected from the network because this node has no lease or does not own the group"
                        );
                    }
                    Ok(_) => info!(group = %id, %object, failures, "reconnected to the network"),
                    Err(error) => match (repeats.failed(), *isolated) {
                        (true, true) => error!(group = %id, %object, %error, "cannot disconnect from the network"),
                        (true, false) => error!(group = %id, %object, %error, "cannot reconnect to the network"),
                        (false, _) => {}
                    },
                }
                unsettled = true;
            }
        }
        unsettled
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    };

    use super::*;

    /// A guest without interfaces that counts how often they are requested.
    #[derive(Default)]
    struct Guest(AtomicU32);

    impl Isolate for Guest {
        fn object(&self) -> String {
            "guest".to_owned()
        }

        fn interfaces(&self, _: &mut GuestPorts) -> io::Result<Vec<u32>> {
            self.0.fetch_add(1, SeqCst);
            Ok(Vec::new())
        }
    }

    #[test]
    fn only_changes_are_sent_and_all_groups_are_isolated_at_shutdown() {
        let [web, db] = ["web", "db"].map(GroupId::new);
        let guests = [Arc::new(Guest::default()), Arc::new(Guest::default())];
        let resources = guests.iter().map(|guest| vec![Arc::clone(guest) as Arc<dyn Isolate>]);
        let groups = [web.clone(), db.clone()].into_iter().zip(resources).collect();
        let mut isolator = Isolator::with_resources(groups, &BTreeSet::from([web.clone()])).unwrap();
        // An adopted group is not isolated before the first update.
        assert_eq!(isolator.last_sent, BTreeMap::from([(db.clone(), true)]));
        let calls = Mutex::new(0);
        isolator.update(|id| {
            *calls.lock().unwrap() += 1;
            *id == db
        });
        assert_eq!((*calls.lock().unwrap(), &isolator.last_sent), (2, &BTreeMap::from([(db, true), (web, false)])));
        let before = guests[0].0.load(SeqCst);
        drop(isolator);
        // The thread may take longer than the shutdown timeout.
        for _ in 0..3_000 {
            if guests[0].0.load(SeqCst) > before {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the adopted group was not isolated at shutdown");
    }
}
