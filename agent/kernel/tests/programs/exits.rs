//! Tests early detection of process exits on the running kernel.

use std::{
    net::{TcpListener, TcpStream},
    os::{
        fd::{AsFd, AsRawFd},
        unix::process::CommandExt as _,
    },
    process::{Child, Command},
    thread,
    time::Duration,
};

use crate::support::{namespace::wait_until, programs};
use baton_host::process::{ExitReason, Process, wait};
use baton_kernel::{ExitMonitor, ExitWatch};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of sockets that the killed process holds.
const SOCKETS: usize = 300;

/// A child process that is killed on drop.
struct Victim(Child);

impl Victim {
    fn spawn(command: &mut Command) -> (Self, Process) {
        let child = Self(command.spawn().unwrap());
        let process = Process::open(child.0.id()).unwrap();
        (child, process)
    }

    fn sleeping() -> (Self, Process) {
        Self::spawn(Command::new("/bin/sleep").arg("600"))
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn exits() -> ExitMonitor {
    programs().exits().expect("the program must attach: run as root, in the first process namespace")
}

fn woken(watch: &ExitWatch, timeout: Duration) -> bool {
    wait(&[watch.as_fd()], Some(timeout)).unwrap()[0]
}

/// Creates a watch and consumes its initial wake-up.
fn watch(exits: &ExitMonitor, process: &Process) -> ExitWatch {
    let watch = exits.watch(process).unwrap();
    assert!(woken(&watch, TIMEOUT), "a new watch starts out readable");
    assert_eq!(process.pending_exit(), None);
    watch.clear();
    watch
}

#[test]
fn exit_of_a_process_with_many_sockets_is_detected() {
    assert_eq!(killed_with_many_sockets(0, Process::pending_exit), Some(ExitReason::Signal(9)));
}

#[test]
fn death_by_signal_is_reported_without_ptrace_permission() {
    // The agent lacks CAP_SYS_PTRACE, and its services may run as other users.
    let untraced = |process: &Process| {
        let query = || {
            let mut sets = capabilities(None).unwrap();
            sets.effective.remove(CapabilitySet::SYS_PTRACE);
            set_capabilities(None, sets).unwrap();
            process.pending_exit()
        };
        // Capabilities are per thread.
        thread::scope(|scope| scope.spawn(query).join().unwrap())
    };
    let status = killed_with_many_sockets(65_534, untraced);
    assert!(matches!(status, Some(ExitReason::Signal(9) | ExitReason::Killed)), "{status:?}");
}

/// Kills a process that runs as `user`, and queries its exit reason as soon as the exit begins.
fn killed_with_many_sockets(user: u32, query: impl Fn(&Process) -> Option<ExitReason>) -> Option<ExitReason> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let pair = || (TcpStream::connect(address).unwrap(), listener.accept().unwrap().0);
    let (ours, theirs): (Vec<_>, Vec<_>) = (0..SOCKETS).map(|_| pair()).unzip();
    let ids: Vec<_> = theirs.iter().map(AsRawFd::as_raw_fd).collect();
    let mut command = Command::new("/bin/sleep");
    command.arg("600").uid(user);
    // SAFETY: Between fork and exec, only fcntl(2) is called, on open descriptors.
    unsafe {
        command.pre_exec(move || {
            ids.iter().for_each(|fd| _ = libc::fcntl(*fd, libc::F_SETFD, 0));
            Ok(())
        });
    }
    let (mut victim, process) = Victim::spawn(&mut command);
    // From now on, only the victim holds these sockets.
    drop(theirs);
    let exits = exits();
    let watch = watch(&exits, &process);
    victim.kill();
    assert!(woken(&watch, TIMEOUT), "the watch was not woken");
    let status = query(&process);
    wait_until("the process exits", || process.has_exited());
    drop(ours);
    status
}

#[test]
fn thread_exit_is_not_a_process_exit() {
    let exits = exits();
    let process = Process::open(std::process::id()).unwrap();
    let watch = watch(&exits, &process);
    std::thread::spawn(|| {}).join().unwrap();
    assert!(woken(&watch, TIMEOUT), "a thread exit still wakes the watch");
    assert_eq!(process.pending_exit(), None);
}

#[test]
fn normal_exit_is_reported_with_its_code() {
    let exits = exits();
    let (mut victim, process) =
        Victim::spawn(Command::new("/bin/sh").args(["-c", "read line; exit 3"]).stdin(std::process::Stdio::piped()));
    let watch = watch(&exits, &process);
    drop(victim.0.stdin.take());
    assert!(woken(&watch, TIMEOUT));
    // The process has not been reaped, so the status is the same during and after the exit.
    assert_eq!(process.pending_exit(), Some(ExitReason::Code(3)));
}

#[test]
fn only_watched_processes_cause_wakeups() {
    let exits = exits();
    let ((mut first, one), (mut second, two), (mut third, three)) =
        (Victim::sleeping(), Victim::sleeping(), Victim::sleeping());
    let (watched, twice) = (watch(&exits, &one), watch(&exits, &one));
    let other = watch(&exits, &three);
    drop(watch(&exits, &two));
    let mut ids = [one.pid(), three.pid()];
    ids.sort_unstable();
    assert_eq!(exits.watched_pids().unwrap(), ids, "dropped watches are removed from the map");
    second.kill();
    wait_until("the second process exits", || two.has_exited());
    third.kill();
    // The ring buffer preserves order, so any report about the second process would have arrived by
    // now.
    assert!(woken(&other, TIMEOUT));
    assert!(!woken(&watched, Duration::ZERO) && !woken(&twice, Duration::ZERO));
    drop(watched);
    first.kill();
    assert!(woken(&twice, TIMEOUT), "the second watch is still active");
    drop((twice, other));
    assert_eq!(exits.watched_pids().unwrap(), [0; 0]);
}
