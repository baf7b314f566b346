//! A one-shot timer on `CLOCK_BOOTTIME` with nanosecond resolution. Tokio's timers have a resolution of one
//! millisecond, which is a quarter of the shortest lease, and wake their thread twice for a distant deadline.

use std::{io, os::fd::OwnedFd, time::Duration};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::{io::unix::AsyncFd, sync::Semaphore};

use crate::{clock, descriptors::readable};
use baton_types::{ids::Nanos, time::nanos};

/// Tokio wakes its thread only once for a deadline that is nearer than this.
const NEAR: Duration = Duration::from_millis(64);

/// Limits the descriptors of sleeping tasks, of which each group has one. Further tasks use Tokio's timers.
static TIMERS: Semaphore = Semaphore::const_new(32);

/// Sleeps with a single wake-up. This is for the periodic work of an idle agent.
pub async fn sleep_until(due: Nanos) {
    let left = || Duration::from_nanos(due.saturating_sub(clock::now()));
    if left() >= NEAR
        && let Ok(_permit) = TIMERS.try_acquire()
        && let Ok(timer) = Timer::new()
        && timer.arm(Some(due)).is_ok()
        && timer.fired().await.is_ok()
    {
        return;
    }
    tokio::time::sleep(left()).await;
}

/// Like [`sleep_until`], for a duration.
pub fn sleep(duration: Duration) -> impl Future<Output = ()> {
    sleep_until(clock::now().saturating_add(nanos(duration)))
}

#[derive(Debug)]
pub struct Timer {
    fd: AsyncFd<OwnedFd>,
}

impl Timer {
    /// Creates a disarmed timer. Requires a Tokio runtime.
    pub fn new() -> io::Result<Self> {
        let fd = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        Ok(Self { fd: readable(fd)? })
    }

    /// Replaces the deadline, or disarms the timer. A deadline in the past fires immediately.
    pub fn arm(&self, due: Option<Nanos>) -> io::Result<()> {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        // Zero would disarm the timer, so the earliest deadline is one nanosecond.
        let value = due.map_or(zero, |due| {
            let due = due.max(1);
            Timespec { tv_sec: (due / 1_000_000_000) as i64, tv_nsec: (due % 1_000_000_000) as _ }
        });
        timerfd_settime(
            self.fd.get_ref(),
            TimerfdTimerFlags::ABSTIME,
            &Itimerspec { it_interval: zero, it_value: value },
        )?;
        Ok(())
    }

    pub async fn fired(&self) -> io::Result<()> {
        drain(&self.fd).await
    }
}

/// Waits until the counter of an eventfd or a timerfd is nonzero, and resets it.
pub async fn drain(fd: &AsyncFd<OwnedFd>) -> io::Result<()> {
    loop {
        let mut ready = fd.readable().await?;
        let mut count = [0u8; 8];
        match ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut count)?)) {
            Ok(result) => return result.map(drop),
            Err(_would_block) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn fires_after_the_deadline_and_immediately_for_a_past_one() {
        let timer = Timer::new().unwrap();
        let due = clock::now() + 2_000_000;
        timer.arm(Some(due)).unwrap();
        timer.fired().await.unwrap();
        assert!(clock::now() >= due);
        timer.arm(Some(0)).unwrap();
        timer.fired().await.unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn near_and_distant_sleeps_last_their_time() {
        for duration in [NEAR / 8, NEAR * 2] {
            let began = std::time::Instant::now();
            sleep(duration).await;
            assert!(began.elapsed() >= duration);
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_disarmed_timer_does_not_fire() {
        let timer = Timer::new().unwrap();
        timer.arm(Some(clock::now() + 5_000_000)).unwrap();
        timer.arm(None).unwrap();
        let outcome = tokio::time::timeout(std::time::Duration::from_millis(30), timer.fired()).await;
        assert!(outcome.is_err(), "a disarmed timer fired");
    }
}
