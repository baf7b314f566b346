//! Real-time scheduling and locked memory, which keep an overloaded machine from being mistaken for
//! a dead one.

use std::{io, marker::PhantomData, sync::mpsc, thread, time::Duration};

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munlockall, munmap};

/// The SCHED_FIFO priority of the heartbeat thread, the highest in Baton.
pub const HEARTBEAT_PRIORITY: i32 = 60;
/// The SCHED_FIFO priority of the thread that acknowledges heartbeats when BPF does not.
pub const RESPONDER_PRIORITY: i32 = 59;
/// The SCHED_FIFO priority of the core thread, which runs the detector, Raft and RPC.
pub const CORE_PRIORITY: i32 = 50;
/// The SCHED_FIFO priority of the Raft log writer and the executor.
pub const WORKER_PRIORITY: i32 = 49;
/// The SCHED_FIFO priority of the main thread during startup: above normal threads, below all
/// time-critical ones.
const START_PRIORITY: i32 = 1;
/// The SCHED_FIFO priority of the recovery thread while it sends the first resets after a takeover.
pub const RECOVERY_PRIORITY: i32 = 2;
/// The SCHED_FIFO priority of the thread that writes log lines. The journal timestamps a line when
/// it arrives.
pub const STDERR_PRIORITY: i32 = 2;

/// Allocations of at least this size are returned to the kernel when they are freed.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD_BYTES: libc::c_int = 512 << 10;
/// More arenas than the agent has threads. By default, glibc has eight per CPU.
#[cfg(target_env = "gnu")]
const ARENAS_MAX: libc::c_int = 64;

/// The nice value of a time-critical thread that cannot have a real-time priority.
const FALLBACK_NICE: i32 = -20;
/// The address space that must remain lockable. The limit also counts stacks and arenas that are never touched.
const LOCKABLE_BYTES: usize = 6 << 30;

/// Gives the calling thread a SCHED_FIFO priority. Threads and processes that it starts do not
/// inherit it.
pub fn become_fifo(priority: i32) -> io::Result<()> {
    let parameters = libc::sched_param { sched_priority: priority };
    // SAFETY: PID 0 is the calling thread, and `parameters` outlives the call.
    let result =
        unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const parameters) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Tries the highest priority that Baton uses, and restores that of the calling thread.
pub fn try_fifo() -> io::Result<()> {
    let before = current_priority();
    become_fifo(HEARTBEAT_PRIORITY)?;
    set_priority(rustix::thread::gettid(), before);
    Ok(())
}

/// Gives the calling thread a SCHED_FIFO priority, or else the best nice value. A refusal is not an
/// error, because the agent reports the result of [`try_fifo`] once.
pub fn prioritize(priority: i32) {
    if become_fifo(priority).is_err() {
        let thread = rustix::thread::gettid();
        // This keeps children from inheriting the nice value.
        set_priority(thread, 0);
        rustix::process::setpriority_process(Some(thread), FALLBACK_NICE).ok();
    }
}

/// A guard that runs the current thread ahead of all normal threads. Threads that it starts do not
/// inherit the priority.
#[derive(Debug)]
pub struct PriorityBoost {
    /// The priority belongs to the thread that created the guard.
    _not_send: PhantomData<*const ()>,
}

impl PriorityBoost {
    pub fn begin() -> Self {
        set_priority(rustix::thread::gettid(), START_PRIORITY);
        Self { _not_send: PhantomData }
    }
}

impl Drop for PriorityBoost {
    fn drop(&mut self) {
        set_priority(rustix::thread::gettid(), 0);
    }
}

/// Runs CPU-intensive work at normal priority, so that it does not starve services on the same CPU.
/// The calling thread regains its real-time priority afterwards, or after `limit`, so that a busy
/// machine cannot delay the work by more than that.
pub fn share_cpu_for<T>(limit: Duration, work: impl FnOnce() -> T) -> T {
    let (caller, priority) = (rustix::thread::gettid(), current_priority());
    if priority == 0 {
        return work();
    }
    thread::scope(|scope| {
        let (running, finished) = mpsc::channel::<()>();
        let timer = move || {
            set_priority(rustix::thread::gettid(), priority);
            // Nothing is sent. The wait ends when the sender is dropped or the limit expires.
            finished.recv_timeout(limit).ok();
            set_priority(caller, priority);
        };
        set_priority(caller, 0);
        if thread::Builder::new().name("priority".into()).spawn_scoped(scope, timer).is_err() {
            set_priority(caller, priority);
        }
        let result = work();
        drop(running);
        result
    })
}

/// Returns the SCHED_FIFO priority of the calling thread, or 0 if it has normal priority.
pub fn current_priority() -> i32 {
    priority_of(rustix::thread::gettid())
}

pub(crate) fn priority_of(thread: rustix::thread::Pid) -> i32 {
    let mut parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: `parameters` outlives the call.
    unsafe { libc::sched_getparam(thread.as_raw_nonzero().get(), &raw mut parameters) };
    parameters.sched_priority
}

/// Gives a thread of this process a SCHED_FIFO priority, or normal priority with 0. A failure is
/// ignored: lowering a priority is always allowed, and raising it is only an optimization.
pub fn set_priority(thread: rustix::thread::Pid, priority: i32) {
    let parameters = libc::sched_param { sched_priority: priority };
    // Clearing SCHED_RESET_ON_FORK would need a privilege.
    let policy = if priority == 0 { libc::SCHED_OTHER } else { libc::SCHED_FIFO } | libc::SCHED_RESET_ON_FORK;
    // SAFETY: `parameters` outlives the call.
    unsafe { libc::sched_setscheduler(thread.as_raw_nonzero().get(), policy, &raw const parameters) };
}

/// Locks current and future mappings as they are touched, so that no page fault waits for a disk
/// (mlockall(2)).
pub fn lock_memory() -> io::Result<()> {
    #[cfg(target_env = "gnu")]
    // SAFETY: mallopt takes only integers.
    unsafe {
        // By default, glibc raises this threshold to the largest block ever freed and retains smaller
        // ones. A Raft log segment read at startup would then stay locked forever.
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        // A locked arena never shrinks. With too few of them, short-lived threads visit each in turn and
        // leave their peak in all. With enough, such a thread reuses the arena of its predecessor.
        libc::mallopt(libc::M_ARENA_MAX, ARENAS_MAX);
    }
    // MCL_ONFAULT keeps untouched stacks and arenas out of the resident set.
    // SAFETY: mlockall takes only flags.
    let result = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // Under a limit that only suffices now, a later allocation or thread would fail.
    // SAFETY: The mapping is new, is never accessed, and is removed at once.
    let reserved = unsafe {
        mmap_anonymous(std::ptr::null_mut(), LOCKABLE_BYTES, ProtFlags::empty(), MapFlags::PRIVATE)
            .and_then(|start| munmap(start, LOCKABLE_BYTES))
    };
    if reserved == Err(rustix::io::Errno::AGAIN) {
        munlockall()?;
        return Err(io::Error::other("the limit for locked memory is too low"));
    }
    Ok(())
}

/// Returns free heap memory to the kernel. Locked pages cannot be released, so memory is unlocked
/// briefly.
pub fn trim_locked_memory() -> io::Result<()> {
    #[cfg(target_env = "gnu")]
    // SAFETY: Neither call takes a pointer or modifies memory that is in use.
    unsafe {
        libc::munlockall();
        libc::malloc_trim(0);
    }
    lock_memory()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fifo_thread_reports_its_policy() {
        std::thread::spawn(|| {
            become_fifo(5).unwrap();
            // SAFETY: PID 0 is the calling thread.
            let policy = unsafe { libc::sched_getscheduler(0) };
            assert_eq!(policy & !libc::SCHED_RESET_ON_FORK, libc::SCHED_FIFO);
        })
        .join()
        .unwrap();
    }

    #[test]
    fn priority_boost_ends_on_drop_and_is_not_inherited() {
        std::thread::spawn(|| {
            // SAFETY: PID 0 is the calling thread.
            let policy = || unsafe { libc::sched_getscheduler(0) } & !libc::SCHED_RESET_ON_FORK;
            let boost = PriorityBoost::begin();
            assert_eq!(policy(), libc::SCHED_FIFO);
            assert_eq!(std::thread::spawn(policy).join().unwrap(), libc::SCHED_OTHER);
            drop(boost);
            assert_eq!(policy(), libc::SCHED_OTHER);
        })
        .join()
        .unwrap();
    }

    #[test]
    fn shared_work_regains_its_priority_when_it_ends_or_is_overdue() {
        thread::spawn(|| {
            assert_eq!((share_cpu_for(Duration::ZERO, current_priority), current_priority()), (0, 0));
            become_fifo(5).unwrap();
            assert_eq!((share_cpu_for(Duration::from_secs(600), current_priority), current_priority()), (0, 5));
            share_cpu_for(Duration::from_millis(10), || {
                let deadline = std::time::Instant::now() + Duration::from_secs(30);
                while current_priority() != 5 {
                    assert!(std::time::Instant::now() < deadline, "the priority was not restored");
                    thread::sleep(Duration::from_millis(1));
                }
            });
        })
        .join()
        .unwrap();
    }

    #[test]
    fn a_refused_priority_becomes_a_nice_value_that_is_not_inherited() {
        std::thread::spawn(|| {
            let nice = || rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap();
            prioritize(1_000);
            assert_eq!((nice(), thread::spawn(nice).join().unwrap()), (FALLBACK_NICE, 0));
        })
        .join()
        .unwrap();
    }
}
