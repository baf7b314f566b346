//! A `u64` in a map that the BPF programs and user space both access atomically.
//!
//! Rust's atomic operations are unavailable for BPF instruction set v3. Loads and stores are
//! therefore volatile accesses, and read-modify-write operations are inline assembly. A successful
//! operation that returns a value is a full memory barrier (Documentation/atomic_t.txt).

use core::sync::atomic::AtomicU64;
#[cfg(not(target_arch = "bpf"))]
use core::sync::atomic::Ordering;

/// The maximum number of attempts in a compare-and-exchange loop.
pub const TRIES_MAX: usize = 8;

/// A `u64` that is shared between the BPF programs and user space.
#[repr(transparent)]
#[derive(Debug, Default)]
pub struct Word(AtomicU64);

impl Word {
    pub const fn new(value: u64) -> Self {
        Self(AtomicU64::new(value))
    }

    /// Loads the value with relaxed ordering.
    #[inline(always)]
    pub fn load(&self) -> u64 {
        #[cfg(not(target_arch = "bpf"))]
        return self.0.load(Ordering::Relaxed);
        // Instruction set v3 has only plain loads. A volatile load of an aligned word is one
        // instruction.
        #[cfg(target_arch = "bpf")]
        // SAFETY: this word is valid and aligned.
        unsafe {
            self.0.as_ptr().read_volatile()
        }
    }

    /// Stores the value with relaxed ordering.
    #[inline(always)]
    pub fn store(&self, value: u64) {
        #[cfg(not(target_arch = "bpf"))]
        self.0.store(value, Ordering::Relaxed);
        #[cfg(target_arch = "bpf")]
        // SAFETY: this word is valid and aligned.
        unsafe {
            self.0.as_ptr().write_volatile(value);
        }
    }

    /// Adds to a counter with relaxed ordering.
    #[inline(always)]
    pub fn add(&self, value: u64) {
        #[cfg(not(target_arch = "bpf"))]
        self.0.fetch_add(value, Ordering::Relaxed);
        #[cfg(target_arch = "bpf")]
        // SAFETY: the operand is this word, which is valid and aligned.
        unsafe {
            core::arch::asm!(
                "lock *(u64 *)({word} + 0) += {value}",
                word = in(reg) self.0.as_ptr(),
                value = in(reg) value,
            );
        }
    }

    /// Replaces `old` with `new`, and returns whether it did. Success is a full memory barrier, and
    /// failure orders nothing.
    #[inline(always)]
    pub fn compare_exchange(&self, old: u64, new: u64) -> bool {
        #[cfg(not(target_arch = "bpf"))]
        let seen = match self.0.compare_exchange(old, new, Ordering::SeqCst, Ordering::SeqCst) {
            Ok(seen) | Err(seen) => seen,
        };
        #[cfg(target_arch = "bpf")]
        let seen = {
            let seen: u64;
            // SAFETY: the operand is this word, which is valid and aligned; r0 is the instruction's fixed operand.
            unsafe {
                core::arch::asm!(
                    "r0 = cmpxchg_64({word} + 0, r0, {new})",
                    word = in(reg) self.0.as_ptr(),
                    new = in(reg) new,
                    inout("r0") old => seen,
                );
            }
            seen
        };
        seen == old
    }

    /// Raises the word to `value`, and returns whether it did. Returns false if the word was
    /// already at least `value`, or after [`TRIES_MAX`] attempts.
    #[inline(always)]
    pub fn raise(&self, value: u64) -> bool {
        for _ in 0..TRIES_MAX {
            let seen = self.load();
            if seen >= value {
                return false;
            }
            if self.compare_exchange(seen, value) {
                return true;
            }
        }
        false
    }

    /// Raises the word to at least `value` with a full memory barrier, even if the word does not
    /// change. Returns false after [`TRIES_MAX`] failed attempts.
    #[inline(always)]
    pub fn raise_fenced(&self, value: u64) -> bool {
        for _ in 0..TRIES_MAX {
            let seen = self.load();
            let new = if seen > value { seen } else { value };
            if self.compare_exchange(seen, new) {
                return true;
            }
        }
        false
    }
}
