//! Checks the network interfaces: their state, MTU, qdisc, offloads, sysctls and third-party XDP
//! programs.

use super::{Finding, SET_AT_STARTUP};
use baton_config::Config;
use baton_host::causes::causes;
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{Interface, interfaces::xdp_program};
use baton_netlink::{
    RequestSocket, address,
    link::{self, Link},
    offload, sysctl,
};

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let interfaces = match Interfaces::find(config) {
        Ok(interfaces) => interfaces,
        Err(error) => {
            let remedy = "bring the interface up, or correct `backplane`, `interfaces` or `name` in the configuration";
            return vec![Finding::bad("network interfaces", format!("{error:#}"), remedy)];
        }
    };
    let mut found = Vec::new();
    let client_links: Vec<Link> =
        interfaces.client_interfaces.iter().filter_map(|d| check_link(d, "interface", &mut found)).collect();
    let backplane: Vec<Link> =
        interfaces.present_links().filter_map(|d| check_link(d, "backplane", &mut found)).collect();
    found.extend(check_mtu(&client_links, &backplane));
    found.extend(check_leases(config));
    for interface in &interfaces.client_interfaces {
        found.push(check_xdp(interface));
        found.extend(check_lro(interface));
        found.extend(check_sysctls(config, interface));
    }
    found.extend(interfaces.present_links().filter_map(queueing));
    found.extend(super::redundancy::findings(config));
    let remedy = "the agent starts without this link, and uses it when it appears";
    found.extend(
        interfaces.missing_links(config).into_iter().map(|cause| Finding::doubtful("backplane links", cause, remedy)),
    );
    found
}

fn check_link(interface: &Interface, role: &str, found: &mut Vec<Finding>) -> Option<Link> {
    let subject = format!("{role} {}", interface.name);
    let link = RequestSocket::open().and_then(|mut socket| link::by_name(&mut socket, &interface.name));
    match link {
        Ok(link) => {
            found.push(match link.problem() {
                Some(problem) => Finding::bad(subject, problem, format!("ip -brief link show {}", interface.name)),
                None => Finding::good(subject, format!("up, MTU {}", link.mtu)),
            });
            Some(link)
        }
        Err(error) => {
            found.push(Finding::bad(subject, causes(&error), "see `ip -brief link`"));
            None
        }
    }
}

fn check_leases(config: &Config) -> Vec<Finding> {
    let leased = RequestSocket::open().and_then(|mut socket| address::leased(&mut socket)).unwrap_or_default();
    let own = config.me().into_iter().flat_map(|me| me.current_addresses());
    let describe = |ip| {
        Finding::doubtful(
            format!("backplane address {ip}"),
            "it is leased (by DHCP or a router advertisement), and the link is interrupted if it changes or expires",
            "use a static address, or reserve this one in the DHCP server",
        )
    };
    own.filter(|ip| leased.contains(ip)).map(describe).collect()
}

/// Full-size client packets must fit through a link, or a switchover needs the slower tunnel.
fn check_mtu(client_links: &[Link], backplane: &[Link]) -> Vec<Finding> {
    let Some(client_link) = client_links.iter().max_by_key(|l| l.mtu) else { return Vec::new() };
    let narrow = backplane.iter().filter(|link| !link::fits_client_packets(link.mtu, client_link.mtu));
    narrow
        .map(|link| {
            Finding::doubtful(
                format!("MTU of backplane {}", link.name),
                format!(
                    "{} is smaller than the MTU of interface {} ({}), so this link carries forwarded \
                     connections only through the slower tunnel",
                    link.mtu, client_link.name, client_link.mtu
                ),
                format!(
                    "ip link set {} mtu {} (on both nodes; also raise the MTU on the switch)",
                    link.name, client_link.mtu
                ),
            )
        })
        .collect()
}

/// Qdiscs that share a link fairly and ignore packet priorities.
const FAIR_QDISCS: [&str; 4] = ["fq_codel", "fq", "sfq", "cake"];

/// Storage traffic on the backplane must not delay heartbeats.
fn queueing(interface: &Interface) -> Option<Finding> {
    let queueing = RequestSocket::open().and_then(|mut socket| link::qdisc(&mut socket, &interface.name)).ok()??;
    let has_several_queues = std::path::Path::new("/sys/class/net").join(&interface.name).join("queues/tx-1").exists();
    check_qdisc_kind(&interface.name, &queueing, has_several_queues)
}

fn check_qdisc_kind(interface: &str, queueing: &str, has_several_queues: bool) -> Option<Finding> {
    // One qdisc at the root would make all queues share its lock.
    let (before, root) =
        if has_several_queues { ("sysctl net.core.default_qdisc=pfifo_fast; ", "mq") } else { ("", "pfifo_fast") };
    FAIR_QDISCS.contains(&queueing).then(|| {
        Finding::doubtful(
            format!("qdisc of backplane {interface}"),
            format!(
                "{queueing} does not prioritize heartbeats, so leases may expire if replication or backups \
                 saturate the link"
            ),
            format!("{before}tc qdisc replace dev {interface} root {root}"),
        )
    })
}

fn check_xdp(interface: &Interface) -> Finding {
    let subject = format!("XDP on interface {}", interface.name);
    match xdp_program(interface.ifindex) {
        // Baton never attaches an XDP program to a client-facing interface.
        Ok(Some(program)) => Finding::doubtful(
            subject,
            format!(
                "third-party XDP program {program} runs before Baton's gate; packets that it answers or \
                 redirects bypass the gate"
            ),
            format!(
                "inspect it with `bpftool prog show id {program}`; detach it, or make sure that it passes VIP \
                 traffic"
            ),
        ),
        Ok(None) => Finding::good(subject, "no other XDP program is attached"),
        Err(error) => Finding::doubtful(subject, format!("cannot query XDP programs: {error}"), "bpftool net"),
    }
}

fn check_lro(interface: &Interface) -> Option<Finding> {
    // A driver that does not report the flag has no LRO.
    let lro_enabled = offload::lro_enabled(&interface.name).unwrap_or(false);
    lro_enabled.then(|| {
        Finding::doubtful(
            format!("offloads of interface {}", interface.name),
            "large receive offload (LRO) is on; merged packets cannot be forwarded, so switchovers may break \
             connections",
            format!("ethtool -K {} lro off", interface.name),
        )
    })
}

fn sysctl_remedy(finding: &sysctl::Finding) -> String {
    match finding.manual_assignment() {
        Some(assignment) => format!("a container cannot change this, so set `{assignment}` on the host"),
        None => SET_AT_STARTUP.to_owned(),
    }
}

fn check_sysctls(config: &Config, interface: &Interface) -> Vec<Finding> {
    let has_ipv6 = config.shared.vip_addresses().any(|vip| vip.is_ipv6());
    match sysctl::check(&interface.name) {
        Ok(found) => found
            .iter()
            .filter(|f| has_ipv6 || !f.is_for_ipv6())
            .map(|f| Finding::doubtful(format!("sysctls of {}", interface.name), f.to_string(), sysctl_remedy(f)))
            .collect(),
        Err(error) => {
            vec![Finding::doubtful(
                format!("sysctls of {}", interface.name),
                causes(&error),
                "check that /proc/sys/net is readable",
            )]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backplane_with_smaller_mtu_is_reported() {
        let link = |name: &str, mtu| Link {
            index: 1,
            name: name.into(),
            mtu,
            up: true,
            carrier: true,
            running: true,
            ..Link::default()
        };
        let found = check_mtu(&[link("eth0", 9000)], &[link("eth1", 1500), link("eth2", 9000)]);
        assert_eq!(found.len(), 1);
        assert!(found[0].remedy.starts_with("ip link set eth1 mtu 9000"), "{found:?}");
        assert_eq!(check_mtu(&[], &[link("eth1", 1500)]), []);
    }

    #[test]
    fn qdisc_without_priorities_is_reported() {
        for (has_several_queues, remedy) in [(false, "eth1 root pfifo_fast"), (true, "eth1 root mq")] {
            assert!(check_qdisc_kind("eth1", "fq_codel", has_several_queues).unwrap().remedy.contains(remedy));
        }
        // For a multi-queue NIC, the kernel reports only "mq".
        assert!(["pfifo_fast", "mq", "noqueue"].iter().all(|qdisc| check_qdisc_kind("eth1", qdisc, true).is_none()));
    }
}
