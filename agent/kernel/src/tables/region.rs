//! A table of atomic words, mapped from a BPF array map or, without BPF, from an anonymous file.

use std::{io, marker::PhantomData, os::fd::BorrowedFd, ptr::NonNull, sync::atomic::AtomicU64};

use baton_ebpf::{
    last_flow::LastFlow,
    layout::{Control, Counters, GateGroup, Peer, TenureRow},
    steering::Steer,
    vips::VipCell,
};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// A row that can live in memory shared with the kernel.
///
/// # Safety
/// The type must consist only of atomic words, so that every bit pattern is valid and concurrent
/// writes are not data races.
pub(crate) unsafe trait Row: Sync {}

// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for Control {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for Peer {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for Counters {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for GateGroup {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for Steer {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for VipCell {}
// SAFETY: This is a `repr(C)` structure of `Word`s.
unsafe impl Row for TenureRow {}
// SAFETY: This is a `Word`.
unsafe impl Row for LastFlow {}

/// Rows in mapped memory, unmapped on drop.
#[derive(Debug)]
pub(crate) struct Region<T: Row> {
    start: NonNull<T>,
    rows: usize,
    bytes: usize,
    writable: bool,
    rows_type: PhantomData<T>,
}

// SAFETY: The region owns its memory, and rows are `Sync`.
unsafe impl<T: Row> Send for Region<T> {}
// SAFETY: The region owns its memory, and rows are `Sync`.
unsafe impl<T: Row> Sync for Region<T> {}

impl<T: Row> Region<T> {
    /// Maps `rows` rows of a BPF array map (`BPF_F_MMAPABLE`) or a file.
    pub(crate) fn map(map: BorrowedFd<'_>, offset: u64, rows: usize, writable: bool) -> io::Result<Self> {
        let access = if writable { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ };
        let bytes = Self::bytes(rows);
        // SAFETY: This creates a new mapping at an address that the kernel chooses.
        let start = unsafe { mmap(std::ptr::null_mut(), bytes, access, MapFlags::SHARED, map, offset) }?;
        let start = NonNull::new(start.cast()).ok_or_else(|| io::Error::other("mapped at address 0"))?;
        Ok(Self { start, rows, bytes, writable, rows_type: PhantomData })
    }

    fn bytes(rows: usize) -> usize {
        // The kernel rounds the size up to whole pages.
        size_of::<T>() * rows
    }

    pub(crate) const fn is_writable(&self) -> bool {
        self.writable
    }

    pub(crate) fn words(&self) -> &[AtomicU64] {
        // SAFETY: The mapping is aligned to a page, lives as long as `self`, and consists of atomic words.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr().cast(), self.bytes / size_of::<AtomicU64>()) }
    }

    pub(crate) fn rows(&self) -> &[T] {
        // SAFETY: The mapping holds `rows` rows and lives as long as `self`, and every bit pattern
        // is a valid row.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.rows) }
    }
}

impl<T: Row> Drop for Region<T> {
    fn drop(&mut self) {
        // SAFETY: The region owns the mapping, and no borrows remain.
        if let Err(error) = unsafe { munmap(self.start.as_ptr().cast(), self.bytes) } {
            tracing::error!(%error, "cannot unmap BPF table");
        }
    }
}
