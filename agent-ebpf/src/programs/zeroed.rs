//! Zeroed values without a call to `memset`. With such a call, verifiers before Linux 6.4 stop
//! pruning equivalent states and take too long.

use core::mem::MaybeUninit;

use baton_ebpf::index::opaque_zero;

/// Returns a value whose bytes are all zero.
///
/// # Safety
/// `T` must be valid when all its bytes are zero, consist of whole 32-bit words, and be aligned to
/// at least 4 bytes.
#[inline(always)]
pub unsafe fn zeroed<T: Copy>() -> T {
    const { assert!(size_of::<T>() % 4 == 0 && align_of::<T>() >= 4) };
    let mut value = MaybeUninit::<T>::uninit();
    let words = value.as_mut_ptr().cast::<u32>();
    let zero = opaque_zero();
    let mut i = 0;
    while i < size_of::<T>() / 4 {
        // SAFETY: the loop condition keeps the write within the value.
        unsafe { words.add(i).write(zero as u32) };
        i += 1;
    }
    // SAFETY: every byte is zero, which the caller guarantees to be a valid `T`.
    unsafe { value.assume_init() }
}
