//! Expresses a lease as slices of the wall clock. nftables passes a packet if the slice of the current
//! time is in a set, so a renewal that is delayed grants only time that has already passed.

use baton_host::clock;
use baton_types::ids::Nanos;

/// The number of slices in a renewal, which always covers the whole lease.
pub(super) const COUNT: usize = 24;

/// Returns the length of a slice: a power of two, and at most a twelfth of the lease.
pub(super) fn length(lease: Nanos) -> Nanos {
    lease.div_ceil(COUNT as u64).next_power_of_two()
}

/// Returns whether a renewal is worth its two packets: it adds an eighth of the lease, or time is running out.
pub(super) fn is_due(now: Nanos, renewed_until: Nanos, lease_end: Nanos, lease: Nanos) -> bool {
    lease_end.abs_diff(renewed_until) >= lease / 8 || renewed_until < now + lease / 2
}

/// Returns the beginnings of the slices from now on that end within the lease.
pub(super) fn until(lease_end: Nanos, length: Nanos) -> Option<[Nanos; COUNT]> {
    // With the reads in this order, a stall between them only shortens the lease.
    let wall = clock::wall();
    covering(wall, lease_end.saturating_sub(clock::now()), length)
}

/// Returns the end of the lease on the wall clock, or the present if it has ended. A stall makes the result earlier.
pub(super) fn on_wall_clock(lease_end: Nanos) -> Nanos {
    let wall = clock::wall();
    wall.saturating_add(lease_end.saturating_sub(clock::now()))
}

/// The last slice is repeated to fill the array. Returns `None` if not even the current slice fits.
fn covering(wall: Nanos, remaining: Nanos, length: Nanos) -> Option<[Nanos; COUNT]> {
    let first = wall / length;
    let end = wall.saturating_add(remaining) / length;
    if end <= first {
        return None;
    }
    Some(std::array::from_fn(|position| (first + position as u64).min(end - 1) * length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_extension_waits_until_half_of_the_lease_is_left() {
        assert!(is_due(10, 80, 90, 80));
        assert!(!is_due(40, 80, 89, 80));
        assert!(is_due(41, 80, 81, 80));
    }

    #[test]
    fn slices_never_outlast_the_lease_and_waste_at_most_a_twelfth_of_it() {
        for lease in [24, 25, 48, 49, 100, 257] {
            let length = length(lease);
            for wall in 1_000..1_000 + 2 * length {
                for remaining in 0..=lease {
                    let slices = covering(wall, remaining, length);
                    for time in wall..wall + 2 * lease {
                        let passes = slices.is_some_and(|slices| slices.contains(&(time & !(length - 1))));
                        assert!(!passes || time < wall + remaining, "{lease} {wall} {remaining} {time}");
                        assert!(passes || time + lease / 12 >= wall + remaining, "{lease} {wall} {remaining} {time}");
                    }
                }
            }
        }
    }
}
