//! Moves frames between the tunnel's interface and its sockets. To the BPF programs, the interface is one
//! more Ethernet link on which all nodes are neighbors.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{self, Read as _, Write as _},
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
};

use tracing::{debug, warn};

use super::Plan;
use crate::network::signing_keys;
use baton_backplane::tunnel::{Codec, TunnelSocket};
use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_ebpf::steering::{mac_bytes, tunnel_mac};
use baton_host::repeats::Repeats;
use baton_kernel::interfaces::tunnel_name;
use baton_netlink::{
    link::Mac,
    tap::{self, FRAME_BYTES_MAX, Tap},
};

/// The most frames that are sent before the sockets are read again.
const BURST_MAX: usize = 64;

pub struct Tunnel {
    name: String,
    mac: Mac,
    codec: Codec,
    tap: Option<Tap>,
    /// Whether the interface has offloads, which all peers must understand.
    has_offloads: bool,
    failures: Repeats,
    /// By this node's end and the peer's.
    sockets: BTreeMap<(SocketAddr, SocketAddr), TunnelSocket>,
    buffer: Vec<u8>,
    frame: Vec<u8>,
}

impl Tunnel {
    pub fn new(config: &Config) -> io::Result<Self> {
        Ok(Self {
            name: tunnel_name(config.cluster_hash()),
            mac: Mac(mac_bytes(tunnel_mac(config.this.id.0))),
            codec: Codec::new(&signing_keys(config))?,
            tap: None,
            has_offloads: false,
            failures: Repeats::default(),
            sockets: BTreeMap::new(),
            buffer: vec![0; FRAME_BYTES_MAX],
            frame: Vec::new(),
        })
    }

    pub fn index(&self) -> Option<u32> {
        self.tap.as_ref().map(|tap| tap.index)
    }

    /// Creates or repairs the interface, and returns its index. The gate watch attaches the programs to it.
    pub fn open(&mut self) -> Option<u32> {
        self.tap.take_if(|tap| tap.restore().is_err());
        if self.tap.is_none() {
            self.has_offloads = false;
            match Tap::create(&self.name, self.mac) {
                Ok(tap) => self.tap = Some(tap),
                Err(error) if self.failures.failed() => {
                    warn!(interface = self.name, device = tap::DEVICE, %error, "cannot create the forwarding tunnel");
                }
                Err(_) => {}
            }
        }
        self.index()
    }

    /// Keeps a socket open on every link, because a peer may need the tunnel before this node does.
    pub fn connect(&mut self, plans: &BTreeMap<VoterId, Plan>) {
        let wanted = || plans.values().flat_map(|plan| plan.ends).flatten();
        self.sockets.retain(|ends, _| wanted().any(|it| it == *ends));
        self.sockets.values_mut().for_each(TunnelSocket::expire_bulk);
        for (local, peer) in wanted() {
            if let Entry::Vacant(entry) = self.sockets.entry((local, peer)) {
                match TunnelSocket::connect(local, peer) {
                    Ok(socket) => _ = entry.insert(socket),
                    // The next probe tries again.
                    Err(error) => debug!(%peer, %error, "cannot open a socket of the tunnel"),
                }
            }
        }
    }

    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sockets.values().map(AsFd::as_fd).chain(self.tap.iter().map(|tap| tap.file.as_fd()))
    }

    /// A frame that cannot be passed on is lost, as on any link.
    pub fn carry_frames(&mut self, plans: &BTreeMap<VoterId, Plan>) {
        self.set_offloads(plans.values().all(|plan| plan.takes_offloads || plan.tunnel_link.is_none()));
        let mut lacks_interface = false;
        for socket in self.sockets.values_mut() {
            socket.receive(&self.codec, &mut self.buffer, |frame| {
                lacks_interface |= self.tap.as_ref().is_none_or(|tap| (&tap.file).write(frame).is_err());
            });
        }
        if lacks_interface {
            self.open();
        }
        for _ in 0..BURST_MAX {
            let Some(frame) = read_frame(&mut self.tap, &mut self.buffer) else { return };
            let is_for = |peer: VoterId| frame[tap::HEADER_BYTES..].starts_with(&mac_bytes(tunnel_mac(peer.0)));
            let Some((_, plan)) = plans.iter().find(|(peer, _)| is_for(**peer)) else { continue };
            if let Some(socket) = plan.tunnel_link.and_then(|link| self.sockets.get_mut(&plan.ends[link]?)) {
                frame.clone_into(&mut self.frame);
                socket.send(&mut self.codec, &mut self.frame).ok();
            }
        }
    }

    fn set_offloads(&mut self, are_wanted: bool) {
        if are_wanted != self.has_offloads
            && let Some(tap) = &self.tap
        {
            self.has_offloads = are_wanted;
            if let Err(error) = tap.set_offloads(are_wanted) {
                warn!(interface = self.name, %error, "cannot change the offloads of the forwarding tunnel");
            }
        }
    }
}

fn read_frame<'a>(tap: &mut Option<Tap>, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    match tap.as_mut()?.file.read(buffer) {
        Ok(length) => buffer.get(..length).filter(|frame| frame.len() > tap::HEADER_BYTES),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
        Err(_) => {
            // The interface was deleted, and its descriptor would wake the thread forever.
            *tap = None;
            None
        }
    }
}
