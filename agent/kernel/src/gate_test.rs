//! Tests with real packets that the gate works (docs/internals/safety.md, "Testing the gate").

use std::{
    collections::BTreeMap,
    fmt,
    hash::{BuildHasher as _, RandomState},
    io,
    sync::Arc,
    thread,
    time::Duration,
};

use baton_ebpf::layout::TEST_FRAME_BYTES;
use baton_netlink::{link::Mac, packet::PacketSocket};

use crate::{Enforcement, Interface, Kernel, KernelError, interfaces, nftables::NftablesTest};

/// A test packet usually arrives within the call that sends it. A busy kernel may delay or drop it.
const WAITS: u32 = 10;
const WAIT: Duration = Duration::from_millis(2);
const ATTEMPTS: u32 = 2;
/// The EtherType, and a valid IPv4 header with an experimental protocol, a TTL of 0 and no addresses.
const IPV4_HEADER: [u8; 14] = [8, 0, 0x45, 0, 0, 37, 0, 0, 0, 0, 0, 253, 0xb9, 0xdd];

/// Why a test packet did not show that the gate of an interface works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateFault {
    /// The packet went past the gate.
    Bypassed { interface: String, is_incoming: bool },
    /// The packet was dropped before the gate, which is no evidence against it.
    Untested { interface: String, cause: String },
}

impl GateFault {
    pub const fn is_bypass(&self) -> bool {
        matches!(self, Self::Bypassed { .. })
    }
}

impl fmt::Display for GateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bypassed { interface, is_incoming: true } => {
                write!(f, "incoming packets on {interface} bypass the eBPF gate")
            }
            Self::Bypassed { interface, .. } => write!(f, "outgoing packets on {interface} bypass the eBPF gate"),
            Self::Untested { interface, cause } => write!(f, "cannot test the gate on {interface}: {cause}"),
        }
    }
}

/// The sockets for the tests. It must be used in the agent's network namespace.
#[derive(Debug)]
pub struct GateTest {
    kernel: Arc<Kernel>,
    macs: BTreeMap<u32, Mac>,
    frames: Option<PacketSocket>,
    nftables: Option<NftablesTest>,
    /// Whether nftables could not be read. Each further attempt might load kernel modules.
    lacks_nftables: bool,
}

impl GateTest {
    pub const fn new(kernel: Arc<Kernel>) -> Self {
        Self { kernel, macs: BTreeMap::new(), frames: None, nftables: None, lacks_nftables: false }
    }

    /// Restores the gate in nftables if it is in use and damaged, and removes copies of it. After an error, it does
    /// not work.
    pub fn repair_nftables(&mut self) -> Result<(), KernelError> {
        if self.nftables.is_none() && self.kernel.nftables.is_installed() {
            self.nftables = Some(NftablesTest::open()?);
        } else if self.nftables.is_none() && !self.lacks_nftables {
            self.nftables = NftablesTest::open().ok();
            self.lacks_nftables = self.nftables.is_none();
        }
        self.nftables.as_mut().map_or(Ok(()), |test| test.repair(&self.kernel.nftables))
    }

    /// Sends packets through both directions of each client-facing interface that is up.
    pub fn send_packets(&mut self) -> Vec<GateFault> {
        let mut faults = Vec::new();
        for interface in self.kernel.gated_interfaces().unwrap_or_default() {
            faults.extend(self.test_interface(&interface));
        }
        faults
    }

    fn test_interface(&mut self, interface: &Interface) -> Option<GateFault> {
        // Querying the interface costs more than the test, so that is done only after a failure.
        if let Some(mac) = self.macs.get(&interface.ifindex).copied()
            && self.send_packet(interface, mac).is_ok()
        {
            return None;
        }
        let mut fault = None;
        for _ in 0..ATTEMPTS {
            let mac = interfaces::query(interface.ifindex).ok().filter(|link| link.ready())?.mac?;
            self.macs.insert(interface.ifindex, mac);
            fault = self.send_packet(interface, mac).err();
            if fault.is_none() {
                break;
            }
        }
        fault
    }

    fn send_packet(&mut self, interface: &Interface, mac: Mac) -> Result<(), GateFault> {
        let untested =
            |error: io::Error| GateFault::Untested { interface: interface.name.clone(), cause: error.to_string() };
        match (self.kernel.enforcement(), &mut self.nftables) {
            (Enforcement::Bpf, _) => self.send_frame(interface, mac).map_err(untested)?.map_or(Ok(()), Err),
            (_, Some(test)) => test.send_packet(&self.kernel.nftables, interface).map_err(untested),
            (_, None) => Err(untested(io::Error::other("nftables cannot be read"))),
        }
    }

    /// The frame is addressed to the interface itself, so a switch drops it if the gate is missing.
    fn send_frame(&mut self, interface: &Interface, mac: Mac) -> io::Result<Option<GateFault>> {
        let socket = match &mut self.frames {
            Some(socket) => socket,
            none => none.insert(PacketSocket::open(interface.ifindex).map_err(io::Error::other)?),
        };
        socket.rebind(interface.ifindex)?;
        let number = challenge();
        let mut frame = [&mac.0[..], &mac.0, &IPV4_HEADER].concat();
        frame.resize(TEST_FRAME_BYTES as usize - 8, 0);
        frame.extend(number.to_ne_bytes());
        let tables = self.kernel.tables();
        let control = tables.control();
        control.challenge.store(number);
        socket.send_bytes(&frame)?;
        let has_left = control.challenge_left.load() == number;
        if has_left && await_packet(|| control.challenge_arrived.load() == number) {
            return Ok(None);
        }
        Ok(Some(GateFault::Bypassed { interface: interface.name.clone(), is_incoming: has_left }))
    }
}

/// Returns a number that is not 0, and that no other machine can guess.
pub(crate) fn challenge() -> u64 {
    RandomState::new().hash_one(()) | 1
}

pub(crate) fn await_packet(mut has_arrived: impl FnMut() -> bool) -> bool {
    for _ in 0..WAITS {
        if has_arrived() {
            return true;
        }
        thread::sleep(WAIT);
    }
    has_arrived()
}
