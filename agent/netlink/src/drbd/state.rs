//! What DRBD says of a resource: roles, disks, connections, in its own words (linux/drbd.h).
//!
//! Connections and replication have the same numbers in versions 8.4 and 9. Disks have not: 9 knows one state more.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

/// A role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// That of a peer that is not connected.
    #[default]
    Unknown,
    /// It may be written to here.
    Primary,
    /// It only takes what the primary writes.
    Secondary,
}

/// The state of a disk, the worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// There is none.
    Diskless,
    /// Its meta-data is being read.
    Attaching,
    /// It is being detached.
    Detaching,
    /// It gave errors.
    Failed,
    /// The peer is asked what it is worth.
    Negotiating,
    /// A mixture of old and new blocks.
    Inconsistent,
    /// Whole, and known to be old.
    Outdated,
    /// That of a peer that is not connected.
    #[default]
    Unknown,
    /// Whole; whether it is old only the peer, or the fence, can tell.
    Consistent,
    /// Whole and new.
    UpToDate,
}

/// The state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    /// None is wanted: it was ended by hand, by a refusal of the peer, or after a split brain.
    #[default]
    StandAlone,
    /// One is wanted, and there is none.
    Connecting,
    /// The peer answers.
    Connected,
}

/// The state of replication to a peer's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replication {
    /// Nothing is replicated.
    #[default]
    Off,
    /// Each write goes there.
    Established,
    /// This disk gets what it misses from the peer's.
    Target,
    /// The peer's disk gets what it misses from this one.
    Source,
    /// The disks are compared.
    Verifying,
    /// The peer's disk is behind on purpose (congestion).
    Ahead,
    /// This disk is behind on purpose.
    Behind,
}

impl Role {
    pub(super) fn of(number: u32) -> Self {
        match number {
            1 => Self::Primary,
            2 => Self::Secondary,
            _ => Self::Unknown,
        }
    }
}

impl Disk {
    /// By its number in a family of this version; `None` for one that is not known.
    pub(super) fn of(number: u32, version: u8) -> Option<Self> {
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
    pub(super) fn of(number: u32) -> Self {
        match number {
            0 | 1 => Self::StandAlone,
            2..=8 => Self::Connecting,
            _ => Self::Connected,
        }
    }
}

impl Replication {
    pub(super) fn of(number: u32) -> Self {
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

/// Why writes wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suspended {
    /// Somebody asked for it.
    pub user: bool,
    /// No disk that is whole can be reached.
    pub no_data: bool,
    /// The peer is lost, and not known to be fenced.
    pub fence: bool,
    /// Too few nodes are left (version 9).
    pub quorum: bool,
}

impl Suspended {
    /// Whether writes wait for any reason.
    pub fn any(self) -> bool {
        self.user || self.no_data || self.fence || self.quorum
    }
}

/// A volume of a resource on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    /// The number of its device, `/dev/drbdMINOR`.
    pub minor: u32,
    /// Its disk.
    pub disk: Disk,
}

/// A way to a peer: both ends, as the kernel writes them (a sockaddr).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path {
    /// This machine's end.
    pub own: Vec<u8>,
    /// The peer's.
    pub peer: Vec<u8>,
}

/// A peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The connection to it.
    pub connection: Connection,
    /// Its role.
    pub role: Role,
    /// The ways to it; none while there is no connection.
    pub paths: Vec<Path>,
    /// By volume: replication, and the peer's disk.
    pub volumes: BTreeMap<u32, (Replication, Disk)>,
}

/// A resource as this machine sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// Its role here.
    pub role: Role,
    /// Whether writes wait.
    pub suspended: Suspended,
    /// Its volumes.
    pub devices: BTreeMap<u32, Device>,
    /// Its peers, by their number (version 9), or the only one.
    pub peers: BTreeMap<u32, Peer>,
}

impl Resource {
    /// The worst of its disks here. Without a volume there is none.
    pub fn disk(&self) -> Disk {
        self.devices.values().map(|device| device.disk).min().unwrap_or(Disk::Diskless)
    }

    /// Whether a peer is connected.
    pub fn connected(&self) -> bool {
        self.peers.values().any(Peer::replicates)
    }

    /// Whether a peer that is connected is primary.
    pub fn peer_is_primary(&self) -> bool {
        self.peers.values().any(|peer| peer.connection == Connection::Connected && peer.role == Role::Primary)
    }
}

impl Peer {
    /// Whether the two have agreed on what their disks are worth: a socket alone is not enough.
    pub fn replicates(&self) -> bool {
        self.connection == Connection::Connected
            && self.volumes.values().any(|(replication, _)| *replication != Replication::Off)
    }

    /// Whether it has all writes, and gets the next ones.
    pub fn is_up_to_date(&self) -> bool {
        self.replicates() && self.volumes.values().all(|v| *v == (Replication::Established, Disk::UpToDate))
    }

    /// Its addresses, without the ports.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.paths.iter().filter_map(|path| socket_address(&path.peer)).map(|address| address.ip())
    }
}

/// What a sockaddr_in or sockaddr_in6 holds (linux/in.h, linux/in6.h).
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

/// As `drbdadm status` has it: "Primary UpToDate; peer 10.0.0.2 Connected Secondary UpToDate".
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
            [0, 1, 2, 4, 8, 9].map(|n| Disk::of(n, 1)),
            [
                Some(Disk::Diskless),
                Some(Disk::Attaching),
                Some(Disk::Failed),
                Some(Disk::Inconsistent),
                Some(Disk::UpToDate),
                None
            ]
        );
        assert_eq!([2, 9, 10].map(|n| Disk::of(n, 2)), [Some(Disk::Detaching), Some(Disk::UpToDate), None]);
    }

    #[test]
    fn a_state_is_told_in_drbds_own_words() {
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
