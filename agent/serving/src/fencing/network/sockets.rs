//! The packet sockets of the tie-breaker. They stay open, because a beacon can arrive at any time.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    os::fd::{AsFd as _, OwnedFd},
    task::Poll,
};

use tokio::io::unix::AsyncFd;

use super::beacon_path::BeaconPath;
use baton_host::descriptors;
use baton_netlink::{
    listener::{Family, Listener},
    packet::PacketSocket,
};

/// The packet sockets of one interface.
pub(super) struct Sockets {
    pub sender: PacketSocket,
    pub listeners: Vec<(Listener, AsyncFd<OwnedFd>)>,
    pub path: BeaconPath,
}

impl Sockets {
    pub fn open(index: u32) -> io::Result<Self> {
        let mut listeners = Vec::new();
        for listener in [Listener::for_replies_and_beacons(index), Listener::open(index, Family::Advertisements)] {
            let listener = listener.map_err(io::Error::other)?;
            let readiness = descriptors::readable(listener.as_fd().try_clone_to_owned()?)?;
            listeners.push((listener, readiness));
        }
        Ok(Self {
            sender: PacketSocket::open(index).map_err(io::Error::other)?,
            listeners,
            path: BeaconPath::default(),
        })
    }
}

pub(super) async fn any_readable(sockets: &BTreeMap<u32, Sockets>) {
    poll_fn(|context| {
        for (_, readiness) in sockets.values().flat_map(|sockets| &sockets.listeners) {
            if let Poll::Ready(Ok(mut ready)) = readiness.poll_read_ready(context) {
                ready.clear_ready();
                return Poll::Ready(());
            }
        }
        Poll::Pending
    })
    .await;
}
