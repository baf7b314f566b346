//! What can go wrong between the agent and the kernel, with the next step in each text.

use std::{io, path::PathBuf};

use aya::{EbpfError, maps::MapError, pin::PinError, programs::ProgramError};
use thiserror::Error;

/// An error of the kernel side.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KernelError {
    /// The configuration cannot be carried out.
    #[error("cannot set up the BPF programs: {0}")]
    Config(String),
    /// The clock that the lease lives on is shifted.
    #[error(
        "the agent cannot run in a time namespace with a boot clock offset ({offset}); start it outside the \
             namespace"
    )]
    TimeNamespace {
        /// The offset as /proc/self/timens_offsets shows it.
        offset: String,
    },
    /// A device cannot be looked at.
    #[error("cannot query interface {device}; check that it exists in this network namespace")]
    Device {
        /// The device.
        device: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// No bpffs where one should be.
    #[error(
        "{path} is not a BPF file system and cannot be mounted; mount it (mount -t bpf bpf {path}) or \
                 run as root"
    )]
    Bpffs {
        /// The folder.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A folder or pin cannot be handled.
    #[error("{path} could not be {action}")]
    Pin {
        /// The path.
        path: PathBuf,
        /// What was tried.
        action: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The object cannot be loaded.
    #[error(
        "cannot load the BPF programs (requires Linux 5.10 or later with BPF, and CAP_BPF, CAP_NET_ADMIN \
                 and CAP_PERFMON)"
    )]
    Load(#[source] Box<EbpfError>),
    /// A program is refused or missing.
    #[error("cannot use BPF program {program}")]
    Program {
        /// The program.
        program: &'static str,
        /// The cause.
        #[source]
        source: Box<ProgramError>,
    },
    /// A program cannot be attached.
    #[error("cannot attach BPF program {program} to {device}")]
    Attach {
        /// The program.
        program: &'static str,
        /// The device.
        device: String,
        /// The cause.
        #[source]
        source: Box<ProgramError>,
    },
    /// The object lacks something.
    #[error("the BPF object is missing {0}; rebuild Baton")]
    Missing(&'static str),
    /// A map cannot be used.
    #[error("cannot use BPF map {map}")]
    Map {
        /// The map.
        map: &'static str,
        /// The cause.
        #[source]
        source: Box<MapError>,
    },
    /// A pinned map has another shape than this agent's.
    #[error(
        "BPF map {map} has {found}-byte entries, but this agent expects {expected}; remove its directory \
             from bpffs"
    )]
    Shape {
        /// The map.
        map: &'static str,
        /// Bytes of a row as the kernel has it.
        found: usize,
        /// Bytes of a row here.
        expected: usize,
    },
    /// A table cannot be mapped into memory.
    #[error("cannot map BPF table {table} into memory")]
    Memory {
        /// The table.
        table: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// What an earlier agent left cannot be kept.
    #[error("cannot preserve the state of the gates: {0}")]
    NotAdopted(String),
    /// Processes' ends cannot be noticed early.
    #[error("cannot set up early detection of process exits")]
    Exits(#[source] io::Error),
    /// Pinning failed.
    #[error("cannot pin {path}")]
    Pinning {
        /// The path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Box<PinError>,
    },
}

/// Gives an aya map error its map's name.
pub(super) fn map_error(map: &'static str) -> impl FnOnce(MapError) -> KernelError {
    move |source| KernelError::Map { map, source: Box::new(source) }
}
