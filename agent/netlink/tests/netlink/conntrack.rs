//! Tests of the conntrack dump. Requires nftables.

use std::{
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    process::Command,
};

use baton_netlink::conntrack;

use crate::lab;

#[test]
fn translated_connections_are_counted_while_they_are_open() {
    lab::run(|lab| {
        let rules = "add table inet t; add chain inet t out { type nat hook output priority -100; }; \
                     add rule inet t out ip daddr 192.0.2.10 dnat ip to 192.0.2.2; \
                     add rule inet t out ip6 daddr 2001:db8::10 dnat ip6 to 2001:db8::2";
        assert!(Command::new("nft").arg(rules).status().unwrap().success());
        let listener = lab.in_peer(|| TcpListener::bind("[::]:80").unwrap());
        let vips: [IpAddr; 2] = ["192.0.2.10".parse().unwrap(), "2001:db8::10".parse().unwrap()];
        let count = || conntrack::count_translated(&vips.into()).unwrap();

        let connections = vips.map(|vip| (TcpStream::connect((vip, 80)).unwrap(), listener.accept().unwrap()));
        UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"not TCP", (vips[0], 9)).unwrap();
        assert_eq!(count(), 2);
        drop(connections);
        lab::wait_until("the connections are closed", || count() == 0);
    });
}
