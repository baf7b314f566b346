//! The sleep of the heartbeat thread. The core can end a rest early, without a lock.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use baton_host::clock;
use baton_types::ids::Nanos;
use rustix::{
    io::{self, Errno},
    thread::{clock_nanosleep_absolute, futex},
    time::{ClockId, Timespec},
};

const AWAKE: u32 = 0;
const RESTING: u32 = 1;
const ROUSED: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Alarm(AtomicU32);

impl Alarm {
    /// Ends the current rest, or prevents the one after the current tick.
    pub(super) fn rouse(&self) {
        if self.0.swap(ROUSED, SeqCst) == RESTING {
            // This fails only for an invalid address.
            futex::wake(&self.0, futex::Flags::PRIVATE, 1).ok();
        }
    }

    /// Must precede the reading of whatever [`Self::rouse`] announces.
    pub(super) fn begin_tick(&self) {
        self.0.swap(AWAKE, SeqCst);
    }

    /// Sleeps until `due`, or until the thread is roused.
    pub(super) fn rest_until(&self, due: Nanos) -> io::Result<()> {
        while self.0.compare_exchange(AWAKE, RESTING, SeqCst, SeqCst) != Err(ROUSED)
            && let Some(left @ 1..) = due.checked_sub(clock::now())
        {
            match futex::wait(&self.0, futex::Flags::PRIVATE, RESTING, Some(&timespec(left))) {
                Ok(()) | Err(Errno::TIMEDOUT | Errno::AGAIN | Errno::INTR) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(super) fn sleep_until(due: Nanos) -> io::Result<()> {
    io::retry_on_intr(|| clock_nanosleep_absolute(ClockId::Boottime, &timespec(due)))
}

fn timespec(time: Nanos) -> Timespec {
    Timespec { tv_sec: (time / 1_000_000_000) as i64, tv_nsec: (time % 1_000_000_000) as _ }
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Duration};

    use baton_types::ids::MILLISECOND;

    use super::*;

    #[test]
    fn a_rest_lasts_until_it_is_due_unless_the_thread_is_roused_before_or_during_it() {
        let (alarm, never) = (Alarm::default(), clock::now() + 3_600_000 * MILLISECOND);
        alarm.rouse();
        alarm.rest_until(never).unwrap();

        alarm.begin_tick();
        let due = clock::now() + 20 * MILLISECOND;
        alarm.rest_until(due).unwrap();
        assert!(clock::now() >= due);

        alarm.begin_tick();
        thread::scope(|scope| {
            scope.spawn(|| alarm.rest_until(never).unwrap());
            thread::sleep(Duration::from_millis(20));
            alarm.rouse();
        });
    }
}
