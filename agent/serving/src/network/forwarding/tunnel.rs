//! Moves frames between the tunnel's interface and its sockets. To the BPF programs, the interface is one
//! more Ethernet link on which all nodes are neighbors.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{Read as _, Write as _},
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
};

use tracing::{debug, warn};

use super::Plan;
use crate::network::signer;
use baton_backplane::{signature::Signer, tunnel::TunnelSocket};
use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_ebpf::steering::{mac_bytes, tunnel_mac};
use baton_host::repeats::Repeats;
use baton_kernel::interfaces::tunnel_name;
use baton_netlink::{
    link::Mac,
    side::Kind,
    tap::{self, FRAME_BYTES_MAX, Tap},
};

/// The most frames that are sent before the sockets are read again.
const BURST_MAX: usize = 64;

pub struct Tunnel {
    name: String,
    mac: Mac,
    signer: Signer,
    tap: Option<Tap>,
    failures: Repeats,
    /// By this node's end and the peer's.
    sockets: BTreeMap<(SocketAddr, SocketAddr), TunnelSocket>,
    frame: Vec<u8>,
}

impl Tunnel {
    pub fn new(config: &Config) -> Self {
        Self {
            name: tunnel_name(config.cluster_hash()),
            mac: Mac(mac_bytes(tunnel_mac(config.this.id.0))),
            signer: signer(config, Kind::Tunnel),
            tap: None,
            failures: Repeats::default(),
            sockets: BTreeMap::new(),
            frame: Vec::new(),
        }
    }

    pub fn index(&self) -> Option<u32> {
        self.tap.as_ref().map(|tap| tap.index)
    }

    /// Creates or repairs the interface, and returns its index. The gate watch attaches the programs to it.
    pub fn open(&mut self) -> Option<u32> {
        self.tap.take_if(|tap| tap.restore().is_err());
        if self.tap.is_none() {
            self.frame.resize(FRAME_BYTES_MAX, 0);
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
        let mut lacks_interface = false;
        for socket in self.sockets.values_mut() {
            socket.receive(&self.signer, |frame| {
                lacks_interface |= self.tap.as_ref().is_none_or(|tap| (&tap.file).write(frame).is_err());
            });
        }
        if lacks_interface {
            self.open();
        }
        for _ in 0..BURST_MAX {
            let Some(frame) = read_frame(&mut self.tap, &mut self.frame) else { return };
            let Some((_, plan)) = plans.iter().find(|(peer, _)| frame.starts_with(&mac_bytes(tunnel_mac(peer.0))))
            else {
                continue;
            };
            if let Some(socket) = plan.tunnel_link.and_then(|link| self.sockets.get(&plan.ends[link]?)) {
                socket.send(&self.signer, frame).ok();
            }
        }
    }
}

fn read_frame<'a>(tap: &mut Option<Tap>, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    match tap.as_mut()?.file.read(buffer) {
        Ok(length) => buffer.get(..length),
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
        Err(_) => {
            // The interface was deleted, and its descriptor would wake the thread forever.
            *tap = None;
            None
        }
    }
}
