//! Tests of the host-side interfaces of containers.

use baton_netlink::{RequestSocket, guest_ports::GuestPorts, link};

use crate::lab;

#[test]
fn container_port_is_disabled_and_enabled_again() {
    lab::run(|lab| {
        let thread = || rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
        let inside = lab.in_peer(thread);
        let index = lab::link().index;
        let found = || GuestPorts::list().unwrap().of_container(inside).unwrap();
        let switch = |devices: &[u32], on| GuestPorts::list().unwrap().set_enabled(devices, on).unwrap();
        let now = |name| link::by_name(&mut RequestSocket::open().unwrap(), name).unwrap();

        assert!(found().is_empty(), "a routed interface is excluded");
        lab::ip("link add bridge type bridge");
        lab::ip("link set front master bridge alias mine");
        assert_eq!(found(), [index]);
        // A process in the same namespace has no host-side interface.
        lab::ip("link add other type veth peer name others");
        lab::ip("link set other master bridge");
        assert!(GuestPorts::list().unwrap().of_container(thread()).unwrap().is_empty());

        assert_eq!(switch(&[index], false), 1);
        assert!(!now("front").up && now("front").alias == "baton: no lease; mine", "{:?}", now("front"));
        assert_eq!(switch(&[index], false), 0, "the port is already down");
        assert_eq!(found(), [index], "a disabled port is still listed");
        // An interface that someone else took down stays down.
        assert_eq!(switch(&[index, now("other").index], true), 1);
        assert!(now("front").up && now("front").alias == "mine", "{:?}", now("front"));
        assert!(!now("other").up);
    });
}
