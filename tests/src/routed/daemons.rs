//! Configures and starts BIRD and FRR. Baton's nodes run the configurations that are shipped.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command, time::Duration};

use anyhow::Result;

use super::{Daemon, NODE_AS, Routing, Sessions, addresses, dir};
use crate::{
    lab_dir::LabDir,
    netns::NetNs,
    process::Proc,
    topology::{VIP4, VIP6},
    wait,
};

const BIRD: &str = include_str!("../../../config/bgp/bird.conf");
const FRR: &str = include_str!("../../../config/bgp/frr.conf");
const ZEBRA: &str = include_str!("../../../config/bgp/zebra.conf");
const FRR_BFD: &str = "bfd\n profile fast\n  receive-interval 50\n  transmit-interval 50\n exit\nexit\n";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A pair of sessions, for IPv4 and IPv6.
pub(super) struct Neighbor {
    pub local: [String; 2],
    pub remote: [String; 2],
    /// The neighbor's AS number.
    pub number: u32,
    pub bfd: bool,
}

pub(super) fn node_configuration(routing: Routing, id: u8, router_as: u32) -> String {
    if !routing.by_address {
        let shipped = if routing.daemon == Daemon::Bird { BIRD } else { FRR };
        let text = shipped.replace("10.1.1.", &format!("10.1.{id}.")).replace("fd01:1:", &format!("fd01:{id}:"));
        let enable = |label| text.replace(&format!("# {label}:"), "").replace(&format!("! {label}:"), "");
        let text = match routing.sessions {
            Sessions::Bfd => enable("BFD"),
            Sessions::SecondUplink => enable("unnumbered").replace("eth0", "up1"),
            Sessions::Ebgp | Sessions::Ibgp => text,
        };
        return text.replace("65001", &router_as.to_string());
    }
    let neighbor = Neighbor { local: addresses(1, id, 2), remote: addresses(1, id, 1), number: router_as, bfd: true };
    let text = router_configuration(routing.daemon, NODE_AS, &[neighbor]);
    match routing.daemon {
        Daemon::Bird => format!(
            "{text}protocol direct {{ ipv4 {{ import where net = {VIP4}/32; }}; ipv6 {{ import where net = {VIP6}/128; }}; }}\n"
        ),
        Daemon::Frr => format!(
            "{text} address-family ipv4 unicast\n  redistribute connected route-map vip4\n exit-address-family\n \
             address-family ipv6 unicast\n  redistribute connected route-map vip6\n exit-address-family\nexit\n\
             ip prefix-list vip permit {VIP4}/32\nipv6 prefix-list vip permit {VIP6}/128\n\
             route-map vip4 permit 1\n match ip address prefix-list vip\n\
             route-map vip6 permit 1\n match ipv6 address prefix-list vip\n"
        ),
    }
}

/// Returns a configuration with the default hold time, in which equal routes share the traffic.
pub(super) fn router_configuration(daemon: Daemon, own_as: u32, neighbors: &[Neighbor]) -> String {
    let id = neighbors.first().map_or("", |neighbor| &neighbor.local[0]);
    let sessions = neighbors.iter().flat_map(|n| [(n, 0, "ipv4"), (n, 1, "ipv6")]);
    let sessions = sessions.map(|(Neighbor { local, remote, number, bfd }, at, family)| {
        let (local, remote) = (&local[at], &remote[at]);
        let reflector = match daemon {
            _ if *number != own_as => String::new(),
            Daemon::Bird => "direct; rr client; ".to_owned(),
            Daemon::Frr => {
                format!("  neighbor {remote} route-reflector-client\n  neighbor {remote} next-hop-self force\n")
            }
        };
        // If both ends connect simultaneously, BIRD drops the routes that it has kept for a graceful restart.
        let passive = if local < remote { "passive; " } else { "" };
        match daemon {
            Daemon::Bird => format!(
                "protocol bgp {{ local {local} as {own_as}; neighbor {remote} as {number}; bfd {}; {passive}\
                 error wait time 1, 1; connect delay time 1; connect retry time 1; \
                 {reflector}{family} {{ import all; export all; next hop self; }}; }}\n",
                if *bfd { "on" } else { "off" }
            ),
            Daemon::Frr => format!(
                " neighbor {remote} remote-as {number}\n neighbor {remote} timers connect 1\n{} \
                 address-family {family} unicast\n  neighbor {remote} activate\n{reflector} exit-address-family\n",
                if *bfd {
                    format!(" neighbor {remote} bfd\n neighbor {remote} bfd profile fast\n")
                } else {
                    String::new()
                }
            ),
        }
    });
    let head = match daemon {
        Daemon::Bird => format!(
            "router id {id};\nprotocol device {{}}\nprotocol bfd {{ interface \"*\" {{ interval 50 ms; multiplier 3; }}; }}\n\
             protocol kernel {{ ipv4 {{ export where source = RTS_BGP; }}; merge paths on; }}\n\
             protocol kernel {{ ipv6 {{ export where source = RTS_BGP; }}; merge paths on; }}\n"
        ),
        Daemon::Frr => format!(
            "router bgp {own_as}\n bgp router-id {id}\n no bgp ebgp-requires-policy\n no bgp default ipv4-unicast\n \
             bgp bestpath as-path multipath-relax\n"
        ),
    };
    head + &sessions.collect::<String>()
}

/// Returns a router's side of an unnumbered session, which follows [`router_configuration`].
pub(super) fn unnumbered_session(daemon: Daemon, own_as: u32, interface: &str) -> String {
    let activate =
        |family| format!(" address-family {family} unicast\n  neighbor {interface} activate\n exit-address-family\n");
    match daemon {
        Daemon::Bird => format!(
            "protocol bgp {{ local as {own_as}; neighbor fe80::2 as {NODE_AS}; interface \"{interface}\"; \
             ipv4 {{ import all; export none; extended next hop on; }}; ipv6 {{ import all; export none; }}; }}\n"
        ),
        Daemon::Frr => format!(
            " neighbor {interface} interface v6only remote-as {NODE_AS}\n{}{}",
            activate("ipv4"),
            activate("ipv6")
        ),
    }
}

/// Starts the daemons of one machine. The one that speaks BGP is the last.
pub(super) fn start(lab_dir: &LabDir, routing: Routing, name: &str, ns: &NetNs, text: &str) -> Result<Vec<Proc>> {
    let dir = dir(lab_dir, name);
    fs::create_dir(&dir)?;
    // FRR's daemons run as their own user.
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
    if routing.daemon == Daemon::Bird {
        fs::write(dir.join("bird.conf"), text)?;
        return Ok(vec![start_bird(lab_dir, name, ns, &[])?]);
    }
    let daemons = [("zebra", ZEBRA), ("bfdd", FRR_BFD), ("bgpd", text)];
    let start = |(daemon, text): (&str, &str)| {
        fs::write(dir.join(format!("{daemon}.conf")), text)?;
        start_frr(lab_dir, name, ns, daemon)
    };
    daemons.into_iter().filter(|(daemon, _)| *daemon != "bfdd" || routing.has_bfd()).map(start).collect()
}

/// Starts the daemon that speaks BGP for a graceful restart.
pub(super) fn restart(lab_dir: &LabDir, daemon: Daemon, name: &str, ns: &NetNs) -> Result<Proc> {
    match daemon {
        Daemon::Bird => start_bird(lab_dir, name, ns, &["-R"]),
        Daemon::Frr => start_frr(lab_dir, name, ns, "bgpd"),
    }
}

fn start_bird(lab_dir: &LabDir, name: &str, ns: &NetNs, options: &[&str]) -> Result<Proc> {
    let (dir, mut command) = (dir(lab_dir, name), Command::new("bird"));
    command.args(options).arg("-d").arg("-c").arg(dir.join("bird.conf")).arg("-s").arg(dir.join("bird.ctl"));
    Proc::spawn(lab_dir, ns, &format!("bird-{name}"), command)
}

fn start_frr(lab_dir: &LabDir, name: &str, ns: &NetNs, daemon: &str) -> Result<Proc> {
    let dir = dir(lab_dir, name);
    let file = |extension: &str| dir.join(format!("{daemon}.{extension}"));
    let mut command = Command::new(format!("/usr/lib/frr/{daemon}"));
    command.arg("-f").arg(file("conf")).arg("-i").arg(file("pid")).arg("-z").arg(dir.join("zserv"));
    command.arg("--vty_socket").arg(&dir).args(["-P", "0", "--log", "stdout"]);
    if daemon == "bfdd" {
        command.arg("--bfdctl").arg(dir.join("bfdctl"));
    }
    let process = Proc::spawn(lab_dir, ns, &format!("{daemon}-{name}"), command)?;
    wait::until(START_TIMEOUT, &format!("{daemon} to start on {name}"), || Ok(file("vty").exists()))?;
    Ok(process)
}
