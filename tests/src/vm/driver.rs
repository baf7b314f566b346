//! The guest side of [`super::steer`]: a gate that is controlled by line-based commands, and a TCP
//! echo server.
//!
//! No agent runs, so the lease and the peer's state are set to outlast any test.

use std::{
    io::{BufRead, Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
    thread,
};

use anyhow::{Context, Result, bail};
use baton_ebpf::steering::mac_number;
use baton_host::clock;
use baton_kernel::{self as kernel, Chain, Interface, Kernel, KernelConfig, LinkConfig, LinkHook, PeerPath, VipRow};
use baton_types::{gate::GateRole, ids::VoterId};

use crate::topology::Mac;

/// One hour.
const LONG_NS: u64 = 3_600_000_000_000;
/// The slot of the only group.
const SLOT: u32 = 1;

/// This node's identity, and the interfaces to which the gate attaches.
#[derive(Clone, Debug)]
pub struct GateSetup {
    /// This voter's ID, 1 or 2. The peer has the other one.
    pub me: VoterId,
    pub client_interface: String,
    /// The backplane interface.
    pub link: String,
    /// The peer's MAC address on the backplane.
    pub peer_mac: Mac,
    pub vip: Ipv4Addr,
}

/// Attaches the gate without any VIP, and executes commands from standard input. Each response
/// starts with the number of its command.
///
/// The commands are `vip` (adds the VIP to the gate), `counters`, and
/// `role EPOCH owner|steer|drain|receive|closed`.
pub fn gate(setup: &GateSetup) -> Result<()> {
    let kernel = kernel::attach(&config(setup)?)?;
    let tables = kernel.tables();
    let peer = other(setup.me);
    tables.control().lease_end.store(clock::now() + LONG_NS);
    let row = tables.peer(peer);
    row.host_seen.store(clock::now());
    row.links[0].mac.store(mac_number(setup.peer_mac));
    let ifindex = index(&setup.link)?;
    tables.steering().set_path(peer, Some(PeerPath { ifindex, peer_mac: setup.peer_mac, own_mac: mac(&setup.link)? }));
    println!("0 attached");
    for (number, line) in std::io::stdin().lock().lines().enumerate() {
        let response = execute(&kernel, setup, &line?).unwrap_or_else(|error| format!("error: {error:#}"));
        println!("{} {response}", number + 1);
    }
    Ok(())
}

fn execute(kernel: &Kernel, setup: &GateSetup, line: &str) -> Result<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["vip"] => {
            let row = VipRow { address: IpAddr::V4(setup.vip), slot: SLOT, ifindex: index(&setup.client_interface)? };
            kernel.set_vips(&[row])?;
        }
        ["role", epoch, role] => {
            let peer = other(setup.me);
            let role = match role {
                "owner" => GateRole::Owner { steer: None },
                "steer" => GateRole::Owner { steer: Some(peer) },
                "drain" => GateRole::Drain { to: peer },
                "receive" => GateRole::Receive { from: peer },
                "closed" => GateRole::Closed,
                _ => bail!("unknown role: {role}"),
            };
            kernel.tables().gates().set(SLOT, epoch.parse()?, role);
        }
        ["counters"] => {
            let counted = kernel.tables().gates().counters(SLOT).context("no such slot")?;
            return Ok(format!("{} {} {}", counted.steered, counted.bounced, counted.taken));
        }
        _ => bail!("unknown command: {line}"),
    }
    Ok("done".into())
}

/// Serves TCP on all addresses. Each connection gets one greeting byte, followed by an echo of its
/// input.
pub fn serve(greeting: u8, port: u16) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).context("cannot listen")?;
    println!("listening");
    for stream in listener.incoming() {
        // Ignore the error if a client disconnects early.
        thread::spawn(move || stream.and_then(|stream| echo(stream, greeting)).ok());
    }
    Ok(())
}

fn echo(mut stream: TcpStream, greeting: u8) -> std::io::Result<()> {
    stream.write_all(&[greeting])?;
    let mut buffer = vec![0; 64 << 10];
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok(()),
            length => stream.write_all(&buffer[..length])?,
        }
    }
}

fn other(me: VoterId) -> VoterId {
    VoterId(3 - me.0.clamp(1, 2))
}

fn index(device: &str) -> Result<u32> {
    let text = std::fs::read_to_string(format!("/sys/class/net/{device}/ifindex"));
    Ok(text.with_context(|| format!("no interface {device}"))?.trim().parse()?)
}

fn mac(device: &str) -> Result<Mac> {
    let text = std::fs::read_to_string(format!("/sys/class/net/{device}/address"));
    parse_mac(text.with_context(|| format!("no interface {device}"))?.trim())
}

/// Parses a MAC address such as `52:54:00:00:00:01`.
pub fn parse_mac(text: &str) -> Result<Mac> {
    let bytes = text.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect::<Result<Vec<_>, _>>()?;
    Mac::try_from(bytes).map_err(|_odd| anyhow::anyhow!("{text} is not a valid MAC address"))
}

fn config(setup: &GateSetup) -> Result<KernelConfig> {
    let device = |name: &str| Ok::<_, anyhow::Error>(Interface { ifindex: index(name)?, name: name.to_owned() });
    Ok(KernelConfig {
        cluster: "vm".into(),
        cluster_id: 1,
        node: format!("node{}", setup.me.0),
        bpffs: "/sys/fs/bpf".into(),
        me: setup.me,
        voters: vec![VoterId(1), VoterId(2)],
        key: [1, 2],
        other_key: None,
        port: 7420,
        incarnation: 1,
        links: vec![LinkConfig { interface: device(&setup.link)?, hook: LinkHook::Tc }],
        client_interfaces: vec![device(&setup.client_interface)?],
        others: Vec::new(),
        vips: Vec::new(),
        macs: Vec::new(),
        chain: Chain::Auto,
        realtime: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_addresses_are_parsed() {
        assert_eq!(parse_mac("52:54:00:00:0a:ff").unwrap(), [0x52, 0x54, 0, 0, 10, 255]);
        assert!(parse_mac("52:54").is_err() && parse_mac("").is_err());
        assert_eq!((other(VoterId(1)), other(VoterId(2))), (VoterId(2), VoterId(1)));
    }
}
