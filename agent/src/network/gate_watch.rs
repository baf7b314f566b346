//! Keeps the BPF programs attached to every interface.
//!
//! The kernel does not report when another daemon removes a program or inserts its own first, so
//! this thread checks periodically. The network monitor notifies it when interfaces change.

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use tokio::sync::mpsc::Sender;
use tracing::{error, info, warn};

use crate::{
    lifecycle::active_config::ConfigStore,
    node::{NodeHandle, settings},
};
use baton_host::{address_book, causes::causes, repeats::Repeats};
use baton_kernel::{DisplacedProgram, Interface, Kernel, interfaces};

/// The interval between checks. A VIP may be served without a lease for this long after another
/// process has removed the gate.
const PERIOD: Duration = Duration::from_millis(250);
/// The interval between attempts to be first again when another program insists on that position.
const CONTEST: Duration = Duration::from_secs(10);
/// The interval between attempts to attach to an interface after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct GateWatch {
    /// One pending notification is enough, because the thread then reads all interfaces.
    changes: SyncSender<()>,
    warnings: Arc<ArcSwap<Vec<String>>>,
}

impl GateWatch {
    /// Starts the thread if the gate is enforced. `backplane` has the address and interface of each
    /// link, and `moves` receives the links that have moved to another interface.
    pub fn start(
        kernel: Arc<Kernel>,
        backplane: Vec<(IpAddr, Interface)>,
        store: ConfigStore,
        node: NodeHandle,
        moves: Sender<(usize, Interface)>,
    ) -> io::Result<Self> {
        let (changes, changed) = sync_channel(1);
        let warnings = Arc::<ArcSwap<Vec<String>>>::default();
        if kernel.enforced() {
            let published = Arc::clone(&warnings);
            let (uncovered, contested, contests) = (Vec::new(), None, Repeats::default());
            let worker = Worker { kernel, backplane, store, node, moves, published, uncovered, contested, contests };
            thread::Builder::new().name("gate-watch".into()).spawn(move || worker.run(&changed))?;
        }
        Ok(Self { changes, warnings })
    }

    /// Reports that an interface has appeared, disappeared or been renamed, or that a backplane
    /// address has moved. Never blocks.
    pub fn interfaces_changed(&self) {
        self.changes.try_send(()).ok();
    }

    /// The problems that the last check found.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.load().to_vec()
    }
}

struct Worker {
    kernel: Arc<Kernel>,
    backplane: Vec<(IpAddr, Interface)>,
    store: ConfigStore,
    node: NodeHandle,
    moves: Sender<(usize, Interface)>,
    published: Arc<ArcSwap<Vec<String>>>,
    /// The errors of the last attempt to attach to new interfaces.
    uncovered: Vec<String>,
    /// When the gate was last moved in front of another program.
    contested: Option<Instant>,
    /// How often in a row another program has taken the first position. Only the first time is
    /// logged.
    contests: Repeats,
}

impl Worker {
    fn run(mut self, changed: &Receiver<()>) {
        let (mut checked, mut attempted) = (Instant::now(), Instant::now());
        loop {
            let notified = match changed.recv_timeout(PERIOD.saturating_sub(checked.elapsed())) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if notified || (!self.uncovered.is_empty() && attempted.elapsed() >= RETRY) {
                self.attach_to_new_interfaces();
                attempted = Instant::now();
            }
            if checked.elapsed() < PERIOD {
                continue;
            }
            checked = Instant::now();
            let displaced = self.kernel.displaced();
            let bypassed =
                displaced.iter().map(|program| format!("{program}; packets may bypass the gate until it is restored"));
            self.published.store(Arc::new(bypassed.chain(self.uncovered.iter().cloned()).collect()));
            if !self.restore(&displaced) {
                return self.node.stop(settings::stop_timeout(&self.store.config()));
            }
        }
    }

    fn attach_to_new_interfaces(&mut self) {
        let errors = self.try_attach().unwrap_or_else(|error| vec![format!("cannot list the interfaces: {error:#}")]);
        for error in errors.iter().filter(|error| !self.uncovered.contains(error)) {
            warn!(%error, "cannot attach BPF programs");
        }
        self.uncovered = errors;
    }

    fn try_attach(&mut self) -> anyhow::Result<Vec<String>> {
        let present = interfaces::all_except_loopback()?;
        let uncovered = self.kernel.cover_interfaces(&present).into_iter();
        let mut errors: Vec<String> = uncovered
            .map(|error| format!("the gate does not cover an interface, and Baton will retry: {}", causes(&error)))
            .collect();
        for (link, (configured, known)) in self.backplane.iter_mut().enumerate() {
            let address = address_book::current(self.store.config().this.id, *configured);
            let Some(interface) = interfaces::find_by_address(&present, address, Some(known))? else { continue };
            if interface.ifindex != known.ifindex {
                if let Err(error) = self.kernel.move_backplane(link, &interface) {
                    errors.push(format!("backplane link {address} is down, and Baton will retry: {}", causes(&error)));
                    continue;
                }
                info!(interface = interface.name, %address, "backplane link attached to a new interface");
            }
            if interface != *known {
                match self.moves.try_send((link, interface.clone())) {
                    Ok(()) => *known = interface,
                    Err(_) => {
                        errors.push(format!("backplane link {address} has moved too often, and Baton will retry"))
                    }
                }
            }
        }
        Ok(errors)
    }

    /// Restores displaced programs. Returns false if the gate is missing and cannot be restored.
    fn restore(&mut self, displaced: &[DisplacedProgram]) -> bool {
        let gone = displaced.iter().any(|program| program.removed);
        let is_recent = self.contested.is_some_and(|since| since.elapsed() < CONTEST);
        if displaced.is_empty()
            && !is_recent
            && let Some(attempts) = self.contests.recovered().filter(|attempts| *attempts > 1)
        {
            info!(attempts, "gate is no longer displaced by another program");
        }
        if displaced.is_empty() || (!gone && is_recent) {
            return true;
        }
        self.contested = Some(Instant::now());
        let what = displaced.iter().map(DisplacedProgram::to_string).collect::<Vec<_>>().join(", ");
        let is_logged = gone || self.contests.failed();
        if is_logged {
            warn!(cause = %what, "restoring the gate; use `tc filter show` or `bpftool net` to find the other program");
        }
        // An interface that was renamed a moment ago would fail the attempt.
        self.attach_to_new_interfaces();
        match self.kernel.reattach() {
            Ok(()) if is_logged => info!("gate restored"),
            Err(error) if gone => {
                error!(error = causes(&error), "cannot restore the gate; releasing all groups and exiting");
                return false;
            }
            Err(error) if is_logged => {
                warn!(error = causes(&error), "cannot move the gate in front of the other program; will retry")
            }
            _ => {}
        }
        true
    }
}
