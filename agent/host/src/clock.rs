//! Baton measures time with `CLOCK_BOOTTIME`, which includes suspend and which the BPF programs
//! read through `bpf_ktime_get_boot_ns`. Code that must not be sped up by NTP compares it with the
//! raw hardware clock.

use rustix::time::{ClockId, clock_gettime};

use baton_types::{ids::Nanos, time::WallTime};

/// Returns the wall-clock time. Use it only for display, because it can be set arbitrarily.
pub fn unix_time() -> WallTime {
    WallTime::from_unix_seconds(u64::try_from(clock_gettime(ClockId::Realtime).tv_sec).unwrap_or(0))
}

/// Returns the total time that the machine has been suspended since boot.
pub fn suspended_time() -> Nanos {
    let running = nanos(ClockId::Monotonic);
    now().saturating_sub(running)
}

/// Returns the time since boot (`CLOCK_BOOTTIME`).
pub fn now() -> Nanos {
    nanos(ClockId::Boottime)
}

/// Returns `CLOCK_MONOTONIC_RAW`, which NTP does not adjust and which stops during suspend.
pub fn raw() -> Nanos {
    nanos(ClockId::MonotonicRaw)
}

/// Returns the wall-clock time in nanoseconds, which is the only precise clock of nftables.
pub fn wall() -> Nanos {
    nanos(ClockId::Realtime)
}

/// Returns the length of the kernel's timer tick.
pub fn tick() -> Nanos {
    rustix::time::clock_getres(ClockId::MonotonicCoarse).tv_nsec.unsigned_abs()
}

fn nanos(clock: ClockId) -> Nanos {
    let t = clock_gettime(clock);
    u64::try_from(t.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(t.tv_nsec).unwrap_or(0)
}
