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

use super::executor::Stack;
use baton_cluster::ids::GroupId;
use baton_host::repeats::Repeats;
use baton_netlink::ends::Ends;
use baton_resources::Isolate;

/// After a round in which something was switched, or could not be, the next one comes so soon.
const SOON: Duration = Duration::from_millis(500);
/// While a group must be silent it is looked again at least as often: a start that was under way may have come to its end.
const LATEST: Duration = Duration::from_secs(2);
/// How long the end may take.
const END: Duration = Duration::from_secs(1);
/// The thread's stack: memory may be locked.
const STACK_BYTES: usize = 256 << 10;

enum News {
    /// A group must be silent here, or need not be any more.
    Silent(GroupId, bool),
    /// All must be, for good. Answered once they are.
    End(SyncSender<()>),
}

/// The handle of the thread. There is none where nothing could be isolated.
#[derive(Debug)]
pub struct Isolator {
    /// What was told last of each group that is isolated.
    last_sent: BTreeMap<GroupId, bool>,
    groups: BTreeSet<GroupId>,
    news: Option<Sender<News>>,
}

impl Isolator {
    /// What runs of groups that are not adopted is off the network until they are stopped, which is their agent's first work.
    ///
    /// # Errors
    /// The kernel's, when there can be no thread.
    pub fn start(stacks: &BTreeMap<GroupId, Stack>, adopted: &BTreeSet<GroupId>) -> io::Result<Self> {
        let resources =
            |stack: &Stack| stack.slots.iter().filter_map(|slot| slot.resource.isolation()).collect::<Vec<_>>();
        let isolated =
            stacks.iter().filter(|(_, stack)| stack.isolates).map(|(id, stack)| (id.clone(), resources(stack)));
        let groups: BTreeMap<GroupId, Vec<_>> = isolated.filter(|(_, resources)| !resources.is_empty()).collect();
        Self::of(groups, adopted)
    }

    fn of(groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>, adopted: &BTreeSet<GroupId>) -> io::Result<Self> {
        let names: BTreeSet<GroupId> = groups.keys().cloned().collect();
        if names.is_empty() {
            return Ok(Self { last_sent: BTreeMap::new(), groups: names, news: None });
        }
        let (news, heard) = channel();
        let silent: BTreeMap<GroupId, bool> = names.difference(adopted).map(|id| (id.clone(), true)).collect();
        let worker = Worker {
            groups,
            silent: silent.clone(),
            left_off: false,
            listing: Repeats::default(),
            switching: BTreeMap::new(),
        };
        let thread = std::thread::Builder::new().name("isolator".into()).stack_size(STACK_BYTES);
        thread.spawn(move || worker.run(&heard))?;
        Ok(Self { last_sent: silent, groups: names, news: Some(news) })
    }

    /// Tells which groups must be silent, where that has changed. Never waits.
    pub fn follow(&mut self, silent: impl Fn(&GroupId) -> bool) {
        let Some(news) = &self.news else { return };
        for id in &self.groups {
            let silent = silent(id);
            if self.last_sent.get(id) != Some(&silent) {
                self.last_sent.insert(id.clone(), silent);
                // A thread that has ended has panicked, which was printed.
                news.send(News::Silent(id.clone(), silent)).ok();
            }
        }
    }

    /// Ends the thread, and leaves everything as it is: to the next agent, which is about to start.
    pub fn leave(&mut self) {
        self.news = None;
    }

    /// Takes all that still runs off the network, and waits for that, up to [`END`]: no agent follows the lease any more.
    pub fn end(&mut self) {
        let Some(news) = self.news.take() else { return };
        let (done, end) = sync_channel(1);
        if news.send(News::End(done)).is_ok() && end.recv_timeout(END).is_err() {
            warn!(
                "timed out disconnecting guests and containers from the network; they may conflict with the \
                     next owner's"
            );
        }
    }
}

impl Drop for Isolator {
    fn drop(&mut self) {
        self.end();
    }
}

struct Worker {
    groups: BTreeMap<GroupId, Vec<Arc<dyn Isolate>>>,
    silent: BTreeMap<GroupId, bool>,
    /// A device is off. It may be there before the guest that speaks through it, and has to be on for it.
    left_off: bool,
    /// Consecutive failures to list the interfaces.
    listing: Repeats,
    /// Consecutive failures by resource and by whether it was to be disconnected.
    switching: BTreeMap<(String, bool), Repeats>,
}

impl Worker {
    fn run(mut self, news: &Receiver<News>) {
        let mut pause = SOON;
        loop {
            let unsettled = self.round();
            pause = if unsettled { SOON } else { (pause * 2).min(LATEST) };
            let first = if unsettled || self.left_off || self.silent.values().any(|silent| *silent) {
                news.recv_timeout(pause)
            } else {
                news.recv().map_err(RecvTimeoutError::from)
            };
            let first = match first {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            pause = SOON;
            for news in std::iter::once(first).chain(news.try_iter()) {
                match news {
                    News::Silent(id, silent) => drop(self.silent.insert(id, silent)),
                    News::End(done) => {
                        self.silent = self.groups.keys().map(|id| (id.clone(), true)).collect();
                        self.round();
                        // Whoever waits may have given up.
                        done.send(()).ok();
                        return;
                    }
                }
            }
        }
    }

    /// Switches what has to be switched. Returns whether something was, or could not be.
    fn round(&mut self) -> bool {
        let mut ends = match Ends::look() {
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
        self.left_off = ends.are_off();
        let mut unsettled = false;
        for (id, silent) in self.silent.iter().filter(|(_, silent)| **silent || self.left_off) {
            for resource in self.groups.get(id).into_iter().flatten() {
                let object = resource.object();
                let devices = resource.devices(&mut ends);
                let switched = devices.and_then(|devices| ends.switch(&devices, !silent).map_err(io::Error::other));
                let repeats = self.switching.entry((object.to_string(), *silent)).or_default();
                let failures = if switched.is_ok() { repeats.recovered() } else { None };
                match switched {
                    Ok(0) => continue,
                    Ok(_) if *silent => {
                        warn!(
                            group = %id,
                            %object,
                            failures,
                            "disconnected from the network because this node has no lease or does not own the group"
                        );
                    }
                    Ok(_) => info!(group = %id, %object, failures, "reconnected to the network"),
                    Err(error) => match (repeats.failed(), *silent) {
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

        fn devices(&self, _: &mut Ends) -> io::Result<Vec<u32>> {
            self.0.fetch_add(1, SeqCst);
            Ok(Vec::new())
        }
    }

    #[test]
    fn a_group_is_told_of_when_that_changes_and_all_are_silent_at_the_end() {
        let [web, db] = ["web", "db"].map(GroupId::new);
        let guests = [Arc::new(Guest::default()), Arc::new(Guest::default())];
        let resources = guests.iter().map(|guest| vec![Arc::clone(guest) as Arc<dyn Isolate>]);
        let groups = [web.clone(), db.clone()].into_iter().zip(resources).collect();
        let mut isolator = Isolator::of(groups, &BTreeSet::from([web.clone()])).unwrap();
        // What is adopted is left alone until something is known.
        assert_eq!(isolator.last_sent, BTreeMap::from([(db.clone(), true)]));
        let asked = Mutex::new(0);
        isolator.follow(|id| {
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
