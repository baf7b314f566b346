//! Aborts the process on a panic, so that the agent never runs with a part missing.
//!
//! Without the core thread nothing closes the gates, without the heartbeat thread nothing renews
//! the lease, and a lost task no longer handles its input. After the abort, the lease expires.

use std::{backtrace::Backtrace, env, panic, process, thread};

use baton_telemetry::log;

/// The threads whose panics do not abort the process. The main thread either shuts down in order or
/// loses only one client's task. The others return an error to the waiting caller, or only record
/// events.
const NON_FATAL_THREADS: [&str; 4] = ["main", "tokio-rt-worker", "baton-recorder", "baton-journal"];

/// Installs a panic hook that prints a backtrace and aborts the process.
pub fn abort_on_panic() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if log::stderr_is_journal() {
            // The default message has no priority, so `journalctl -p err` would miss it.
            log::print_error(&info.to_string());
        }
        print(info);
        // Always print a backtrace, because a rare panic is hard to reproduce with the variable
        // set.
        if env::var_os("RUST_BACKTRACE").is_none() {
            eprintln!("{}", Backtrace::force_capture());
        }
        if !thread::current().name().is_some_and(|name| NON_FATAL_THREADS.contains(&name)) {
            process::abort();
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::ExitStatusExt, process::Command, thread};

    use super::abort_on_panic;

    /// The environment variable that tells the child process which thread must panic.
    const THREAD: &str = "BATON_TEST_PANIC_THREAD";

    #[test]
    fn a_panic_aborts_the_process_except_on_threads_that_serve_clients() {
        if let Ok(name) = std::env::var(THREAD) {
            abort_on_panic();
            let thread = thread::Builder::new().name(name).spawn(|| panic!("on purpose")).unwrap();
            assert!(thread.join().is_err());
            return;
        }
        let module = module_path!().split_once("::").unwrap().1;
        let test = format!("{module}::a_panic_aborts_the_process_except_on_threads_that_serve_clients");
        for (name, aborts) in [("core", true), ("heartbeat", true), ("executor", true), ("main", false)] {
            let child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", &test, "--nocapture"])
                .env_remove("RUST_BACKTRACE")
                .env(THREAD, name)
                .output()
                .unwrap();
            let ran = String::from_utf8_lossy(&child.stdout);
            assert!(ran.contains("running 1 test"), "{ran}");
            let stderr = String::from_utf8_lossy(&child.stderr);
            assert!(stderr.contains("thread_start"), "no backtrace: {stderr}");
            assert_eq!(child.status.signal() == Some(libc::SIGABRT), aborts, "{name}: {:?}", child.status);
            assert!(aborts || child.status.success(), "{name}: {:?}", child.status);
        }
    }
}
