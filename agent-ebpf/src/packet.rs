//! Unaligned loads of packet data.
//!
//! The compiler would assemble each unaligned word from single bytes. Kernels for x86-64 and arm64
//! allow unaligned access, but only to packet data, so these functions use inline assembly.

/// Defines the load for one integer width.
macro_rules! width {
    ($load:ident, $word:ty, $instruction:literal) => {
        /// # Safety
        /// The bytes must be readable packet data.
        #[inline(always)]
        unsafe fn $load(from: *const u8) -> $word {
            #[cfg(target_arch = "bpf")]
            {
                let word: u64;
                // SAFETY: the caller guarantees that the bytes are readable packet data.
                unsafe {
                    core::arch::asm!(
                        concat!("{word} = *(", $instruction, " *)({from} + 0)"),
                        word = out(reg) word, from = in(reg) from, options(pure, readonly, nostack)
                    );
                }
                word as $word
            }
            #[cfg(not(target_arch = "bpf"))]
            // SAFETY: the caller guarantees that the bytes are readable.
            unsafe {
                from.cast::<$word>().read_unaligned()
            }
        }
    };
}

width!(load16, u16, "u16");
width!(load32, u32, "u32");
width!(load64, u64, "u64");

/// Reads two bytes at offset `AT`, without converting the byte order.
#[inline(always)]
pub fn read_u16<const AT: usize, const N: usize>(packet: &[u8; N]) -> u16 {
    const { assert!(AT + 2 <= N) };
    // SAFETY: the assertion above keeps the read within the packet.
    unsafe { load16(packet.as_ptr().add(AT)) }
}

/// Reads four bytes at offset `AT`, without converting the byte order.
#[inline(always)]
pub fn read_u32<const AT: usize, const N: usize>(packet: &[u8; N]) -> u32 {
    const { assert!(AT + 4 <= N) };
    // SAFETY: the assertion above keeps the read within the packet.
    unsafe { load32(packet.as_ptr().add(AT)) }
}

/// Reads an IPv6 address at offset `AT`, without converting the byte order.
#[inline(always)]
pub fn read_ipv6_address<const AT: usize, const N: usize>(packet: &[u8; N]) -> [u32; 4] {
    const { assert!(AT + 16 <= N) };
    // SAFETY: the assertion above keeps the reads within the packet.
    unsafe {
        let start = packet.as_ptr().add(AT);
        [load32(start), load32(start.add(4)), load32(start.add(8)), load32(start.add(12))]
    }
}

/// Returns the destination and source MAC addresses of a frame, encoded like
/// [`crate::steering::mac_number`].
#[inline(always)]
pub fn macs(head: &[u8; 12]) -> [u64; 2] {
    // SAFETY: both reads are within the 12 bytes of `head`.
    let (low, high) = unsafe { (load64(head.as_ptr()), load32(head.as_ptr().add(8))) };
    [low << 16 >> 16, low >> 48 | (high as u64) << 16]
}

/// Returns the first 12 bytes of a frame with these destination and source MAC addresses.
#[inline(always)]
pub const fn encode_macs([to, from]: [u64; 2]) -> [u32; 3] {
    [to as u32, (to >> 32) as u16 as u32 | (from as u32) << 16, (from >> 16) as u32]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steering::mac_number;

    #[test]
    fn reads_return_the_bytes_at_their_offset() {
        let packet: [u8; 20] = core::array::from_fn(|i| i as u8);
        assert_eq!(read_u16::<3, _>(&packet).to_ne_bytes(), [3, 4]);
        assert_eq!(read_u32::<5, _>(&packet).to_ne_bytes(), [5, 6, 7, 8]);
        assert_eq!(read_ipv6_address::<2, _>(&packet).map(u32::to_ne_bytes)[3], [14, 15, 16, 17]);
    }

    #[test]
    fn encoded_macs_round_trip() {
        let (to, from) = ([1, 2, 3, 4, 5, 6], [7, 8, 9, 10, 11, 12]);
        let words = encode_macs([mac_number(to), mac_number(from)]).map(u32::to_ne_bytes);
        let head: [u8; 12] = words.as_flattened().try_into().unwrap();
        assert_eq!((&head[..6], &head[6..]), (&to[..], &from[..]));
        assert_eq!(macs(&head), [mac_number(to), mac_number(from)]);
    }
}
