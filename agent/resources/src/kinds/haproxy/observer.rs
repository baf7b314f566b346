//! The thread that queries a running HAProxy. It has normal priority, and nothing on the failover path
//! waits for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering::SeqCst},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::{
    Setup,
    launch::{Running, log_file, truncate_log, workers},
    liveness::{Liveness, Sample},
    loading::is_loading,
    outdated::LoadedFiles,
    peers::Peers,
    phase::SharedState,
    readiness::{Findings, Proxies},
    runtime::RESPONSE_TIMEOUT,
};
use crate::HealthEvent;
use baton_host::{
    affinity, clock,
    process::{Activity, Process},
    workers,
};
use baton_netlink::sock_diag::TcpSockets;
use baton_types::ids::Nanos;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of the checks for problems that count only if two checks in a row find them.
const SLOW_INTERVAL: Duration = Duration::from_secs(10);
/// The time that a rollout or a configuration manager gets to reload HAProxy after it has written a file.
const RELOAD_DELAY: Duration = Duration::from_millis(2_500);
/// HAProxy's output file is truncated beyond this size.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// The last round of queries. Each group has its own [`Findings`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Survey {
    pub began: Nanos,
    /// The process ID of the master to which `liveness` applies.
    master: u32,
    liveness: Liveness,
}

impl Survey {
    pub fn liveness_of(&self, running: &Running) -> Liveness {
        if self.master == running.master.pid() { self.liveness } else { Liveness::Responsive }
    }
}

pub fn spawn(setup: &Arc<Setup>, shared: &Arc<SharedState>) -> io::Result<JoinHandle<()>> {
    let mut observer = Observer {
        setup: Arc::clone(setup),
        shared: Arc::clone(shared),
        proxies: None,
        files: LoadedFiles::default(),
        outdated_since: None,
        slow_checks_due: Instant::now(),
        old_workers: BTreeMap::new(),
        stuck_worker: None,
        peers: [None, None],
    };
    workers::HAPROXY_STATS.spawn(move || observer.run())
}

struct Observer {
    setup: Arc<Setup>,
    shared: Arc<SharedState>,
    /// The last response, which stands while HAProxy gives none.
    proxies: Option<Proxies>,
    files: LoadedFiles,
    /// Since when a file has differed from what the worker loaded.
    outdated_since: Option<Instant>,
    slow_checks_due: Instant,
    old_workers: BTreeMap<u32, Activity>,
    stuck_worker: Option<u32>,
    /// The peers at the last two slow checks, if a group requires a section.
    peers: [Option<Peers>; 2],
}

impl Observer {
    fn run(&mut self) {
        while !self.shared.is_dismissed() {
            let began = clock::now();
            let running = self.shared.phase().running();
            affinity::avoid(&self.setup.name, running.as_ref().ok().map(|running| running.worker.pid()));
            let survey = match running {
                Ok(running) => Survey { began, master: running.master.pid(), liveness: self.survey(&running) },
                Err(_) => Survey { began, ..Survey::default() },
            };
            let before = self.shared.survey.send_replace(survey);
            if before.liveness != survey.liveness {
                self.shared.users.report(&HealthEvent::Changed);
            }
            // A query without a response has already taken its time.
            self.shared.observer.pause(if survey.liveness == Liveness::Responsive { INTERVAL } else { Duration::ZERO });
        }
        affinity::avoid(&self.setup.name, None);
    }

    fn survey(&mut self, running: &Running) -> Liveness {
        truncate_log(&log_file(&self.setup), LOG_BYTES_MAX);
        let sample = self.sample(running);
        let liveness = self.shared.survey.borrow().liveness_of(running).after(sample);
        if liveness == Liveness::Responsive {
            if let Some(proxies) = &self.proxies {
                self.shared.changes.set_servers(proxies.signature);
            }
            self.run_slow_checks(running);
        }
        let socket_problem = if liveness == Liveness::Silent {
            Some("the stats socket does not respond")
        } else if !running.accepts_changes() {
            Some("the stats socket is missing `level admin`")
        } else {
            None
        };
        // One group reports what concerns the instance, so that the status shows it once.
        let mut warning = self.warning(running, liveness);
        for user in self.shared.users.all() {
            if let Some(proxies) = &self.proxies {
                let before = user.findings();
                user.set_findings(Findings::new(
                    proxies,
                    socket_problem,
                    (&user.setup.spec).into(),
                    before.as_deref(),
                    clock::now(),
                ));
            }
            user.set_warning(warning.take().or_else(|| self.peers_warning(&user.setup)));
        }
        liveness
    }

    /// Queries the worker. Around a reload, a query can be reset or reach a worker that is stopping, so it
    /// is repeated for as long as a single response may take.
    fn sample(&mut self, running: &Running) -> Sample {
        let began = Instant::now();
        let mut is_closed = false;
        while began.elapsed() < RESPONSE_TIMEOUT {
            match Proxies::query(&running.client) {
                Ok((info, proxies)) if info.pid != 0 && !info.stopping => {
                    self.proxies = proxies.or(self.proxies.take());
                    if info.pid != running.worker.pid() || info.release() != Some(running.release) {
                        self.report_other_worker();
                    }
                    return Sample::Answered;
                }
                // With `grace`, a stopping worker still accepts clients.
                Ok(_) => is_closed = false,
                Err(error) => is_closed = error.is_closed(),
            }
            thread::sleep(RETRY_INTERVAL);
        }
        // The old worker may run for hours after a reload that has moved the socket.
        if is_closed && running.with_moved_socket(&self.setup).is_some_and(|it| it.client.query("show info").is_ok()) {
            self.report_other_worker();
            return Sample::BetweenWorkers;
        }
        explain_silence(running, is_closed)
    }

    fn report_other_worker(&self) {
        self.shared.has_other_worker.store(true, SeqCst);
        self.shared.supervisor.send();
    }

    fn run_slow_checks(&mut self, running: &Running) {
        if Instant::now() < self.slow_checks_due {
            return;
        }
        self.slow_checks_due = Instant::now() + SLOW_INTERVAL;
        let before = std::mem::take(&mut self.old_workers);
        self.stuck_worker = None;
        for worker in workers(&running.master).iter().filter(|worker| worker.started() < running.worker.started()) {
            let activity = worker.activity();
            if before.get(&worker.pid()).is_some_and(|before| is_stuck(worker, before, &activity)) {
                self.stuck_worker = Some(worker.pid());
            }
            self.old_workers.insert(worker.pid(), activity);
        }
        if self.shared.users.all().iter().any(|user| user.setup.spec.peers.is_some()) {
            self.peers = [self.peers[1].take(), Peers::query(&running.client).ok()];
        }
    }

    fn warning(&mut self, running: &Running, liveness: Liveness) -> Option<String> {
        let node = &self.setup.node;
        let socket = running.client.path().display();
        let reload = format!("run `baton resource reload {} haproxy`", self.shared.users.all().first()?.setup.group);
        if liveness == Liveness::Silent {
            return Some(format!(
                "HAProxy on {node} is working, but does not respond on {socket}, so runtime changes are not copied; \
                 close idle sessions on that socket, or raise `stats maxconn`"
            ));
        }
        if running.client.is_displaced() {
            return Some(format!(
                "the HAProxy stats socket {socket} on {node} was removed or replaced, for example by a failed reload; \
                 {reload}, and restart HAProxy if this warning remains"
            ));
        }
        // On a busy machine, a reload that has begun can take longer than the delay.
        let is_reloading = self.shared.reloading.try_lock().is_err();
        let changed = self.files.find_changed(&self.setup, running).filter(|_| !is_reloading);
        self.outdated_since = changed.as_ref().map(|_| self.outdated_since.unwrap_or_else(Instant::now));
        if let Some(file) = changed
            && self.outdated_since.is_some_and(|since| since.elapsed() >= RELOAD_DELAY)
        {
            return Some(format!("{} on {node} has changed since HAProxy loaded it; {reload}", file.display()));
        }
        if self.setup.spec.backends_min > 0 && self.proxies.as_ref().is_some_and(Proxies::has_lost_all_servers) {
            return Some(format!("HAProxy on {node} has no server up in any backend; check the servers"));
        }
        let pid = self.stuck_worker?;
        Some(format!("an old HAProxy worker on {node} is hung; end it with `kill -KILL {pid}`"))
    }

    fn peers_warning(&self, setup: &Setup) -> Option<String> {
        let section = setup.spec.peers.as_deref()?;
        let problem = |peers: &Option<Peers>| peers.as_ref()?.check_synchronized(Some(section)).err();
        let problem = problem(&self.peers[0]).and(problem(&self.peers[1]))?;
        Some(format!(
            "a move of {} to {} needs --force ({problem}); check the peers' addresses",
            setup.group, setup.node
        ))
    }
}

fn explain_silence(running: &Running, is_closed: bool) -> Sample {
    /// An event loop that is not waiting for events has gone to sleep within this time.
    const OBSERVATION: Duration = Duration::from_millis(250);
    // The supervisor learns of a new worker only from its response.
    let successor = workers(&running.master).pop().filter(|newest| newest.pid() != running.worker.pid());
    let successor = successor.filter(|newest| newest.started() >= running.worker.started());
    let worker = successor.as_ref().unwrap_or(&running.worker);
    let before = worker.activity();
    thread::sleep(OBSERVATION);
    if is_closed && successor.is_none() {
        Sample::BetweenWorkers
    } else if worker.activity().shows_life_since(&before) || (before.is_running() && has_sent_data(worker)) {
        Sample::Working
    } else if is_loading(&running.master) {
        Sample::BetweenWorkers
    } else {
        Sample::Stalled
    }
}

/// One thread that spins keeps an old worker from exiting, even while its other threads wait for events.
fn is_stuck(worker: &Process, before: &Activity, now: &Activity) -> bool {
    if now.has_restless_thread_since(before) { !has_sent_data(worker) } else { !now.shows_life_since(before) }
}

/// Tells a worker that has no CPU time to spare from one that is spinning.
fn has_sent_data(worker: &Process) -> bool {
    let mut active = BTreeSet::new();
    let listed = TcpSockets::open().and_then(|mut sockets| {
        sockets.for_each_open(|connection| {
            if connection.silent_for < RESPONSE_TIMEOUT {
                active.insert(connection.inode);
            }
        })
    });
    listed.is_ok() && worker.holds_any_socket(&active)
}
