//! Tests the protocol between the restart helper and the next agent.

use std::{path::Path, thread, time::Duration};

use super::{run::Listener, *};

/// Retries, because a helper that is slow to identify itself counts as absent.
fn connect_with_retries(dir: &Path) -> HelperConnection {
    (0..100).find_map(|_| HelperConnection::connect(dir)).expect("connect to the helper")
}

fn hello() -> HelperIdentity {
    HelperIdentity { incarnation: 7, groups: vec![GroupId::new("a"), GroupId::new("b")], pid: u32::MAX }
}

#[test]
fn agent_connects_to_the_helper_and_stops_it() {
    let dir = tempfile::tempdir().unwrap();
    assert!(HelperConnection::connect(dir.path()).is_none(), "no helper is listening");
    let path = socket_path(dir.path());
    std::fs::write(&path, "left over").unwrap();
    let mut listener = Listener::open(&path).unwrap();
    let helper = thread::spawn(move || (0..1_000).any(|_| listener.wait(10_000_000, &hello())));
    // A client that only connects and disconnects does not stop the helper.
    let first = connect_with_retries(dir.path());
    assert_eq!(first.hello(), &hello());
    drop(first);
    let second = connect_with_retries(dir.path());
    let (exit_sender, exited) = std::sync::mpsc::channel();
    second.on_exit(move || exit_sender.send(()).unwrap()).unwrap();
    assert!(exited.recv_timeout(Duration::from_millis(50)).is_err(), "the helper is still running");
    second.stop();
    assert!(helper.join().unwrap(), "the helper received the stop request");
    exited.recv_timeout(Duration::from_secs(10)).unwrap();
    assert!(HelperConnection::connect(dir.path()).is_none());
}

#[test]
fn exiting_helper_does_not_remove_its_successors_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = socket_path(dir.path());
    let first = Listener::open(&path).unwrap();
    let mut second = Listener::open(&path).unwrap();
    drop(first);
    let helper = thread::spawn(move || (0..1_000).any(|_| second.wait(10_000_000, &hello())));
    connect_with_retries(dir.path()).stop();
    assert!(helper.join().unwrap());
}

#[test]
fn extra_connections_do_not_block_the_stop_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = socket_path(dir.path());
    let mut listener = Listener::open(&path).unwrap();
    let helper = thread::spawn(move || (0..1_000).any(|_| listener.wait(10_000_000, &hello())));
    let agent = connect_with_retries(dir.path());
    let extra_clients: Vec<_> = (0..20).map(|_| std::os::unix::net::UnixStream::connect(&path).unwrap()).collect();
    agent.stop();
    assert!(helper.join().unwrap());
    drop(extra_clients);
}
