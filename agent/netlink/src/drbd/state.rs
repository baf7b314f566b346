//! The state of a DRBD resource: roles, disks and connections, under DRBD's own names
//! (linux/drbd.h).
//!
//! Connection and replication states have the same codes in versions 8.4 and 9. Disk states differ,
//! because version 9 adds one.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The role of a disconnected peer.
    #[default]
    Unknown,
    Primary,
    Secondary,
}

/// The state of a disk, ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    Diskless,
    /// The metadata is being read.
    Attaching,
    Detaching,
    /// The disk has reported I/O errors.
    Failed,
    /// The disk's state is being negotiated with the peer.
    Negotiating,
    /// The disk has a mixture of old and new blocks.
    Inconsistent,
    /// The data is consistent but known to be stale.
    Outdated,
    /// The state of a disconnected peer's disk.
    #[default]
    Unknown,
    /// The data is consistent. Only the peer or fencing can establish whether it is current.
    Consistent,
    UpToDate,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    /// DRBD is not trying to connect, after a manual disconnect, a refusal by the peer, or a split
    /// brain.
    #[default]
    StandAlone,
    Connecting,
    Connected,
}

/// The state of replication to a peer's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replication {
    #[default]
    Off,
    /// Every write is replicated.
    Established,
    /// The local disk is being resynchronized from the peer.
    Target,
    /// The peer's disk is being resynchronized from the local disk.
    Source,
    /// The disks are being compared.
    Verifying,
    /// The peer's disk lags intentionally because of congestion.
    Ahead,
    /// The local disk lags intentionally because of congestion.
    Behind,
}

impl Role {
    pub(super) fn from_code(number: u32) -> Self {
        match number {
            1 => Self::Primary,
            2 => Self::Secondary,
            _ => Self::Unknown,
        }
    }
}

impl Disk {
    /// Decodes a disk state for a family version. Returns `None` for an unknown code.
    pub(super) fn from_code(number: u32, version: u8) -> Option<Self> {
        const ALL: [Disk; 10] = [
            Disk::Diskless,
            Disk::Attaching,
            Disk::Detaching,
            Disk::Failed,
            Disk::Negotiating,
            Disk::Inconsistent,
            Disk::Outdated,
            Disk::Unknown,
            Disk::Consistent,
            Disk::UpToDate,
        ];
        let number = usize::try_from(number).ok()?;
        let skipped = usize::from(version < 2 && number >= 2);
        ALL.get(number.checked_add(skipped)?).copied()
    }
}

impl Connection {
    pub(super) fn from_code(number: u32) -> Self {
        match number {
            0 | 1 => Self::StandAlone,
            2..=8 => Self::Connecting,
            _ => Self::Connected,
        }
    }
}

impl Replication {
    pub(super) fn from_code(number: u32) -> Self {
        match number {
            10 => Self::Established,
            11 | 13 | 16 | 20 => Self::Source,
            12 | 14 | 15 | 17 | 21 => Self::Target,
            18 | 19 => Self::Verifying,
            22 => Self::Ahead,
            23 => Self::Behind,
            _ => Self::Off,
        }
    }
}

/// The reasons why I/O is suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suspended {
    /// An administrator suspended I/O.
    pub user: bool,
    /// No consistent disk is reachable.
    pub no_data: bool,
    /// The peer is lost and not known to be fenced.
    pub fence: bool,
    /// Quorum is lost (version 9).
    pub quorum: bool,
}

impl Suspended {
    pub fn any(self) -> bool {
        self.user || self.no_data || self.fence || self.quorum
    }
}

/// A volume of a resource on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    /// The minor number, as in `/dev/drbdMINOR`.
    pub minor: u32,
    pub disk: Disk,
}

/// A network path to a peer. Both ends are raw `sockaddr` structures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path {
    pub own: Vec<u8>,
    pub peer: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub connection: Connection,
    pub role: Role,
    /// The paths to the peer. Empty while there is no connection.
    pub paths: Vec<Path>,
    /// The replication state and the peer's disk state, by volume.
    pub volumes: BTreeMap<u32, (Replication, Disk)>,
}

/// A resource as seen from this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    pub role: Role,
    pub suspended: Suspended,
    /// The local volumes, by volume number.
    pub devices: BTreeMap<u32, Device>,
    /// The peers by node ID. Version 8.4 has only one.
    pub peers: BTreeMap<u32, Peer>,
}

impl Resource {
    /// Returns the worst local disk state, or `Diskless` if there are no volumes.
    pub fn disk(&self) -> Disk {
        self.devices.values().map(|device| device.disk).min().unwrap_or(Disk::Diskless)
    }

    pub fn connected(&self) -> bool {
        self.peers.values().any(Peer::replicates)
    }

    /// Returns whether a connected peer is primary.
    pub fn peer_is_primary(&self) -> bool {
        self.peers.values().any(|peer| peer.connection == Connection::Connected && peer.role == Role::Primary)
    }
}

impl Peer {
    /// Returns whether the nodes have negotiated their disk states. An open socket alone is not
    /// enough.
    pub fn replicates(&self) -> bool {
        self.connection == Connection::Connected
            && self.volumes.values().any(|(replication, _)| *replication != Replication::Off)
    }

    /// Returns whether reads can go to the peer's disks. A diskless peer is connected too.
    pub fn has_data(&self) -> bool {
        self.replicates() && self.volumes.values().all(|(_, disk)| *disk == Disk::UpToDate)
    }

    /// Returns whether the peer has all writes so far and receives new ones.
    pub fn is_up_to_date(&self) -> bool {
        self.replicates() && self.volumes.values().all(|v| *v == (Replication::Established, Disk::UpToDate))
    }

    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.paths.iter().filter_map(|path| socket_address(&path.peer)).map(|address| address.ip())
    }
}

/// Parses a `sockaddr_in` or `sockaddr_in6`.
pub(super) fn socket_address(bytes: &[u8]) -> Option<SocketAddr> {
    const AF_INET: u16 = 2;
    const AF_INET6: u16 = 10;
    let family = u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?);
    let port = u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?);
    let ip = match family {
        AF_INET => IpAddr::from(<[u8; 4]>::try_from(bytes.get(4..8)?).ok()?),
        AF_INET6 => IpAddr::from(<[u8; 16]>::try_from(bytes.get(8..24)?).ok()?),
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

/// Formats the state with the terms of `drbdadm status`: "Primary UpToDate; peer 10.0.0.2 Connected
/// Secondary UpToDate".
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.role, self.disk())?;
        if self.suspended.any() {
            f.write_str(", I/O suspended")?;
        }
        for peer in self.peers.values() {
            f.write_str("; peer ")?;
            if let Some(ip) = peer.ips().next() {
                write!(f, "{ip} ")?;
            }
            write!(f, "{:?}", peer.connection)?;
            if peer.connection == Connection::Connected {
                let disk = peer.volumes.values().map(|(_, disk)| *disk).min().unwrap_or(Disk::Diskless);
                write!(f, " {:?} {disk:?}", peer.role)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_numbered_by_version() {
        assert_eq!(
            [0, 1, 2, 4, 8, 9].map(|n| Disk::from_code(n, 1)),
            [
                Some(Disk::Diskless),
                Some(Disk::Attaching),
                Some(Disk::Failed),
                Some(Disk::Inconsistent),
                Some(Disk::UpToDate),
                None
            ]
        );
        assert_eq!([2, 9, 10].map(|n| Disk::from_code(n, 2)), [Some(Disk::Detaching), Some(Disk::UpToDate), None]);
    }

    #[test]
    fn display_uses_drbd_state_names() {
        let mut address = vec![2, 0, 0x1e, 0x6c, 10, 0, 0, 2];
        address.resize(16, 0);
        let peer = Peer {
            connection: Connection::Connected,
            role: Role::Secondary,
            paths: vec![Path { own: Vec::new(), peer: address }],
            volumes: [(0, (Replication::Established, Disk::UpToDate))].into(),
        };
        let resource = Resource {
            role: Role::Primary,
            devices: [(0, Device { minor: 3, disk: Disk::UpToDate })].into(),
            peers: [(0, peer)].into(),
            ..Resource::default()
        };
        assert_eq!(resource.to_string(), "Primary UpToDate; peer 10.0.0.2 Connected Secondary UpToDate");
        assert_eq!(Resource::default().to_string(), "Unknown Diskless");
    }
}
