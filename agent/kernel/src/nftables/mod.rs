//! The gate in nftables, which needs only CAP_NET_ADMIN and CAP_NET_RAW. It enforces the lease wherever
//! the BPF programs cannot (docs/internals/safety.md, rule 16).
//!
//! ```text
//! Tables ─┬─ roles and VIPs ── transactions ──► the sets vips4, open4, vips6 and open6
//!         └─ lease ─────────── packets ───────► the set lease
//! ```

mod renewal;
mod ruleset;
mod slices;
mod verification;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use baton_netlink::{
    NetlinkError, RequestSocket, address,
    link::Mac,
    nftables::{Key, Nftables, Transaction},
};
use baton_types::gate::GateRole;
use tracing::{info, warn};

use self::ruleset::{Protocol, Ruleset};
pub(crate) use self::{renewal::Renewer, verification::NftablesTest};
use crate::{KernelConfig, KernelError, Tables, VipRow, interfaces, lock};

/// Checks that the kernel would accept the gate, without changing the ruleset.
pub(crate) fn rehearse() -> Result<(), KernelError> {
    let tables = Tables::in_memory()?;
    Nftables::open()?.rehearse(Ruleset::of(tables.control()).replace(0))?;
    tables.renewer().map(drop)
}

/// A copy of the roles and the lease in nftables. It does nothing until it is installed.
#[derive(Debug)]
pub(crate) struct NftablesGate {
    tables: Arc<Tables>,
    client_interfaces: Vec<u32>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    vips: Arc<[VipRow]>,
    /// The socket stays open, because closing it waits for the kernel to clean up.
    socket: Option<Nftables>,
    installed: Option<Installed>,
    /// Whether the agent is exiting, and must not install the gate again.
    is_retired: bool,
}

/// What the kernel should have.
#[derive(Clone, Debug)]
struct Installed {
    ruleset: Ruleset,
    fingerprint: Arc<[u8]>,
    vips: Arc<[VipRow]>,
    /// The roles of the slots whose gates are not closed.
    roles: BTreeMap<u32, GateRole>,
}

impl Installed {
    fn role(&self, slot: u32) -> GateRole {
        self.roles.get(&slot).copied().unwrap_or(GateRole::Closed)
    }

    /// Returns the names of a protocol's sets, with their elements.
    fn sets(&self, protocol: Protocol) -> [(&'static str, Vec<Key>); 2] {
        let open = self.vips.iter().filter(|vip| protocol.is_open_for(self.role(vip.slot)));
        [
            (protocol.vips(), protocol.keys(self.vips.iter().map(|vip| vip.address))),
            (protocol.open(), protocol.keys(open.map(|vip| vip.address))),
        ]
    }

    /// Records a slot's role, and returns the changes of the sets.
    fn set_role(&mut self, slot: u32, role: GateRole) -> Transaction {
        let mut changes = Transaction::begin();
        for protocol in Protocol::ALL {
            let table = self.ruleset.table(protocol);
            let keys = protocol.keys(self.vips.iter().filter(|vip| vip.slot == slot).map(|vip| vip.address));
            match (protocol.is_open_for(self.role(slot)), protocol.is_open_for(role)) {
                (false, true) => changes.add_elements(table, protocol.open(), &keys),
                (true, false) => changes.delete_elements(table, protocol.open(), &keys),
                _ => {}
            }
        }
        if role == GateRole::Closed {
            self.roles.remove(&slot);
        } else {
            self.roles.insert(slot, role);
        }
        changes
    }
}

impl NftablesGate {
    pub fn new(tables: &Arc<Tables>, config: &KernelConfig) -> Self {
        Self {
            tables: Arc::clone(tables),
            client_interfaces: config.client_interfaces.iter().map(|interface| interface.ifindex).collect(),
            state: Mutex::new(State {
                vips: config.vips.as_slice().into(),
                socket: None,
                installed: None,
                is_retired: false,
            }),
        }
    }

    pub fn is_installed(&self) -> bool {
        lock(&self.state).installed.is_some()
    }

    /// Installs the gate in addition to the BPF programs, and returns whether it is in place.
    pub fn assist(&self, reason: &str) -> bool {
        let state = &mut *lock(&self.state);
        if state.installed.is_some() || state.is_retired {
            return true;
        }
        let result = self.write(state);
        match &result {
            Ok(()) => info!(reason, "enforcing the lease with nftables too"),
            Err(error) => tracing::debug!(reason, %error, "cannot enforce the lease with nftables"),
        }
        result.is_ok()
    }

    /// Writes the whole gate in one transaction, which replaces that of an earlier agent.
    pub fn install(&self) -> Result<(), KernelError> {
        self.write(&mut lock(&self.state))
    }

    /// Writes the gate again if it is installed.
    pub fn rewrite(&self) -> Result<(), KernelError> {
        let state = &mut *lock(&self.state);
        if state.installed.is_some() { self.write(state) } else { Ok(()) }
    }

    pub fn set_vips(&self, vips: &[VipRow]) -> Result<(), KernelError> {
        lock(&self.state).vips = vips.into();
        self.rewrite()
    }

    /// Copies a slot's role from the tables. It is in effect when this returns.
    pub fn copy_role(&self, slot: u32) -> Result<(), KernelError> {
        let state = &mut *lock(&self.state);
        let (Some(installed), Some(socket)) = (&mut state.installed, &mut state.socket) else { return Ok(()) };
        let role = self.tables.gates().state(slot).1;
        if role == installed.role(slot) {
            return Ok(());
        }
        if socket.commit(installed.set_role(slot, role)).is_err() {
            // Another program may have deleted the table.
            return self.write(state);
        }
        self.renew(installed);
        Ok(())
    }

    /// Removes the gate that an earlier agent left, unless this one has replaced it.
    pub fn remove_leftover(&self) -> Result<(), KernelError> {
        if self.is_installed() {
            return Ok(());
        }
        let ruleset = Ruleset::of(self.tables.control());
        // A machine on which nftables cannot be read has no such gate.
        if let Ok(mut socket) = Nftables::open()
            && fingerprint(&mut socket, &ruleset).is_ok_and(|found| !found.is_empty())
        {
            socket.commit(ruleset.delete())?;
        }
        Ok(())
    }

    /// Removes the gate of an agent that stops, unless the machine still has a VIP. Returns whether it has none.
    pub fn retire(&self) -> Result<bool, KernelError> {
        let assigned = address::list(&mut RequestSocket::open()?, 0)?;
        let mut state = lock(&self.state);
        if state.vips.iter().any(|vip| assigned.iter().any(|address| address.ip == vip.address)) {
            if state.installed.is_some() {
                warn!("a VIP is still assigned, so its gate stays in nftables");
            }
            return Ok(false);
        }
        state.is_retired = true;
        if let (Some(installed), Some(socket)) = (state.installed.take(), &mut state.socket) {
            socket.commit(installed.ruleset.delete())?;
        }
        Ok(true)
    }

    fn write(&self, state: &mut State) -> Result<(), KernelError> {
        let control = self.tables.control();
        self.tables.renewer()?;
        let socket = match &mut state.socket {
            Some(socket) => socket,
            none => none.insert(Nftables::open()?),
        };
        let ruleset = Ruleset { macs: self.macs(), ..Ruleset::of(control) };
        let length = slices::length(ruleset.lease);
        if control.slice_ns.load() != length {
            // The new rules would take a short slice for a long one.
            control.slice_ns.store(0);
            self.tables.wait_for_renewals(ruleset.lease);
        }
        let roles = state.vips.iter().map(|vip| (vip.slot, self.tables.gates().state(vip.slot).1));
        let roles = roles.filter(|(_, role)| *role != GateRole::Closed).collect();
        let mut installed = Installed { ruleset, fingerprint: Arc::default(), vips: Arc::clone(&state.vips), roles };
        let mut changes = installed.ruleset.replace(self.tables.lease_end());
        for protocol in Protocol::ALL {
            for (set, keys) in installed.sets(protocol) {
                changes.add_elements(installed.ruleset.table(protocol), set, &keys);
            }
        }
        if let Err(error) = socket.commit(changes) {
            // The kernel may have outdated roles, so their lease must run out.
            control.slice_ns.store(0);
            return Err(error.into());
        }
        control.slice_ns.store(length);
        self.renew(&installed);
        // Without a fingerprint, the next test writes the gate again.
        installed.fingerprint = fingerprint(socket, &installed.ruleset).unwrap_or_default().into();
        state.installed = Some(installed);
        Ok(())
    }

    fn renew(&self, installed: &Installed) {
        self.tables.control().open_in_nftables.store(installed.roles.len() as u64);
        self.tables.renew_in_nftables();
    }

    fn macs(&self) -> BTreeSet<Mac> {
        self.client_interfaces.iter().filter_map(|index| interfaces::query(*index).ok()?.mac).collect()
    }
}

fn fingerprint(socket: &mut Nftables, ruleset: &Ruleset) -> Result<Vec<u8>, NetlinkError> {
    Ok([socket.fingerprint(&ruleset.ip)?, socket.fingerprint(&ruleset.arp)?].concat())
}
