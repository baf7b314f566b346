//! The payload of bulk transfers. Both ends can compute the byte at any offset without exchanging a
//! copy.

use std::sync::OnceLock;

use rand::{Rng, SeedableRng, rngs::SmallRng};

/// The period of the pattern. It is prime, so that a lost or duplicated segment, page or buffer
/// cannot realign with the pattern.
const PERIOD: usize = 1_048_573;

fn block() -> &'static [u8] {
    static BLOCK: OnceLock<Vec<u8>> = OnceLock::new();
    BLOCK.get_or_init(|| {
        let mut bytes = vec![0; PERIOD];
        SmallRng::seed_from_u64(0x6261_746f_6e21).fill_bytes(&mut bytes);
        bytes
    })
}

/// Returns up to `limit` bytes of the pattern starting at `offset`, and at least one unless `limit`
/// is 0.
pub fn slice(offset: u64, limit: usize) -> &'static [u8] {
    let start = (offset % PERIOD as u64) as usize;
    let block = block();
    &block[start..PERIOD.min(start.saturating_add(limit))]
}

/// Returns the index of the first byte that differs from the pattern starting at `offset`.
pub fn first_difference(offset: u64, bytes: &[u8]) -> Option<usize> {
    let mut done = 0;
    while done < bytes.len() {
        let expected = slice(offset + done as u64, bytes.len() - done);
        let found = &bytes[done..done + expected.len()];
        if found != expected {
            return found.iter().zip(expected).position(|(f, e)| f != e).map(|at| done + at);
        }
        done += expected.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_and_shift_are_detected_across_a_period_boundary() {
        let offset = PERIOD as u64 - 3;
        let mut bytes: Vec<u8> = slice(offset, 10).to_vec();
        assert_eq!(bytes.len(), 3);
        bytes.extend(slice(0, 5));
        assert_eq!(first_difference(offset, &bytes), None);
        bytes[4] ^= 1;
        assert_eq!(first_difference(offset, &bytes), Some(4));
        assert!(first_difference(0, slice(1_448, 1_448)).is_some());
    }
}
