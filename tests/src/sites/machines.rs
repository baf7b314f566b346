//! Gives the members of a site their traits, if they are namespaces.
//!
//! Member N has the host number N. Its second card has 2N, its next lease 5N, and its guest 6N.

use std::fs;

use anyhow::Result;

use super::{Client, Trait, gateway, nft, service::PORT};
use crate::{
    baton::Baton,
    netns::NetNs,
    topology::{Lab, Machine, VIP4, VIP6},
};

const LEASE: &str = "valid_lft 3600 preferred_lft 3600";

/// Adds the clients that run on the member, and returns the namespace of its service.
pub fn set_up(lab: &Lab, member: &Machine, clients: &mut Vec<Client>) -> Result<NetNs> {
    let Machine { ns, id, name, .. } = member;
    let host = lab.node(name);
    let mut service = ns.clone();
    // This is systemd's default.
    ns.sysctl("net/ipv4/conf/all/rp_filter", "2")?;
    if host.is_some() {
        clients.push(Client { name: name.clone(), ns: ns.clone(), host });
        if lab.has(Trait::BridgeWithGuests) || lab.has(Trait::Macvlan) {
            clients.push(Client { name: format!("the guest of {name}"), ns: add_guest(lab, member)?, host });
        }
        if lab.has(Trait::Docker) {
            let [server, client] = add_containers(lab, member)?;
            clients.push(Client { name: format!("the container on {name}"), ns: client, host });
            service = server;
        }
        if lab.has(Trait::Dhcp) {
            ns.ip(&format!("address change 192.0.2.{id}/24 dev front0 {LEASE}"))?;
        }
    }
    if lab.has(Trait::Ipv6Only) {
        ns.ip(&format!("address del 192.0.2.{id}/24 dev front0\nroute add default via {}", gateway::IPV6))?;
    } else {
        ns.ip(&format!("route add default via {}", gateway::IPV4))?;
    }
    if lab.has(Trait::CardsInOneSubnet) {
        ns.ip(&format!("address flush dev bp0\naddress add 192.0.2.2{id}/24 dev bp0"))?;
    }
    if lab.has(Trait::HostFirewall) {
        let rules = format!(
            "table inet site {{ chain input {{ type filter hook input priority 0; policy drop;
                ct state established,related accept
                iif lo accept
                icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
                ct state invalid drop
                meta l4proto vrrp accept
                udp dport 7420 accept
                tcp dport {{ 7420, 7421, {PORT} }} accept
            }}\n}}\n"
        );
        nft(ns, &rules)?;
    }
    Ok(service)
}

/// Puts a bridge or a macvlan in the place of the client card, and connects a guest beside it.
fn add_guest(lab: &Lab, member: &Machine) -> Result<NetNs> {
    let Machine { ns, id, name, .. } = member;
    ns.ip(&format!(
        "address flush dev front0\nlink set front0 down\nlink set front0 name card address 02:00:00:01:03:0{id} up"
    ))?;
    let guest;
    if lab.has(Trait::Macvlan) {
        guest = NetNs::new(lab.dir().path().join(format!("{name}-guest.net")))?;
        ns.ip(&format!(
            "link add front0 link card type macvlan mode bridge\n\
             link add eth0 link card type macvlan mode bridge\nlink set eth0 netns {}",
            guest.path().display()
        ))?;
    } else {
        guest = lab.machine_behind(ns, "vnet0", &format!("{name}-guest"))?;
        ns.ip("link add front0 type bridge\nlink set card master front0\nlink set vnet0 master front0")?;
    }
    for (ns, interface, host) in [(ns, "front0", id.to_string()), (&guest, "eth0", format!("6{id}"))] {
        ns.ip(&format!(
            "link set {interface} address 02:00:00:00:00:{host:0>2} up\naddress add 192.0.2.{host}/24 dev {interface}\n\
             address add 2001:db8::{host}/64 dev {interface} nodad"
        ))?;
    }
    Ok(guest)
}

/// Imitates Docker's bridge and rules. Returns the container with the published port, and another one.
fn add_containers(lab: &Lab, member: &Machine) -> Result<[NetNs; 2]> {
    let ns = &member.ns;
    ns.ip("link add docker0 up type bridge\naddress add 172.17.0.1/16 dev docker0")?;
    ns.sysctl("net/ipv4/ip_forward", "1")?;
    let container = |host: u8| -> Result<NetNs> {
        let container = lab.machine_behind(ns, &format!("veth{host}"), &format!("{}-container{host}", member.name))?;
        ns.ip(&format!("link set veth{host} master docker0"))?;
        container.ip(&format!("address add 172.17.0.{host}/16 dev eth0\nroute add default via 172.17.0.1"))?;
        Ok(container)
    };
    let publish = format!("fib daddr type local tcp dport {PORT} dnat to 172.17.0.2");
    let rules = format!(
        "table ip docker {{
            chain arriving {{ type nat hook prerouting priority -100; {publish}; }}
            chain created {{ type nat hook output priority -100; {publish}; }}
            chain leaving {{ type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade; }}
            chain routed {{ type filter hook forward priority 0; policy drop;
                ct state established,related accept
                iifname {{ docker0, front0 }} accept
                ct status dnat accept
            }}
        }}\n"
    );
    nft(ns, &rules)?;
    Ok([container(2)?, container(3)?])
}

/// Makes a node that has lost its power forget what only its kernel knew.
pub fn boot(lab: &Lab, node: &Machine) -> Result<()> {
    let Machine { ns, id, .. } = node;
    for interface in ["front0", "lo"] {
        for vip in [VIP4.to_string(), VIP6.to_string()] {
            ns.run_with_input("ip", &["address", "flush", "dev", interface, "to", &vip], "")?;
        }
    }
    ns.ip("neighbour flush all")?;
    for volatile in [Baton::bpffs(lab, node).join("baton"), Baton::dir(lab, node).join("run")] {
        if volatile.exists() {
            fs::remove_dir_all(volatile)?;
        }
    }
    if lab.has(Trait::Dhcp) {
        ns.ip(&format!(
            "address del 192.0.2.{id}/24 dev front0\naddress add 192.0.2.5{id}/24 dev front0 {LEASE}\n\
             route replace default via {} dev front0",
            gateway::IPV4
        ))?;
    }
    Ok(())
}
