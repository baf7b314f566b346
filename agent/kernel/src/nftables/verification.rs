//! Verifies the gate in nftables: that no other program has changed it, and that packets pass through it.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU32,
};

use baton_host::{clock, lock, repeats::LogThrottle};
use baton_netlink::{NetlinkError, nftables::Nftables};
use baton_types::ids::{MILLISECOND, Nanos};
use socket2::{Domain, Socket, Type};
use tracing::warn;

use super::{Installed, NftablesGate, Protocol, fingerprint, ruleset::TESTED};
use crate::{
    Interface, KernelError,
    gate_test::{await_packet, challenge},
};

/// How often the rules are compared with the MAC addresses, which a bond may change.
const MAC_INTERVAL: Nanos = 2_000 * MILLISECOND;
/// The discard port of the group that every interface has joined.
const ALL_HOSTS: (Ipv4Addr, u16) = (Ipv4Addr::new(224, 0, 0, 1), 9);

#[derive(Debug)]
pub(crate) struct NftablesTest {
    socket: Nftables,
    /// The generation of the ruleset in which the gate was last found intact.
    verified: Option<u32>,
    /// The generation that was last searched for copies of a gate.
    searched: Option<u32>,
    throttle: LogThrottle,
    macs_due: Nanos,
}

impl NftablesTest {
    pub fn open() -> Result<Self, KernelError> {
        let mut socket = Nftables::open()?;
        socket.generation()?;
        Ok(Self { socket, verified: None, searched: None, throttle: LogThrottle::new(), macs_due: 0 })
    }

    /// Writes the gate again if it is damaged, and removes copies. After an error, it does not work.
    pub fn repair(&mut self, gate: &NftablesGate) -> Result<(), KernelError> {
        let generation = self.socket.generation();
        if gate.is_installed() {
            self.repair_own(gate, generation.clone()?)?;
        }
        // A failed search is no evidence against the gate, and must not cost the node its groups.
        if let Ok(generation) = generation
            && self.searched != Some(generation)
        {
            match gate.remove_copies(&mut self.socket) {
                Ok(()) => self.searched = Some(generation),
                Err(error) if self.throttle.is_due(clock::now(), error.to_string()) => {
                    warn!(%error, "cannot remove unused gates from nftables; check `nft list tables`");
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn repair_own(&mut self, gate: &NftablesGate, generation: u32) -> Result<(), KernelError> {
        if gate.is_outdated() {
            gate.rewrite()?;
        }
        let Some(expected) = lock(&gate.state).installed.clone() else { return Ok(()) };
        let mut is_damaged = false;
        if self.verified != Some(generation) {
            if self.matches(&expected).unwrap_or(false) {
                self.verified = Some(generation);
            } else {
                // Another thread may have changed the gate during the comparison.
                let _writing = lock(&gate.writing);
                let state = lock(&gate.state);
                is_damaged = state.installed.as_ref().is_some_and(|current| {
                    current.changes == expected.changes && current.fingerprint == expected.fingerprint
                });
            }
        }
        if is_damaged {
            warn!(
                table = expected.ruleset.ip.name,
                "restoring the gate, which another program has changed in nftables"
            );
        }
        let mut is_outdated = !gate.tables.uses_nftables();
        if clock::now() >= self.macs_due {
            self.macs_due = clock::now() + MAC_INTERVAL;
            is_outdated |= gate.macs() != expected.ruleset.macs;
        }
        if is_damaged || is_outdated {
            gate.rewrite()?;
        }
        let renewer = gate.tables.renewer()?;
        if renewer.test().is_err() {
            gate.rewrite()?;
            renewer.test().map_err(KernelError::Renewal)?;
        }
        Ok(())
    }

    fn matches(&mut self, expected: &Installed) -> Result<bool, NetlinkError> {
        for protocol in Protocol::ALL {
            for (set, keys) in expected.sets(protocol) {
                if self.socket.keys(expected.ruleset.table(protocol), set)? != BTreeSet::from_iter(keys) {
                    return Ok(false);
                }
            }
        }
        Ok(fingerprint(&mut self.socket, &expected.ruleset)? == *expected.fingerprint)
    }

    /// Sends a multicast packet with a TTL of 0, which leaves through an interface and arrives on it again,
    /// but never reaches the network. Fails unless the gate has seen it in both directions.
    pub fn send_packet(&mut self, gate: &NftablesGate, interface: &Interface) -> io::Result<()> {
        let ruleset = super::Ruleset::of(gate.tables.control());
        // The numbers are small enough for nft to print them as dates.
        let numbers = [challenge(), challenge()].map(|number| (number >> 4).to_ne_bytes());
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        socket.bind_device_by_index_v4(NonZeroU32::new(interface.ifindex))?;
        socket.set_multicast_ttl_v4(0)?;
        socket.set_mark(ruleset.marks.test)?;
        socket.send_to(numbers.as_flattened(), &SocketAddr::from(ALL_HOSTS).into())?;
        let mut is_recorded = |number: &[u8; 8]| self.socket.contains(&ruleset.ip, TESTED, number.to_vec()) == Ok(true);
        if await_packet(|| numbers.iter().all(&mut is_recorded)) {
            return Ok(());
        }
        Err(io::Error::other("the test packet was lost"))
    }
}
