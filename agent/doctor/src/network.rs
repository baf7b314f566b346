//! The devices: are they there and up, is the backplane as wide as the front, and what of others' sits before the gate?

use super::{BY_ITSELF, Finding};
use baton_config::Config;
use baton_host::causes::causes;
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{Device, probe};
use baton_netlink::{
    RequestSocket,
    link::{self, Link},
    offload, sysctl,
};

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let interfaces = match Interfaces::find(config) {
        Ok(interfaces) => interfaces,
        Err(error) => {
            let next = "bring the interface up, or correct `backplane`, `interfaces` or `name` in the configuration";
            return vec![Finding::bad("network interfaces", format!("{error:#}"), next)];
        }
    };
    let mut found = Vec::new();
    let fronts: Vec<Link> = interfaces.fronts.iter().filter_map(|d| look(d, "interface", &mut found)).collect();
    let backplane: Vec<Link> = interfaces.links.iter().filter_map(|d| look(d, "backplane", &mut found)).collect();
    found.extend(width(&fronts, &backplane));
    for device in &interfaces.fronts {
        found.push(before_the_gate(device));
        found.extend(merging(device));
        found.extend(settings(&sysctl::FRONT, device, BY_ITSELF));
    }
    found.extend(interfaces.links.iter().filter_map(queueing));
    found.extend(spares(config));
    if !fronts.is_empty() {
        // Without a front nothing is steered.
        for device in &interfaces.links {
            found.extend(settings(
                &sysctl::BACKPLANE,
                device,
                "set it with sysctl, and make it persistent in /etc/sysctl.d",
            ));
        }
    }
    found
}

fn look(device: &Device, what: &str, found: &mut Vec<Finding>) -> Option<Link> {
    let thing = format!("{what} {}", device.name);
    let link = RequestSocket::open().and_then(|mut socket| link::by_name(&mut socket, &device.name));
    match link {
        Ok(link) => {
            found.push(match link.complaint() {
                Some(complaint) => Finding::bad(thing, complaint, format!("ip -brief link show {}", device.name)),
                None => Finding::good(thing, format!("up, MTU {}", link.mtu)),
            });
            Some(link)
        }
        Err(error) => {
            found.push(Finding::bad(thing, causes(&error), "see `ip -brief link`"));
            None
        }
    }
}

/// Whole packets of the front have to pass the backplane, or a planned move breaks connections.
fn width(fronts: &[Link], backplane: &[Link]) -> Vec<Finding> {
    let Some(front) = fronts.iter().max_by_key(|l| l.mtu) else { return Vec::new() };
    let narrow = backplane.iter().filter(|link| link.mtu < front.mtu);
    narrow
        .map(|link| {
            Finding::doubtful(
                format!("MTU of backplane {}", link.name),
                format!(
                    "{} is smaller than the MTU of interface {} ({}), so switchovers cannot forward \
                     connections over this link",
                    link.mtu, front.name, front.mtu
                ),
                format!(
                    "ip link set {} mtu {} (on both nodes; also raise the MTU on the switch)",
                    link.name, front.mtu
                ),
            )
        })
        .collect()
}

/// Queues that share a link fairly, whatever a packet's priority.
const FAIR: [&str; 4] = ["fq_codel", "fq", "sfq", "cake"];

/// Storage traffic on the backplane must not hold up heartbeats.
fn queueing(device: &Device) -> Option<Finding> {
    let queueing = RequestSocket::open().and_then(|mut socket| link::queueing(&mut socket, &device.name)).ok()??;
    late(&device.name, &queueing)
}

fn late(device: &str, queueing: &str) -> Option<Finding> {
    FAIR.contains(&queueing).then(|| {
        Finding::doubtful(
            format!("qdisc of backplane {device}"),
            format!(
                "{queueing} does not prioritize heartbeats, so leases may expire if replication or backups \
                 saturate the link"
            ),
            format!("tc qdisc replace dev {device} root pfifo_fast"),
        )
    })
}

/// What there is one of, and two would be better.
fn spares(config: &Config) -> Vec<Finding> {
    let mut found = Vec::new();
    let voters = config.shared.voters.values();
    if voters.clone().count() > 1 && voters.clone().all(|voter| voter.links.len() < 2) {
        found.push(Finding::doubtful(
            "backplane links",
            "only one link; if its switch fails, all nodes lose their leases and stop serving",
            "for redundancy, add a second `backplane` address on another switch to each member; the \
             client-facing network will do",
        ));
    }
    let on_the_front = voters.filter(|voter| !voter.front.is_empty() || voter.asks.is_some()).count();
    if on_the_front == 2 && !config.shared.groups.is_empty() {
        // As the nodes call it, which is a guess.
        let device = config.shared.voters.values().find_map(|voter| voter.front.first()).map_or("eth0", String::as_str);
        found.push(Finding::note(
            "VIP reachability probe",
            "the two nodes probe each other; while one is down, VIP reachability is not verified",
            format!(
                "to let an arbiter probe, connect it to the client-facing network and set `probe_interface = \
                 \"{device}\"` in its [[voter]] section"
            ),
        ));
    }
    found
}

fn before_the_gate(device: &Device) -> Finding {
    let thing = format!("XDP on interface {}", device.name);
    match probe::xdp_program(device.ifindex) {
        // Baton itself attaches none to a front.
        Ok(Some(program)) => Finding::doubtful(
            thing,
            format!(
                "third-party XDP program {program} runs before Baton's gate; packets that it answers or \
                 redirects bypass the gate"
            ),
            format!(
                "inspect it with `bpftool prog show id {program}`; detach it, or make sure that it passes VIP \
                 traffic"
            ),
        ),
        Ok(None) => Finding::good(thing, "no other XDP program is attached"),
        Err(error) => Finding::doubtful(thing, format!("cannot query XDP programs: {error}"), "bpftool net"),
    }
}

fn merging(device: &Device) -> Option<Finding> {
    // A driver that does not say has none.
    let merges = offload::merges_received(&device.name).unwrap_or(false);
    merges.then(|| {
        Finding::doubtful(
            format!("offloads of interface {}", device.name),
            "large receive offload (LRO) is on; merged packets cannot be forwarded, so switchovers may break \
             connections",
            format!("ethtool -K {} lro off", device.name),
        )
    })
}

fn settings(requirements: &'static [sysctl::Requirement], device: &Device, next: &str) -> Vec<Finding> {
    match sysctl::check(requirements, &device.name) {
        Ok(found) => found
            .iter()
            .map(|f| Finding::doubtful(format!("sysctls of {}", device.name), f.to_string(), next))
            .collect(),
        Err(error) => {
            vec![Finding::doubtful(
                format!("sysctls of {}", device.name),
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
    fn a_backplane_that_is_narrower_than_the_front_is_found() {
        let link = |name: &str, mtu| Link {
            index: 1,
            name: name.into(),
            mtu,
            up: true,
            carrier: true,
            running: true,
            ..Link::default()
        };
        let found = width(&[link("eth0", 9000)], &[link("eth1", 1500), link("eth2", 9000)]);
        assert_eq!(found.len(), 1);
        assert!(found[0].next.starts_with("ip link set eth1 mtu 9000"), "{found:?}");
        assert_eq!(width(&[], &[link("eth1", 1500)]), []);
    }

    #[test]
    fn a_queue_without_priorities_is_found() {
        assert!(late("eth1", "fq_codel").is_some_and(|found| found.next.contains("eth1 root pfifo_fast")));
        // Of a NIC with several queues the kernel tells no more.
        assert!(["pfifo_fast", "mq", "noqueue"].iter().all(|well| late("eth1", well).is_none()));
    }
}
