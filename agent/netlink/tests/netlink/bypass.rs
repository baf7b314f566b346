//! Tests of the routing rules that keep a connection in transit.

use baton_netlink::{RequestSocket, bypass};

use crate::lab;

#[test]
fn the_rule_of_a_connection_precedes_the_local_table_and_leaves_no_trace() {
    lab::run(|_| {
        for (family, client, server) in
            [("-4", "198.51.100.2:4000", "192.0.2.10:80"), ("-6", "[2001:db8:1::2]:4000", "[2001:db8::10]:80")]
        {
            let client = client.parse().unwrap();
            let server = server.parse().unwrap();
            let rules = || lab::ip(&format!("{family} -details rule"));
            let before = rules();
            let mut socket = RequestSocket::open().unwrap();
            bypass::add(&mut socket, client, server).unwrap();
            bypass::put_first(&mut socket, server.is_ipv6()).unwrap();
            assert!(rules().lines().next().unwrap().contains("sport 4000"), "{}", rules());
            bypass::delete(&mut socket, client, server).unwrap();
            assert_eq!(rules(), before);
        }
    });
}
