//! Linux facilities that Baton uses: clocks, scheduling, processes and files.

pub mod address_book;
pub mod affinity;
pub mod causes;
pub mod clock;
pub mod descriptors;
pub mod early_reload;
pub mod files;
pub mod hardware;
pub mod pause;
pub mod process;
pub mod rcu;
pub mod realtime;
pub mod repeats;
pub mod sanitize;
pub mod secrets;
pub mod signal_guard;
pub mod supervisor;
pub mod tasks;
pub mod timer;
pub mod transient;
pub mod trusted;
pub mod url;
pub mod version;
pub mod wakeup;
pub mod workers;
pub mod wrap;

/// Returns this machine's host name, which may include its domain.
pub fn name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Locks a mutex. Poisoning is ignored, because a panic either ends the agent or is reported by [`workers`].
pub fn lock<T: ?Sized>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
