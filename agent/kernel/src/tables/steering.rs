//! The addresses that the programs need to steer packets between nodes during a switchover.

use std::sync::atomic::{Ordering, fence};

use baton_ebpf::{
    layout::Peer,
    steering::{NO_INTERFACE, Steer, mac_bytes, mac_number},
};
use baton_types::ids::VoterId;

use crate::KernelConfig;

/// The backplane link or the tunnel over which a peer is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerPath {
    pub ifindex: u32,
    pub peer_mac: [u8; 6],
    pub own_mac: [u8; 6],
}

/// The paths to the peers, and the client-facing interfaces at which steered packets are injected.
#[derive(Clone, Copy, Debug)]
pub struct Steering<'a> {
    peers: &'a [Peer],
    steer: &'a Steer,
}

impl<'a> Steering<'a> {
    pub(super) fn new(peers: &'a [Peer], steer: &'a Steer) -> Self {
        Self { peers, steer }
    }

    /// Returns the source MAC address of a peer's heartbeats on a link. Returns `None` before the
    /// first heartbeat, and without BPF.
    pub fn peer_mac(&self, voter: VoterId, link: usize) -> Option<[u8; 6]> {
        let mac = self.peer(voter)?.links.get(link)?.mac.load();
        (mac != 0).then(|| mac_bytes(mac))
    }

    /// Sets whether [`Self::peer_mac`] identifies the peer only after a path probe has come from it.
    pub fn set_needs_proof(&self, voter: VoterId, link: usize, needs_proof: bool) {
        if let Some(row) = self.peer(voter).and_then(|peer| peer.links.get(link)) {
            row.needs_proof.store(needs_proof.into());
        }
    }

    /// Returns the counter of the probes that have returned over a link or through the tunnel.
    pub fn echoes(&self, voter: VoterId, path: usize) -> u64 {
        let Some(peer) = self.peer(voter) else { return 0 };
        peer.links.get(path).map_or(&peer.tunnel_echoes, |link| &link.echoes).load()
    }

    /// Sets or clears the path over which packets are steered to a peer. Only one thread may call
    /// this. The programs never see a partial update. An invalid ID is ignored.
    pub fn set_path(&self, peer: VoterId, path: Option<PeerPath>) {
        let Some(Peer { path: row, .. }) = self.peer(peer) else { return };
        let words =
            path.map_or([0; 3], |path| [u64::from(path.ifindex), mac_number(path.peer_mac), mac_number(path.own_mac)]);
        if row.load() != Some(words) {
            row.store(words);
            fence(Ordering::SeqCst);
        }
    }

    pub fn path(&self, peer: VoterId) -> Option<PeerPath> {
        let [ifindex, theirs, ours] = self.peer(peer)?.path.load()?;
        (ifindex != 0).then(|| PeerPath {
            ifindex: ifindex as u32,
            peer_mac: mac_bytes(theirs),
            own_mac: mac_bytes(ours),
        })
    }

    /// Sets the interface at a position of [`KernelConfig::client_interfaces`]. Only one thread may
    /// call this. Returns false if the position is out of range.
    pub fn set_client_interface(&self, number: usize, ifindex: u32, mac: [u8; 6]) -> bool {
        let Some(row) = self.steer.interfaces.get(number) else {
            return false;
        };
        let words = [u64::from(ifindex), mac_number(mac)];
        if row.load() != Some(words) {
            row.store(words);
            fence(Ordering::SeqCst);
        }
        true
    }

    /// Updates the MAC address of an interface, if it is client-facing. That of a bond or bridge can change.
    pub fn set_client_mac(&self, ifindex: u32, mac: [u8; 6]) {
        self.set_client_interface(self.client_interface_number(ifindex) as usize, ifindex, mac);
    }

    /// Returns the position of a client-facing interface, or [`NO_INTERFACE`].
    pub(crate) fn client_interface_number(&self, ifindex: u32) -> u32 {
        let wanted = u64::from(ifindex);
        let mut interfaces = self.steer.interfaces.iter();
        let number =
            interfaces.position(|interface| interface.load().is_some_and(|[known, _]| known == wanted && wanted != 0));
        number.map_or(NO_INTERFACE, |number| number as u32)
    }

    /// Clears all paths, and numbers the client-facing interfaces without their MAC addresses.
    pub(crate) fn configure(&self, config: &KernelConfig) {
        for peer in self.peers {
            peer.path.store([0; 3]);
        }
        for (number, row) in self.steer.interfaces.iter().enumerate() {
            row.store([config.client_interfaces.get(number).map_or(0, |interface| u64::from(interface.ifindex)), 0]);
        }
    }

    fn peer(&self, voter: VoterId) -> Option<&Peer> {
        if voter.0 == 0 { None } else { self.peers.get(usize::from(voter.0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tables;

    #[test]
    fn paths_and_client_interfaces_round_trip() {
        let tables = Tables::in_memory().expect("memory");
        let steering = tables.steering();
        let path = PeerPath { ifindex: 9, peer_mac: [2, 0, 0, 0, 0, 2], own_mac: [2, 0, 0, 0, 0, 1] };
        assert_eq!(steering.path(VoterId(2)), None);
        steering.set_path(VoterId(2), Some(path));
        steering.set_path(VoterId(0), Some(path));
        steering.set_path(VoterId(200), Some(path));
        assert_eq!(
            (steering.path(VoterId(2)), steering.path(VoterId(0)), steering.path(VoterId(3))),
            (Some(path), None, None)
        );
        steering.set_path(VoterId(2), None);
        assert_eq!(steering.path(VoterId(2)), None);
        assert!(steering.set_client_interface(15, 4, path.own_mac));
        assert!(!steering.set_client_interface(16, 5, path.own_mac));
        assert_eq!(
            (
                steering.client_interface_number(4),
                steering.client_interface_number(5),
                steering.client_interface_number(0)
            ),
            (15, NO_INTERFACE, NO_INTERFACE)
        );
    }
}
