//! The service that answers probes with the index of its node.
//!
//! It binds the VIP before the node has it (`IP_FREEBIND`), so that a measured gap never includes
//! the service's startup.

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};

use crate::{netns::NetNs, realtime};

/// The UDP port to which probes are sent.
pub const PORT: u16 = 7007;
/// A probe consists of its sequence number. The response appends one byte for the node.
pub const PROBE_BYTES: usize = 8;

/// A responder that runs until it is dropped.
#[derive(Debug)]
pub struct Responder {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Answers probes to `vip` in `ns` with `node`.
    pub fn start(ns: &NetNs, vip: IpAddr, node: u8) -> Result<Self> {
        Self::serve(ns.run(move || bind_nonlocal(SocketAddr::new(vip, PORT)))??, node)
    }

    /// Answers the probes that arrive on a socket.
    fn serve(socket: UdpSocket, node: u8) -> Result<Self> {
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = realtime::spawn("responder", realtime::PROBE, move || {
            Ok(move || {
                let mut buffer = [0; PROBE_BYTES + 1];
                while !stopped.load(Ordering::Relaxed) {
                    if let Ok((PROBE_BYTES, client)) = socket.recv_from(&mut buffer) {
                        buffer[PROBE_BYTES] = node;
                        // If the send fails, the client counts the probe as lost.
                        socket.send_to(&buffer, client).ok();
                    }
                }
            })
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

/// Answers probes to `vips` with `node` until the process exits. Guests use this.
pub fn serve_forever(vips: &[IpAddr], node: u8) -> Result<()> {
    let serve = |vip: &IpAddr| Responder::serve(bind_nonlocal(SocketAddr::new(*vip, PORT))?, node);
    let _responders = vips.iter().map(serve).collect::<Result<Vec<_>>>()?;
    loop {
        std::thread::park();
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Binds a UDP socket to an address that this machine does not need to have yet.
pub fn bind_nonlocal(address: SocketAddr) -> Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_freebind_v6(true)?
    } else {
        socket.set_freebind_v4(true)?
    }
    socket.bind(&address.into()).with_context(|| format!("cannot bind the non-local address {address}"))?;
    Ok(socket.into())
}
