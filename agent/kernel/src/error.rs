//! Errors of the datapath.

use std::{io, path::PathBuf};

use aya::{EbpfError, maps::MapError, pin::PinError, programs::ProgramError};
use thiserror::Error;

#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KernelError {
    #[error("cannot set up the BPF programs: {0}")]
    Config(String),
    /// The clock that leases use is shifted.
    #[error(
        "the agent cannot run in a time namespace with a boot clock offset ({offset}); start it outside the \
             namespace"
    )]
    TimeNamespace {
        /// The offset as shown in /proc/self/timens_offsets.
        offset: String,
    },
    #[error("cannot query interface {interface}; check that it exists in this network namespace")]
    Interface {
        interface: String,
        #[source]
        source: io::Error,
    },
    #[error(
        "{path} is not a BPF file system and cannot be mounted; mount it (mount -t bpf bpf {path}) or \
                 grant CAP_SYS_ADMIN"
    )]
    Bpffs {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// An operation on a pin or its directory failed.
    #[error("{path} could not be {action}")]
    Pin {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: io::Error,
    },
    #[error(
        "cannot load the BPF programs (requires Linux 5.10 or later with BPF, and CAP_BPF, CAP_NET_ADMIN \
                 and CAP_PERFMON)"
    )]
    Load(#[source] Box<EbpfError>),
    #[error("cannot use BPF program {program}")]
    Program {
        program: &'static str,
        #[source]
        source: Box<ProgramError>,
    },
    #[error("cannot attach BPF program {program} to {interface}")]
    Attach {
        program: &'static str,
        interface: String,
        #[source]
        source: Box<ProgramError>,
    },
    #[error("the BPF object is missing {0}; rebuild Baton")]
    Missing(&'static str),
    #[error("cannot use BPF map {map}")]
    Map {
        map: &'static str,
        #[source]
        source: Box<MapError>,
    },
    /// A pinned map has a different layout than this agent expects.
    #[error(
        "BPF map {map} has {found}-byte entries, but this agent expects {expected}; remove its directory \
             from bpffs"
    )]
    Shape { map: &'static str, found: usize, expected: usize },
    #[error("cannot map BPF table {table} into memory")]
    Memory {
        table: &'static str,
        #[source]
        source: io::Error,
    },
    /// The state that an earlier agent left cannot be adopted.
    #[error("cannot preserve the state of the gates: {0}")]
    NotAdopted(String),
    #[error(
        "{interface} has an `ingress` qdisc, and this kernel needs `clsact` in its place for eBPF; let the traffic \
         shaper use `clsact`, which takes the same filters"
    )]
    IngressQdisc { interface: String },
    #[error(transparent)]
    Netlink(#[from] baton_netlink::NetlinkError),
    #[error("cannot renew the lease in nftables through 127.0.0.1; check that the loopback interface is up")]
    Renewal(#[source] io::Error),
    #[error("cannot set up early detection of process exits")]
    Exits(#[source] io::Error),
    #[error("cannot pin {path}")]
    Pinning {
        path: PathBuf,
        #[source]
        source: Box<PinError>,
    },
}

/// Adds the map's name to an aya error.
pub(crate) fn map_error(map: &'static str) -> impl FnOnce(MapError) -> KernelError {
    move |source| KernelError::Map { map, source: Box::new(source) }
}
