//! Keeps the gate on every interface, and tests that it works.
//!
//! The kernel does not report when another daemon removes a program or inserts its own first, so
//! this thread checks periodically. The network monitor notifies it when interfaces change.

mod judge;

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    time::{self, Duration},
};

use arc_swap::ArcSwap;
use tokio::sync::mpsc::Sender;
use tracing::{debug, error, info, warn};

pub use self::judge::Verdict;
use self::judge::{Damage, Judge};
use crate::{
    configuration::active::ConfigStore,
    node::{NodeHandle, settings},
};
use baton_cluster::{
    command::GateRole,
    health::{Condition, catalog},
    time::Instant,
};
use baton_host::{address_book, causes::causes, clock, repeats::Repeats, workers};
use baton_kernel::{GateFault, GateTest, Interface, Kernel, interfaces};
use baton_node::Input;

/// The interval between checks. A VIP may be served without a lease for this long after another
/// process has removed the gate.
const PERIOD: Duration = Duration::from_millis(250);
/// The interval while this member has no role in any group, and eBPF alone works.
const RESTING_PERIOD: Duration = Duration::from_secs(1);
/// The interval between attempts to attach to an interface after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct GateWatch {
    /// One pending notification is enough, because the thread then reads all interfaces.
    changes: SyncSender<()>,
    report: Arc<ArcSwap<Report>>,
    is_resting: Arc<AtomicBool>,
}

/// The result of the last check.
#[derive(Debug, Default)]
struct Report {
    verdict: Verdict,
    warnings: Vec<String>,
}

impl GateWatch {
    /// Tests the gate and starts the thread, if there is a gate. `backplane` has the address and interface of each
    /// link, and `moves` receives the links that have moved to another interface.
    pub fn start(
        kernel: Arc<Kernel>,
        backplane: Vec<(IpAddr, Interface)>,
        store: ConfigStore,
        node: NodeHandle,
        moves: Sender<(usize, Interface)>,
    ) -> io::Result<Self> {
        let (changes, changed) = sync_channel(1);
        let (report, is_resting) = (Arc::default(), Arc::default());
        if kernel.enforced() {
            let mut worker = Worker {
                test: GateTest::new(Arc::clone(&kernel)),
                kernel,
                backplane,
                store,
                node,
                moves,
                report: Arc::clone(&report),
                is_resting: Arc::clone(&is_resting),
                published: Vec::new(),
                uncovered: Vec::new(),
                judge: Judge::default(),
                contests: Repeats::default(),
            };
            // The core must know the result before it takes a group.
            worker.check().map_err(io::Error::other)?;
            workers::GATE_WATCH.spawn_once(move || worker.run(&changed))?;
        }
        Ok(Self { changes, report, is_resting })
    }

    /// Reports that an interface has appeared, disappeared or been renamed, or that a backplane
    /// address has moved. Never blocks.
    pub fn interfaces_changed(&self) {
        self.changes.try_send(()).ok();
    }

    /// Ends a rest, and has the gate in nftables written again at once if it needs that. Never blocks.
    pub fn gate_changed(&self, kernel: &Kernel) {
        if self.is_resting.swap(false, SeqCst) || kernel.is_nftables_outdated() {
            self.changes.try_send(()).ok();
        }
    }

    /// The problems that the last check found.
    pub fn warnings(&self) -> Vec<String> {
        self.report.load().warnings.clone()
    }

    pub fn verdict(&self) -> Verdict {
        self.report.load().verdict
    }
}

struct Worker {
    kernel: Arc<Kernel>,
    backplane: Vec<(IpAddr, Interface)>,
    store: ConfigStore,
    node: NodeHandle,
    moves: Sender<(usize, Interface)>,
    report: Arc<ArcSwap<Report>>,
    is_resting: Arc<AtomicBool>,
    published: Vec<Condition>,
    test: GateTest,
    /// The errors of the last attempt to attach to new interfaces.
    uncovered: Vec<String>,
    judge: Judge,
    /// How often in a row another program has taken the first position. Only the first time is
    /// logged.
    contests: Repeats,
}

impl Worker {
    fn run(mut self, changed: &Receiver<()>) {
        let (mut checked, mut attempted) = (time::Instant::now(), time::Instant::now());
        loop {
            // A gate that opens after this finds the flag.
            self.is_resting.store(true, SeqCst);
            let may_rest = self.may_rest();
            self.is_resting.store(may_rest, SeqCst);
            let period = if may_rest { RESTING_PERIOD } else { PERIOD };
            let notified = match workers::receive(changed, Some(period.saturating_sub(checked.elapsed()))) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if self.kernel.is_nftables_outdated() {
                // The next check reports a failure.
                self.test.repair_nftables().ok();
            }
            if notified || (!self.uncovered.is_empty() && attempted.elapsed() >= RETRY) {
                self.attach_to_new_interfaces();
                attempted = time::Instant::now();
            }
            if checked.elapsed() < PERIOD {
                continue;
            }
            checked = time::Instant::now();
            if let Err(error) = self.check() {
                error!(error, "cannot restore the gate; releasing all groups and exiting");
                workers::dismiss();
                return self.node.stop(settings::stop_timeout(&self.store.config()));
            }
        }
    }

    fn may_rest(&self) -> bool {
        let (tables, now) = (self.kernel.tables(), Instant::from_nanos(clock::now()));
        let is_closed = |(_, slot)| tables.gates().state(slot).1 == GateRole::Closed;
        self.judge.is_calm(now) && !tables.uses_nftables() && self.store.active().slots.iter().all(is_closed)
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

    /// Tests the gate, repairs it, and publishes the result. Fails if it is missing and cannot be restored.
    fn check(&mut self) -> Result<(), String> {
        let now = Instant::from_nanos(clock::now());
        let nftables = self.test.repair_nftables().map_err(|error| causes(&error));
        let displaced = self.kernel.displaced();
        let mut faults = self.test.send_packets();
        let mut has_nftables = false;
        let mut restored = Ok(());
        let damage = Damage::of(&displaced, &faults);
        self.judge.observe_damage(now, damage);
        if let Some(damage) = damage {
            // This is quicker than a repair, and also holds if the damage recurs while the agent hangs.
            has_nftables = self.kernel.add_nftables("the eBPF gate has failed a test");
            if !self.judge.is_certain(now, damage) {
                faults.clear();
            } else if self.judge.should_repair(now, damage) {
                self.judge.record_repair(now);
                let symptoms = displaced.iter().map(ToString::to_string).chain(faults.iter().map(ToString::to_string));
                restored = self.restore(damage, &symptoms.collect::<Vec<_>>().join(", "));
                faults = self.test.send_packets();
            }
        } else if self.judge.is_settled(now)
            && let Some(attempts @ 2..) = self.contests.recovered()
        {
            info!(attempts, "gate is no longer displaced by another program");
        }
        if self.judge.is_reliable(now)
            && self.uncovered.is_empty()
            && let Err(error) = self.kernel.remove_nftables()
        {
            debug!(error = causes(&error), "cannot remove the gate from nftables; will retry");
        }

        let (found, condition) = diagnose(&self.store.config().this.name, &faults, nftables.err(), has_nftables);
        self.judge.observe(now, found);
        let bypassed =
            displaced.iter().map(|program| format!("{program}; packets may bypass the gate until it is restored"));
        let warnings = bypassed.chain(self.uncovered.iter().cloned()).collect();
        self.report.store(Arc::new(Report { verdict: self.judge.verdict(), warnings }));
        if found == self.judge.verdict() && self.published != condition.as_slice() {
            self.published = Vec::from_iter(condition);
            self.node.send(Input::Conditions("gate".to_owned(), self.published.clone()));
        }
        restored
    }

    fn restore(&mut self, damage: Damage, symptoms: &str) -> Result<(), String> {
        let is_logged = damage == Damage::Removed || self.contests.failed();
        if is_logged {
            warn!(cause = %symptoms, "restoring the gate; use `tc filter show` or `bpftool net` to find the other program");
        }
        // An interface that was renamed a moment ago would fail the attempt.
        self.attach_to_new_interfaces();
        match self.kernel.reattach() {
            Ok(()) if is_logged => info!("gate restored"),
            Err(error) if damage == Damage::Removed => return Err(causes(&error)),
            Err(error) if is_logged => {
                warn!(error = causes(&error), "cannot move the gate in front of the other program; will retry")
            }
            _ => {}
        }
        Ok(())
    }
}

fn diagnose(
    node: &str,
    faults: &[GateFault],
    nftables_error: Option<String>,
    has_nftables: bool,
) -> (Verdict, Option<Condition>) {
    let failed = |cause: String| catalog::GATE_FAILED.on_machine(node, format!("the gate does not work: {cause}"));
    if let Some(error) = nftables_error {
        return (Verdict::Failed, Some(failed(error)));
    }
    let next = "Find the other program with `bpftool net`";
    match faults.iter().find(|fault| fault.is_bypass()) {
        Some(bypass) if has_nftables => {
            let cause = format!("{bypass}, because another program takes them first");
            (Verdict::Bypassed, Some(catalog::GATE_BYPASSED.on_machine(node, cause).next(next)))
        }
        Some(bypass) => (Verdict::Failed, Some(failed(bypass.to_string()).next(next))),
        None => (Verdict::Working, faults.first().map(|fault| catalog::GATE_UNPROVEN.on_machine(node, fault))),
    }
}
