//! The gate in nftables, which needs only CAP_NET_ADMIN and CAP_NET_RAW. It enforces the lease wherever
//! the BPF programs cannot (docs/internals/safety.md, rule 16).
//!
//! ```text
//! Tables ─┬─ VIPs and rules ── transactions ──► the sets vips4 and vips6
//!         ├─ roles ─────────── packets ───────► the sets open4 and open6
//!         └─ lease ─────────── packets ───────► the set lease
//! ```

mod commands;
mod copies;
mod installed;
mod loopback;
mod protocol;
mod renewal;
mod ruleset;
mod slices;
mod verification;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, TryLockError, mpsc},
    thread,
    time::{Duration, Instant},
};

use baton_host::lock;
use baton_netlink::{NetlinkError, RequestSocket, address, link::Mac, nftables::Nftables};
use baton_types::gate::GateRole;
use tracing::{info, warn};

pub(crate) use self::ruleset::NAME_PREFIX;
use self::{commands::Commander, installed::Installed, protocol::Protocol, ruleset::Ruleset};
pub(crate) use self::{renewal::Renewer, verification::NftablesTest};
use crate::{KernelConfig, KernelError, Tables, VipRow, gate_test::challenge, interfaces};

/// Checks that the kernel would accept the gate, without changing the ruleset.
pub(crate) fn rehearse() -> Result<(), KernelError> {
    let tables = Tables::in_memory()?;
    Nftables::open()?.rehearse(Ruleset::of(tables.control()).replace(0))?;
    tables.renewer().map(drop)
}

/// How long a closing waits for a transaction of this agent.
const TRANSACTION_TIME: Duration = Duration::from_millis(100);

/// Why the gate must stay although the BPF programs pass their tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Container,
    OtherInterfaces,
}

/// A copy of the roles and the lease in nftables. It does nothing until it is installed.
///
/// The locks are taken in the order of the fields. Only `writer` is held while waiting for another program's
/// transaction to end.
#[derive(Debug)]
pub(crate) struct NftablesGate {
    tables: Arc<Tables>,
    client_interfaces: Vec<u32>,
    writer: Mutex<Writer>,
    /// Held from reading the roles and the lease for a transaction until `state` has its result.
    writing: Mutex<()>,
    state: Mutex<State>,
    vips: Mutex<Arc<[VipRow]>>,
    needs: Mutex<BTreeSet<Need>>,
}

#[derive(Debug, Default)]
struct Writer {
    /// The socket stays open, because closing it waits for the kernel to clean up.
    socket: Option<Nftables>,
    /// Whether the agent is exiting, and must not install the gate again.
    is_retired: bool,
}

impl Writer {
    fn await_turn(&mut self) -> Result<&mut Nftables, NetlinkError> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            none => none.insert(Nftables::open()?),
        };
        socket.await_turn()?;
        Ok(socket)
    }
}

#[derive(Debug, Default)]
struct State {
    commander: Option<Commander>,
    installed: Option<Installed>,
}

impl NftablesGate {
    pub fn new(tables: &Arc<Tables>, config: &KernelConfig) -> Self {
        Self {
            tables: Arc::clone(tables),
            client_interfaces: config.client_interfaces.iter().map(|interface| interface.ifindex).collect(),
            writer: Mutex::default(),
            writing: Mutex::default(),
            state: Mutex::default(),
            vips: Mutex::new(config.vips.as_slice().into()),
            needs: Mutex::default(),
        }
    }

    pub fn is_installed(&self) -> bool {
        lock(&self.state).installed.is_some()
    }

    /// Whether the gate may block an owner until it is written again.
    pub fn is_outdated(&self) -> bool {
        let lease = self.tables.control().lease_ns.load();
        lock(&self.state).installed.as_ref().is_some_and(|it| it.is_uncertain || it.ruleset.lease != lease)
    }

    /// Records whether a need exists, and returns whether the gate meets it.
    pub fn serve(&self, need: Need, reason: Option<&str>) -> bool {
        let is_served = reason.is_some_and(|reason| self.assist(reason));
        let mut needs = lock(&self.needs);
        if is_served {
            needs.insert(need);
        } else {
            needs.remove(&need);
        }
        is_served
    }

    /// Installs the gate in addition to the BPF programs, and returns whether it is in place.
    pub fn assist(&self, reason: &str) -> bool {
        if self.is_installed() {
            return true;
        }
        let result = self.install();
        match &result {
            Ok(()) => info!(reason, "enforcing the lease with nftables too"),
            Err(error) => tracing::debug!(reason, %error, "cannot enforce the lease with nftables"),
        }
        result.is_ok()
    }

    /// Removes a gate that assists the BPF programs, unless it has a [`Need`].
    pub fn end_assistance(&self) -> Result<(), KernelError> {
        if self.is_installed() && lock(&self.needs).is_empty() {
            self.uninstall(&mut lock(&self.writer))?;
            info!("eBPF enforces the lease without nftables again");
        }
        Ok(())
    }

    /// Writes the whole gate in one transaction, which replaces that of an earlier agent.
    pub fn install(&self) -> Result<(), KernelError> {
        self.write(&mut lock(&self.writer))
    }

    /// Writes the gate again if it is installed.
    pub fn rewrite(&self) -> Result<(), KernelError> {
        let writer = &mut lock(&self.writer);
        if self.is_installed() { self.write(writer) } else { Ok(()) }
    }

    pub fn set_vips(&self, vips: &[VipRow]) -> Result<(), KernelError> {
        *lock(&self.vips) = vips.into();
        let is_current = lock(&self.state).installed.as_ref().is_some_and(|it| *it.vips == *vips && !it.is_uncertain);
        if is_current { Ok(()) } else { self.rewrite() }
    }

    /// Copies a slot's role from the tables. Whatever it no longer permits is blocked when this returns. If an
    /// opening fails, the gate [is outdated](Self::is_outdated).
    pub fn copy_role(self: &Arc<Self>, slot: u32, before: GateRole) -> Result<(), KernelError> {
        let role = self.tables.gates().state(slot).1;
        if Protocol::ALL.iter().any(|protocol| protocol.is_open_for(before) && !protocol.is_open_for(role)) {
            return self.restrict(|installed, commander| installed.set_role(commander, slot, role));
        }
        self.command(&mut lock(&self.state), |installed, commander| installed.set_role(commander, slot, role));
        Ok(())
    }

    /// Takes away the roles and the lease that the tables no longer grant. No renewal may be in progress.
    pub fn take_back(self: &Arc<Self>) -> Result<(), KernelError> {
        self.restrict(|installed, commander| {
            self.copy_roles(installed, commander);
            installed.is_uncertain |= commander.revoke_after(&installed.ruleset, self.tables.lease_end()).is_err();
            if !installed.is_uncertain
                && let Ok(renewer) = self.tables.renewer()
            {
                renewer.resume(self.tables.control(), installed.ruleset.lease);
            }
        })
    }

    /// Removes the gate that an earlier agent left, unless this one has replaced it.
    pub fn remove_leftover(&self) -> Result<(), KernelError> {
        // A machine on which nftables cannot be read has no such gate.
        if let Ok(mut socket) = Nftables::open()
            && socket.generation().is_ok()
        {
            self.remove_copies(&mut socket)?;
        }
        Ok(())
    }

    /// Removes the gate of an agent that stops, unless the machine still has a VIP. Returns whether it has none.
    pub fn retire(&self) -> Result<bool, KernelError> {
        let assigned = address::list(&mut RequestSocket::open()?, 0)?;
        let writer = &mut lock(&self.writer);
        let has_vip = lock(&self.vips).iter().any(|vip| assigned.iter().any(|address| address.ip == vip.address));
        if has_vip {
            if self.is_installed() {
                warn!("a VIP is still assigned, so its gate stays in nftables");
            }
            return Ok(false);
        }
        writer.is_retired = true;
        if self.is_installed() {
            self.uninstall(writer)?;
        }
        Ok(true)
    }

    /// Makes a change that must be in effect on return. That needs a transaction only if the commands fail, usually
    /// because another program has just deleted the tables. If that takes long, the lease in nftables runs out instead.
    fn restrict(self: &Arc<Self>, change: impl FnOnce(&mut Installed, &mut Commander)) -> Result<(), KernelError> {
        let control = self.tables.control();
        // A transaction in progress would bring back what it has read.
        let writing = self.await_own_transaction();
        let mut state = lock(&self.state);
        if self.command(&mut state, change) && writing.is_some() {
            return Ok(());
        }
        control.slice_ns.store(0);
        let mut lease = control.lease_ns.load();
        if let Some(installed) = &mut state.installed {
            installed.is_uncertain = true;
            lease = lease.max(installed.ruleset.lease);
        }
        drop((state, writing));
        let (gate, (sender, rewritten)) = (Arc::clone(self), mpsc::channel());
        // A thread that cannot start drops the sender.
        thread::Builder::new().name("nftables".into()).spawn(move || sender.send(gate.rewrite()).ok()).ok();
        rewritten.recv_timeout(TRANSACTION_TIME).unwrap_or_else(|_| {
            warn!("cannot confirm that the gate in nftables has closed; waiting for its lease to expire");
            self.tables.wait_for_renewals(lease);
            thread::sleep(Duration::from_nanos(lease));
            Ok(())
        })
    }

    /// Returns `None` if the transaction takes long, which means that it waits for another program's.
    fn await_own_transaction(&self) -> Option<MutexGuard<'_, ()>> {
        let deadline = Instant::now() + TRANSACTION_TIME;
        loop {
            match self.writing.try_lock() {
                Ok(guard) => return Some(guard),
                Err(TryLockError::Poisoned(error)) => return Some(error.into_inner()),
                Err(TryLockError::WouldBlock) if Instant::now() >= deadline => return None,
                Err(TryLockError::WouldBlock) => thread::sleep(TRANSACTION_TIME / 200),
            }
        }
    }

    /// Returns whether the kernel certainly has what `state` says.
    fn command(&self, state: &mut State, change: impl FnOnce(&mut Installed, &mut Commander)) -> bool {
        let State { commander: Some(commander), installed: Some(installed) } = state else { return true };
        change(installed, commander);
        self.tables.control().open_in_nftables.store(installed.roles.len() as u64);
        self.tables.renew_in_nftables();
        !installed.is_uncertain
    }

    fn copy_roles(&self, installed: &mut Installed, commander: &mut Commander) {
        let slots: BTreeSet<u32> = installed.vips.iter().map(|vip| vip.slot).collect();
        for slot in slots {
            installed.set_role(commander, slot, self.tables.gates().state(slot).1);
        }
    }

    fn uninstall(&self, writer: &mut Writer) -> Result<(), KernelError> {
        let socket = writer.await_turn()?;
        let _writing = lock(&self.writing);
        socket.commit(Ruleset::of(self.tables.control()).delete())?;
        lock(&self.state).installed = None;
        self.tables.control().slice_ns.store(0);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) -> Result<(), KernelError> {
        if writer.is_retired {
            return Ok(());
        }
        let (control, renewer) = (self.tables.control(), self.tables.renewer()?);
        let has_commander = lock(&self.state).commander.is_some();
        if !has_commander {
            let commander = Commander::open(control)?;
            lock(&self.state).commander = Some(commander);
        }
        let macs = self.macs();
        let socket = writer.await_turn()?;
        let _writing = lock(&self.writing);
        let ruleset = Ruleset { macs, token: (challenge() >> 32) as u32, ..Ruleset::of(control) };
        if control.slice_ns.load() != slices::length(ruleset.lease) {
            // The new rules would take a short slice for a long one.
            control.slice_ns.store(0);
            self.tables.wait_for_renewals(ruleset.lease);
        }
        let vips = lock(&self.vips).clone();
        let roles = vips.iter().map(|vip| (vip.slot, self.tables.gates().state(vip.slot).1));
        let roles = roles.filter(|(_, role)| *role != GateRole::Closed).collect();
        let mut installed =
            Installed { ruleset, fingerprint: Arc::default(), vips, roles, changes: 0, is_uncertain: false };
        let mut changes = installed.ruleset.replace(self.tables.lease_end());
        for protocol in Protocol::ALL {
            for (set, keys) in installed.sets(protocol) {
                changes.add_elements(installed.ruleset.table(protocol), set, &keys);
            }
        }
        if let Err(error) = socket.commit(changes) {
            // The kernel may have outdated roles, so their lease must run out.
            control.slice_ns.store(0);
            lock(&self.state).installed.iter_mut().for_each(|installed| installed.is_uncertain = true);
            return Err(error.into());
        }
        let ruleset = installed.ruleset.clone();
        {
            let mut state = lock(&self.state);
            installed.changes = state.installed.as_ref().map_or(0, |earlier| earlier.changes + 1);
            state.installed = Some(installed);
            // A gate may have changed during the transaction. Its lease is renewed only if the rules show that.
            self.command(&mut state, |installed, commander| {
                self.copy_roles(installed, commander);
                if !installed.is_uncertain {
                    renewer.resume(control, installed.ruleset.lease);
                }
            });
        }
        // Without a fingerprint, the next test writes the gate again.
        let found: Arc<[u8]> = fingerprint(socket, &ruleset).unwrap_or_default().into();
        lock(&self.state).installed.iter_mut().for_each(|installed| installed.fingerprint = Arc::clone(&found));
        Ok(())
    }

    fn macs(&self) -> BTreeSet<Mac> {
        self.client_interfaces.iter().filter_map(|index| interfaces::query(*index).ok()?.mac).collect()
    }
}

fn fingerprint(socket: &mut Nftables, ruleset: &Ruleset) -> Result<Vec<u8>, NetlinkError> {
    Ok([socket.fingerprint(&ruleset.ip)?, socket.fingerprint(&ruleset.arp)?].concat())
}
