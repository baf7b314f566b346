//! Says which traits of each site are real, and which the lab imitates.

use baton_lab::sites::Trait::{self, *};

use super::claims::Fidelity::{self, Imitated, Real};

pub fn table(sites: &[(&str, &[Trait])]) -> String {
    let mut rows = vec!["| Site | Real | Imitated |\n| --- | --- | --- |\n".to_owned()];
    for (name, traits) in sites {
        rows.push(format!("| `{name}` | {} | {} |\n", cell(traits, Real), cell(traits, Imitated)));
    }
    rows.concat()
}

fn cell(traits: &[Trait], wanted: Fidelity) -> String {
    let described = traits.iter().copied().map(describe).filter(|(fidelity, _)| *fidelity == wanted);
    described.map(|(_, text)| text).collect::<Vec<_>>().join(", ")
}

const fn describe(site_trait: Trait) -> (Fidelity, &'static str) {
    match site_trait {
        OneInterface => (Real, "one interface"),
        CardsOnOneSwitch => (Real, "two interfaces on one switch"),
        CardsInOneSubnet => (Real, "two interfaces in one subnet"),
        Ipv6Only => (Real, "IPv6 only"),
        BridgeWithGuests => (Real, "bridge with guests"),
        Macvlan => (Real, "macvlan"),
        Docker => (Imitated, "Docker's NAT"),
        HostFirewall => (Real, "nftables firewall"),
        SourceFilter => (Imitated, "source address filter"),
        ArpInspection => (Imitated, "ARP inspection"),
        ArpSuppression => (Imitated, "ARP suppression"),
        NoFlooding => (Imitated, "no flooding of unknown addresses"),
        DistributedGateway => (Imitated, "distributed gateway"),
        RouterPair => (Imitated, "router failover"),
        SlowGateway => (Imitated, "slow gateway"),
        RateLimitedGateway => (Imitated, "rate-limited gateway"),
        ConflictDetection => (Imitated, "conflict detection"),
        Dhcp => (Imitated, "DHCP"),
        UnprivilegedLxc => (Imitated, "unprivileged LXC"),
        DockerCapabilities => (Imitated, "Docker's capabilities"),
        BackportedTcx => (Imitated, "backported TCX, Cilium's program"),
        NoTcx => (Imitated, "no TCX"),
        NoAtomicExchange => (Imitated, "no compare-and-exchange"),
        NoPidfd => (Imitated, "no pidfds"),
        NoRealtime => (Imitated, "no real-time priority"),
        IngressQdisc => (Real, "`ingress` qdisc"),
        ManyInterfaces => (Real, "400 interfaces"),
        Vlan => (Real, "VLAN"),
        Bond => (Real, "active-backup bond"),
        BridgeOnVlanOnBond => (Real, "bridge, VLAN, bond"),
        Vrf => (Real, "VRF"),
        OpenVswitch => (Real, "Open vSwitch"),
        E1000e => (Imitated, "e1000e card"),
        Vmxnet3 => (Imitated, "vmxnet3 card"),
    }
}
