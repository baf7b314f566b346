//! The default gateway of a site, and a client behind it.

use std::{io::Read as _, net::Ipv4Addr, thread, time::Duration};

use anyhow::{Context as _, Result};
use socket2::Socket;

use super::{Trait, nft};
use crate::{
    netns::NetNs,
    oracle::Sampler,
    topology::{Lab, Machine},
    wire,
};

/// The addresses of the lab's second client.
pub const IPV4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 202);
pub const IPV6: &str = "2001:db8::ca";
const DELAY: Duration = Duration::from_millis(60);

pub struct Gateway {
    pub remote: NetNs,
    _slow_replies: Option<Sampler<()>>,
}

impl Gateway {
    pub fn start(lab: &Lab) -> Result<Self> {
        let machine = lab.clients.get(1).context("a site needs a second client as its gateway")?;
        let ns = &machine.ns;
        let remote = lab.machine_behind(ns, "wan", "remote")?;
        ns.ip("address add 203.0.113.1/24 dev wan\naddress add 2001:db8:1::1/64 dev wan")?;
        remote.ip("address add 203.0.113.10/24 dev eth0\nroute add default via 203.0.113.1\n\
                   address add 2001:db8:1::10/64 dev eth0 nodad\nroute add default via 2001:db8:1::1")?;
        ns.sysctl("net/ipv4/ip_forward", "1")?;
        ns.sysctl("net/ipv6/conf/all/forwarding", "1")?;
        if lab.has(Trait::RateLimitedGateway) {
            let limit = |member: &Machine| {
                format!(
                    "arp operation request arp saddr ether 02:00:00:00:00:{:02x} arp daddr ip {IPV4} \
                     limit rate over 1/second burst 1 packets drop\n",
                    member.id
                )
            };
            let limits: String = lab.voters().map(limit).collect();
            nft(ns, &format!("table arp site {{ chain input {{ type filter hook input priority 0;\n{limits}}}\n}}\n"))?;
        }
        let slow_replies = if lab.has(Trait::SlowGateway) { Some(reply_slowly(machine)?) } else { None };
        Ok(Self { remote, _slow_replies: slow_replies })
    }
}

/// Answers ARP in place of the gateway's kernel.
fn reply_slowly(gateway: &Machine) -> Result<Sampler<()>> {
    gateway.ns.sysctl("net/ipv4/conf/front0/arp_ignore", "8")?;
    let senders: Vec<_> = (1..=99).map(|host| [192, 0, 2, host].into()).chain([Ipv4Addr::UNSPECIFIED.into()]).collect();
    let senders = [senders, Lab::vips().to_vec()].concat();
    let mut socket = Socket::from(gateway.ns.run(move || wire::open_packet_socket(&senders))??);
    socket.set_read_timeout(Some(DELAY))?;
    let mac = gateway.client_mac;
    Sampler::start(&gateway.ns, Duration::ZERO, move || {
        let mut frame = [0; 42];
        let is_request = socket.read(&mut frame).ok()? == frame.len() && frame[12..14] == [8, 6] && frame[21] == 1;
        if is_request && frame[38..] == IPV4.octets() {
            let reply = [&frame[6..12], &mac, &frame[12..21], &[2], &mac, &IPV4.octets(), &frame[22..32]].concat();
            let socket = socket.try_clone().ok()?;
            thread::spawn(move || {
                thread::sleep(DELAY);
                socket.send(&reply)
            });
        }
        None
    })
}
