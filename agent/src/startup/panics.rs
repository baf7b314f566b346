//! Aborts the process on a panic, unless serving can continue without the worker. The lease then expires.

use std::{backtrace::Backtrace, env, panic, process};

use baton_host::workers;
use baton_telemetry::log;

/// Installs a panic hook that prints a backtrace, and may abort the process.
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
        if workers::is_panic_fatal() {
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
    fn a_panic_aborts_the_process_unless_something_handles_it() {
        if let Ok(name) = std::env::var(THREAD) {
            abort_on_panic();
            let fail = || panic!("on purpose");
            if name == "thread" {
                assert!(thread::spawn(fail).join().is_err());
            } else {
                let runtime = baton_host::workers::runtime().unwrap();
                assert!(runtime.block_on(runtime.spawn_blocking(fail)).is_err());
            }
            return;
        }
        let module = module_path!().split_once("::").unwrap().1;
        let test = format!("{module}::a_panic_aborts_the_process_unless_something_handles_it");
        for (name, aborts) in [("thread", true), ("pool", false)] {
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
