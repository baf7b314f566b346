//! What the two sides say to each other.

use std::{path::Path, thread, time::Duration};

use super::{run::Listener, *};

/// One that is slow to greet is taken for none.
fn found(folder: &Path) -> KeeperConnection {
    (0..100).find_map(|_| KeeperConnection::find(folder)).expect("a keeper")
}

fn hello() -> Hello {
    Hello { incarnation: 7, groups: vec![GroupId::new("a"), GroupId::new("b")], pid: u32::MAX }
}

#[test]
fn an_agent_finds_the_keeper_learns_whom_it_beats_for_and_ends_it() {
    let folder = tempfile::tempdir().unwrap();
    assert!(KeeperConnection::find(folder.path()).is_none(), "nobody is there");
    let path = socket_in(folder.path());
    std::fs::write(&path, "left over").unwrap();
    let mut door = Listener::open(&path).unwrap();
    let keeper = thread::spawn(move || (0..1_000).any(|_| door.wait(10_000_000, &hello())));
    // One that comes and goes does not end it.
    let first = found(folder.path());
    assert_eq!(first.hello(), &hello());
    drop(first);
    let second = found(folder.path());
    let (tell, told) = std::sync::mpsc::channel();
    second.watch(move || tell.send(()).unwrap()).unwrap();
    assert!(told.recv_timeout(Duration::from_millis(50)).is_err(), "it is still there");
    second.end();
    assert!(keeper.join().unwrap(), "it heard");
    told.recv_timeout(Duration::from_secs(10)).unwrap();
    assert!(KeeperConnection::find(folder.path()).is_none());
}

#[test]
fn a_keeper_that_ends_late_leaves_the_next_ones_door_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = socket_in(folder.path());
    let first = Listener::open(&path).unwrap();
    let mut second = Listener::open(&path).unwrap();
    drop(first);
    let keeper = thread::spawn(move || (0..1_000).any(|_| second.wait(10_000_000, &hello())));
    found(folder.path()).end();
    assert!(keeper.join().unwrap());
}

#[test]
fn a_crowd_does_not_shut_the_agent_out_of_ending_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = socket_in(folder.path());
    let mut door = Listener::open(&path).unwrap();
    let keeper = thread::spawn(move || (0..1_000).any(|_| door.wait(10_000_000, &hello())));
    let agent = found(folder.path());
    let crowd: Vec<_> = (0..20).map(|_| std::os::unix::net::UnixStream::connect(&path).unwrap()).collect();
    agent.end();
    assert!(keeper.join().unwrap());
    drop(crowd);
}
