//! A panic ends the process: an agent that has lost a part must not live on by the others. Without the core nothing closes a gate,
//! without the pulse nothing renews the lease, and a task that is gone leaves its part deaf. The lease then runs out by itself.

use std::{backtrace::Backtrace, env, panic, process, thread};

/// Threads that may panic without an end of the process: the main thread ends it in order, or goes on without the one task of
/// a client; what the others do fails with an error at whoever waits for it, or only records.
const NON_FATAL_THREADS: [&str; 4] = ["main", "tokio-rt-worker", "baton-recorder", "baton-journal"];

/// From now on a panic is printed with its backtrace, and then the process is aborted.
pub fn abort_on_panic() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        // A panic is rare, and seldom repeats for whoever sets the variable afterwards.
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

    /// Set in the process that is to panic: the name of the thread that does.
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
        for (name, aborts) in [("core", true), ("pulse", true), ("executor", true), ("main", false)] {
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
