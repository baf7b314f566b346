//! Takes guests and containers off the network where a gate would let nothing pass: they have addresses of their own, which no gate holds.
//! Not where the next owner waits until this node has stopped the group.
//!
//! ```text
//! driver ── which groups must be silent ──► thread ── netlink ──► the host's ends of their devices
//! ```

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
use baton_cluster::ids::GroupId;
use baton_host::repeats::Repeats;
use baton_netlink::guest_ports::GuestPorts;
use baton_resources::Isolate;

/// After a round in which something was switched, or could not be, the next one comes so soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// While a group must be silent it is looked again at least as often: a start that was under way may have come to its end.
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// How long the end may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The thread's stack: memory may be locked.
const STACK_BYTES: usize = 256 << 10;

enum IsolatorCommand {
    /// A group must be silent here, or need not be any more.
    Isolate(GroupId, bool),
    /// All must be, for good. Answered once they are.
    IsolateAllAndExit(SyncSender<()>),
    /// A reload has added a group with these resources, or removed it.
    SetResources(GroupId, Vec<Arc<dyn Isolate>>),
}

/// The handle of the thread. There is none where nothing could be isolated.
#[derive(Debug)]
pub struct Isolator {
    /// What was told last of each group that is isolated.
    last_sent: BTreeMap<GroupId, bool>,
    groups: BTreeSet<GroupId>,
    commands: Option<Sender<IsolatorCommand>>,
}

impl Isolator {
    /// What runs of groups that are not adopted is off the network until they are stopped, which is their agent's first work.
    ///
    /// # Errors
    /// The kernel's, when there can be no thread.
    pub fn start(stacks: &BTreeMap<GroupId, Stack>, adopted: &BTreeSet<GroupId>) -> io::Result<Self> {
        let groups = stacks.iter().map(|(id, stack)| (id.clone(), isolated_resources(stack)));
        Self::with_resources(groups.filter(|(_, resources)| !resources.is_empty()).collect(), adopted)
    }

    /// Follows a reload that has added, changed or removed a group.
    pub fn reconfigure(&mut self, group: &GroupId, stack: Option<&Stack>) -> io::Result<()> {
        let resources = stack.map(isolated_resources).unwrap_or_default();
        // A reload cannot change the isolated resources of an existing group.
        if resources.is_empty() != self.groups.contains(group) {
            return Ok(());
        }
        let Some(commands) = &self.commands else {
            *self = Self::with_resources(BTreeMap::from([(group.clone(), resources)]), &BTreeSet::new())?;
            return Ok(());
        };
        commands.send(IsolatorCommand::SetResources(group.clone(), resources)).ok();
        if !self.groups.remove(group) {
            self.groups.insert(group.clone());
        }
        Ok(())
    }

    fn with_resources(
        groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>,
        adopted: &BTreeSet<GroupId>,
    ) -> io::Result<Self> {
        let names: BTreeSet<GroupId> = groups.keys().cloned().collect();
        if names.is_empty() {
            return Ok(Self { last_sent: BTreeMap::new(), groups: names, commands: None });
        }
        let (commands, receiver) = channel();
        let isolated: BTreeMap<GroupId, bool> = names.difference(adopted).map(|id| (id.clone(), true)).collect();
        let worker = Worker {
            groups,
            isolated: isolated.clone(),
            any_disconnected: false,
            listing: Repeats::default(),
            switching: BTreeMap::new(),
        };
        let thread = std::thread::Builder::new().name("isolator".into()).stack_size(STACK_BYTES);
        thread.spawn(move || worker.run(&receiver))?;
        Ok(Self { last_sent: isolated, groups: names, commands: Some(commands) })
    }

    /// Tells which groups must be silent, where that has changed. Never waits.
    pub fn update(&mut self, isolated: impl Fn(&GroupId) -> bool) {
        let Some(commands) = &self.commands else { return };
        for id in &self.groups {
            let isolated = isolated(id);
            if self.last_sent.get(id) != Some(&isolated) {
                self.last_sent.insert(id.clone(), isolated);
                // A thread that has ended has panicked, which was printed.
                commands.send(IsolatorCommand::Isolate(id.clone(), isolated)).ok();
            }
        }
    }

    /// Ends the thread, and leaves everything as it is: to the next agent, which is about to start.
    pub fn detach(&mut self) {
        self.commands = None;
    }

    /// Takes all that still runs off the network, and waits for that, up to [`END`]: no agent follows the lease any more.
    pub fn shutdown(&mut self) {
        let Some(commands) = self.commands.take() else { return };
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
    stack.slots.iter().filter(|_| stack.isolates).filter_map(|slot| slot.resource.isolation()).collect()
}

impl Drop for Isolator {
    fn drop(&mut self) {
        self.shutdown();
    }
}

struct Worker {
    groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>,
    isolated: BTreeMap<GroupId, bool>,
    /// A device is off. It may be there before the guest that speaks through it, and has to be on for it.
    any_disconnected: bool,
    /// Consecutive failures to list the interfaces.
    listing: Repeats,
    /// Consecutive failures by resource and by whether it was to be disconnected.
    switching: BTreeMap<(String, bool), Repeats>,
}

impl Worker {
    fn run(mut self, commands: &Receiver<IsolatorCommand>) {
        let mut pause = RETRY_INTERVAL;
        loop {
            let unsettled = self.reconcile();
            pause = if unsettled { RETRY_INTERVAL } else { (pause * 2).min(MAX_INTERVAL) };
            let first = if unsettled || self.any_disconnected || self.isolated.values().any(|isolated| *isolated) {
                commands.recv_timeout(pause)
            } else {
                commands.recv().map_err(RecvTimeoutError::from)
            };
            let first = match first {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            pause = RETRY_INTERVAL;
            for commands in std::iter::once(first).chain(commands.try_iter()) {
                match commands {
                    IsolatorCommand::Isolate(id, isolated) => drop(self.isolated.insert(id, isolated)),
                    IsolatorCommand::SetResources(id, resources) => drop(self.groups.insert(id, resources)),
                    IsolatorCommand::IsolateAllAndExit(done) => {
                        self.isolated = self.groups.keys().map(|id| (id.clone(), true)).collect();
                        self.reconcile();
                        // Whoever waits may have given up.
                        done.send(()).ok();
                        return;
                    }
                }
            }
        }
    }

    /// Switches what has to be switched. Returns whether something was, or could not be.
    fn reconcile(&mut self) -> bool {
        let mut ends = match GuestPorts::list() {
            Ok(ends) => ends,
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
        self.any_disconnected = ends.any_disabled();
        let mut unsettled = false;
        for (id, isolated) in self.isolated.iter().filter(|(_, isolated)| **isolated || self.any_disconnected) {
            for resource in self.groups.get(id).into_iter().flatten() {
                let object = resource.object();
                let devices = resource.interfaces(&mut ends);
                let switched =
                    devices.and_then(|devices| ends.set_enabled(&devices, !isolated).map_err(io::Error::other));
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

    /// Counts how often it is asked, and speaks through no device.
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
        // What is adopted is left alone until something is known.
        assert_eq!(isolator.last_sent, BTreeMap::from([(db.clone(), true)]));
        let asked = Mutex::new(0);
        isolator.update(|id| {
            *asked.lock().unwrap() += 1;
            *id == db
        });
        assert_eq!((*asked.lock().unwrap(), &isolator.last_sent), (2, &BTreeMap::from([(db, true), (web, false)])));
        let before = guests[0].0.load(SeqCst);
        drop(isolator);
        // The thread may be slower than the end waits for.
        for _ in 0..3_000 {
            if guests[0].0.load(SeqCst) > before {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("it is not looked for at the end");
    }
}
