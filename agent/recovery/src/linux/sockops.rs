//! Loads the sockops program and reads its ring buffer. Nothing is pinned, so the program is
//! detached when the agent exits or reloads.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd},
        unix::net::UnixDatagram,
    },
    path::Path,
};

use anyhow::{Context, Result};
use aya::{
    Ebpf, EbpfLoader,
    maps::{Array, HashMap, MapData, RingBuf},
    programs::{CgroupAttachMode, SockOps},
};
use baton_ebpf::connections::{ConnectionEvent, LOST_EVENTS, NETNS_COOKIE, RING_BYTES};

use crate::connection::{Change, Connection, Endpoint};

/// Compiled from agent-ebpf by `cargo xtask bpf`.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../../kernel/programs/baton-tracker");

/// Where the root cgroup may be mounted. `ip netns exec` hides the mounts below /sys, but process 1
/// still has them.
const CGROUP_ROOTS: [&str; 4] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/proc/1/root/sys/fs/cgroup", "/proc/1/root/sys/fs/cgroup/unified"];

pub struct SocketEvents {
    ring: RingBuf<MapData>,
    words: Array<MapData, u64>,
    lost: u64,
    /// Keeps the program attached.
    _object: Ebpf,
}

impl SocketEvents {
    /// Starts reporting the connections of `vips` in the calling thread's network namespace.
    pub fn attach(vips: &BTreeSet<IpAddr>) -> Result<Self> {
        let cgroup = root_cgroup().context("the root of cgroup v2 is not mounted")?;
        let cookie = netns_cookie().context("the kernel has no network namespace cookies (Linux 5.15)")?;
        let mut loader = EbpfLoader::new();
        loader.map_max_entries("TRACKED_VIPS", vips.len() as u32);
        let mut object = baton_host::transient::retry(|| loader.load(OBJECT)).context("cannot create the BPF maps")?;
        let mut take = |name| object.take_map(name).with_context(|| format!("the BPF object has no map {name}"));
        let ring = RingBuf::try_from(take("CONNECTIONS")?)?;
        let mut words = Array::try_from(take("TRACKER")?)?;
        let mut tracked: HashMap<_, [u8; 16], u8> = take("TRACKED_VIPS")?.try_into()?;
        words.set(NETNS_COOKIE, &cookie, 0)?;
        for vip in vips {
            let address = match vip {
                IpAddr::V4(address) => address.to_ipv6_mapped(),
                IpAddr::V6(address) => *address,
            };
            tracked.insert(&address.octets(), &0, 0)?;
        }
        let program: &mut SockOps = object.program_mut("track_tcp").context("no sockops program")?.try_into()?;
        baton_host::transient::retry(|| program.load()).map_err(|error| {
            tracing::debug!(%error, "the kernel refused the sockops program");
            anyhow::anyhow!("the kernel refused the sockops program (it needs Linux 5.15)")
        })?;
        // A link always coexists with the programs of others, and takes no flag for that.
        program.attach(cgroup, CgroupAttachMode::Single).context("cannot attach the sockops program")?;
        Ok(Self { ring, words, lost: 0, _object: object })
    }

    /// Appends the pending events. Returns false if the ring buffer has overflowed.
    pub fn read(&mut self, changes: &mut Vec<(Connection, Change)>) -> bool {
        let mut count = 0;
        // The limit ends the loop even if events arrive faster than they are read.
        while count < RING_BYTES as usize / size_of::<ConnectionEvent>()
            && let Some(record) = self.ring.next()
        {
            changes.extend(parse(&record));
            count += 1;
        }
        let lost = if count == 0 { self.lost } else { self.words.get(&LOST_EVENTS, 0).unwrap_or(self.lost) };
        std::mem::replace(&mut self.lost, lost) == lost
    }
}

impl AsFd for SocketEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ring.as_fd()
    }
}

fn parse(record: &[u8]) -> Option<(Connection, Change)> {
    let record: &[u8; size_of::<ConnectionEvent>()] = record.try_into().ok()?;
    // SAFETY: the record has the size of an event, and any bytes are valid for its integers.
    let event = unsafe { record.as_ptr().cast::<ConnectionEvent>().read_unaligned() };
    let end = |words: [u32; 4], port| {
        let octets = <[u8; 16]>::try_from(words.map(u32::to_ne_bytes).as_flattened()).ok()?;
        Some(SocketAddr::from((Ipv6Addr::from(octets), port)))
    };
    let connection = Connection::new(end(event.vip, event.vip_port)?, end(event.client, event.client_port)?);
    Some((connection, if event.established != 0 { Change::Opened(Endpoint::Socket) } else { Change::Closed }))
}

/// Opens the root cgroup. The root of a container's cgroup namespace does not qualify, because the
/// program would miss services outside it. Unlike the real root, it has a `cgroup.type` file.
fn root_cgroup() -> Option<File> {
    let is_root = |dir: &&Path| dir.join("cgroup.controllers").exists() && !dir.join("cgroup.type").exists();
    CGROUP_ROOTS.iter().map(Path::new).filter(is_root).find_map(|dir| File::open(dir).ok())
}

fn netns_cookie() -> io::Result<u64> {
    /// `SO_NETNS_COOKIE` in asm-generic/socket.h.
    const OPTION: libc::c_int = 71;
    let (socket, mut cookie, mut length) = (UnixDatagram::unbound()?, 0_u64, 8);
    // SAFETY: the kernel writes at most `length` bytes to `cookie`.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, OPTION, (&raw mut cookie).cast(), &mut length)
    };
    if result == 0 { Ok(cookie) } else { Err(io::Error::last_os_error()) }
}
