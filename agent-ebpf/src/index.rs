//! Inline assembly that controls what the compiler and the BPF verifier know about a value.

/// Returns `index & mask`, computed at the point of use.
///
/// The compiler removes a mask or a bounds check that an earlier comparison makes redundant.
/// Verifiers before Linux 6.18 lose track of that comparison if it was made on a copy of the
/// register. The mask is therefore an instruction that is opaque to the compiler, which must then
/// emit the bounds check again.
#[inline(always)]
pub fn masked(index: usize, mask: usize) -> usize {
    #[cfg(target_arch = "bpf")]
    let index = {
        let mut index = index;
        // SAFETY: the instruction changes only this register.
        unsafe {
            core::arch::asm!("{index} &= {mask}", index = inout(reg) index, mask = in(reg) mask, options(pure, nomem, nostack));
        }
        index
    };
    #[cfg(not(target_arch = "bpf"))]
    let index = index & mask;
    index
}

/// Returns a zero that the compiler treats as an unknown value, and the verifier as zero.
#[inline(always)]
pub fn opaque_zero() -> u64 {
    #[cfg(target_arch = "bpf")]
    let zero = {
        let zero: u64;
        // SAFETY: the instruction sets only this register.
        unsafe {
            core::arch::asm!("{zero} = 0", zero = out(reg) zero, options(pure, nomem, nostack));
        }
        zero
    };
    #[cfg(not(target_arch = "bpf"))]
    let zero = 0;
    zero
}

/// Returns `value ^ zero`, where `zero` is 0 at run time but unknown to the verifier.
///
/// The verifier loses what it knew about the value, so it checks the code that follows once,
/// instead of once for each path that leads there. This is inline assembly because the compiler
/// would merge two such operations.
#[inline(always)]
pub fn hide_from_verifier(value: u32, zero: u32) -> u32 {
    #[cfg(target_arch = "bpf")]
    let value = {
        let mut value = u64::from(value);
        // SAFETY: the instruction changes only this register.
        unsafe {
            core::arch::asm!("{value} ^= {zero}", value = inout(reg) value, zero = in(reg) u64::from(zero), options(pure, nomem, nostack));
        }
        value as u32
    };
    #[cfg(not(target_arch = "bpf"))]
    let value = value ^ zero;
    value
}
