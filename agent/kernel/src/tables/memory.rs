//! The tables of a machine without BPF. They are in an anonymous file, which the agent passes to its
//! restart helper, and the helper to the next agent.

use std::{
    fs::File,
    io,
    os::{fd::AsFd as _, unix::fs::FileExt as _},
};

use baton_ebpf::{
    layout::{LAYOUT_VERSION, PEERS, SLOTS, TENURES_PER_GROUP},
    vips::VIP_CELLS,
    wire::LINKS_MAX,
};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{
    Regions, Tables,
    region::{Region, Row},
};
use crate::KernelError;

/// The file is sparse. Its first section has the layout version, and each further one a table.
const SECTION_BYTES: usize = 4 << 20;
const SECTIONS: usize = 8;

impl Tables {
    pub(crate) fn in_memory() -> Result<Self, KernelError> {
        let create = || -> io::Result<File> {
            let file = File::from(memfd_create("baton-tables", MemfdFlags::CLOEXEC)?);
            file.set_len((SECTIONS * SECTION_BYTES) as u64)?;
            file.write_all_at(&LAYOUT_VERSION.to_ne_bytes(), 0)?;
            Ok(file)
        };
        Self::from_memory(create().map_err(memory_error)?)
    }

    /// Maps the tables of another process.
    pub(crate) fn from_memory(file: File) -> Result<Self, KernelError> {
        let mut version = [0; 4];
        file.read_exact_at(&mut version, 0).map_err(memory_error)?;
        if version != LAYOUT_VERSION.to_ne_bytes() {
            return Err(KernelError::NotAdopted("the tables have another layout".into()));
        }
        let rows = Regions {
            control: section::<_, 1>(&file, 1)?,
            peers: section::<_, PEERS>(&file, 2)?,
            counters: section::<_, LINKS_MAX>(&file, 3)?,
            gate: section::<_, SLOTS>(&file, 4)?,
            steer: section::<_, 1>(&file, 5)?,
            cells: section::<_, VIP_CELLS>(&file, 6)?,
            tenures: section::<_, { SLOTS * TENURES_PER_GROUP }>(&file, 7)?,
            last_flows: None,
        };
        Ok(Self { memory: Some(file), ..Self::new(rows, false)? })
    }

    /// Returns the file behind the tables, unless they are BPF maps.
    pub const fn memory(&self) -> Option<&File> {
        self.memory.as_ref()
    }
}

fn section<T: Row, const ROWS: usize>(file: &File, number: usize) -> Result<Region<T>, KernelError> {
    const { assert!(ROWS * size_of::<T>() <= SECTION_BYTES) };
    Region::map(file.as_fd(), (number * SECTION_BYTES) as u64, ROWS, true).map_err(memory_error)
}

fn memory_error(source: io::Error) -> KernelError {
    KernelError::Memory { table: "baton-tables", source }
}
