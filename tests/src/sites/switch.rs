//! Gives the switch of a site its traits.

use std::fmt::Write as _;

use anyhow::{Result, ensure};

use super::{Trait, nft};
use crate::topology::{CLIENT_NETWORK, Lab, VIP4, VIP6, bridge_port};

/// The sets in which the switch records the ports that have done harm.
const OFFENSES: [&str; 3] = ["exceeded_the_arp_rate", "contested_an_address", "used_a_foreign_mac"];

pub fn set_up(lab: &Lab) -> Result<()> {
    let switch = lab.network_faults().switch();
    let mut rules = String::from("iifname @exceeded_the_arp_rate drop\n");
    // The observer's requests are not part of the site.
    writeln!(rules, "ether type arp ether daddr 02:00:00:00:00:{:02x} accept", lab.observer.client_mac[5])?;
    if lab.has(Trait::NoFlooding) {
        lab.network_faults().stop_flooding()?;
    }
    if lab.has(Trait::DistributedGateway) {
        lab.network_faults().distribute_gateway(super::gateway::IPV4);
    }
    if lab.has(Trait::ConflictDetection) {
        writeln!(rules, "arp saddr ip 0.0.0.0 arp daddr ip != {VIP4} add @contested_an_address {{ iifname }}")?;
    }
    for member in lab.voters() {
        let id = member.id;
        let macs =
            format!("{{ 02:00:00:00:00:0{id}, 02:00:00:00:00:6{id}, 02:00:00:01:00:0{id}, 02:00:00:01:03:0{id} }}");
        let ipv4 = format!("{{ 192.0.2.{id}, 192.0.2.2{id}, 192.0.2.5{id}, 192.0.2.6{id}, 10.77.0.{id}, {VIP4} }}");
        let ipv6 = format!("{{ 2001:db8::{id}, 2001:db8::6{id}, fe80::/64, {VIP6} }}");
        for network in lab.networks() {
            let port = bridge_port(&member.name, &network);
            let from = format!("iifname \"{port}\"");
            if lab.has(Trait::CardsOnOneSwitch) || lab.has(Trait::CardsInOneSubnet) {
                switch.ip(&format!("link set {port} master {CLIENT_NETWORK}"))?;
            }
            if lab.has(Trait::ArpSuppression) {
                switch.ip(&format!("link set {port} type bridge_slave proxy_arp_wifi on"))?;
            }
            if lab.has(Trait::ArpInspection) {
                writeln!(
                    rules,
                    "{from} ether type arp limit rate over 15/second burst 15 packets add @exceeded_the_arp_rate {{ iifname }}"
                )?;
            }
            if lab.has(Trait::ArpInspection) || lab.has(Trait::SourceFilter) {
                writeln!(rules, "{from} arp saddr ip != {ipv4} drop")?;
            }
            if lab.has(Trait::SourceFilter) {
                writeln!(rules, "{from} ether saddr != {macs} add @used_a_foreign_mac {{ iifname }} drop")?;
                writeln!(rules, "{from} ip saddr != {ipv4} drop\n{from} ip6 saddr != {ipv6} drop")?;
            }
        }
    }
    if lab.has(Trait::ArpSuppression) {
        // The cache learns from announcements. It does not answer a port with `neigh_suppress`.
        switch.sysctl(&format!("net/ipv4/conf/{CLIENT_NETWORK}/arp_accept"), "1")?;
        switch.ip(&format!(
            "address add 192.0.2.240/24 dev {CLIENT_NETWORK}\nlink set {} type bridge_slave neigh_suppress on",
            bridge_port(&lab.observer.name, CLIENT_NETWORK)
        ))?;
    }
    let sets = OFFENSES.map(|name| format!("set {name} {{ type ifname; flags dynamic; }}\n")).concat();
    nft(
        switch,
        &format!("table bridge site {{\n{sets}chain ports {{ type filter hook prerouting priority 0;\n{rules}}}\n}}\n"),
    )
}

/// Fails if a member has done something that harms it or others on this site.
pub fn ensure_no_offense(lab: &Lab) -> Result<()> {
    for name in OFFENSES {
        let output =
            lab.network_faults().switch().command("nft").args(["list", "set", "bridge", "site", name]).output()?;
        let set = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success() && !set.contains("elements"), "the switch reports an offense: {set}");
    }
    Ok(())
}
