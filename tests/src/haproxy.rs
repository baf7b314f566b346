//! Debian's HAProxy on every node, in front of the lab's backends. It binds the VIP even if the
//! node does not have it.

use std::{fmt::Write, fs, process::Command};

use anyhow::{Context, Result};

use crate::{
    http,
    process::Proc,
    topology::{Lab, VIP4},
};

/// HAProxy processes that run until they are dropped.
#[derive(Debug)]
pub struct Proxies {
    _processes: Vec<Proc>,
}

impl Proxies {
    /// Starts one proxy per node.
    pub fn start(lab: &Lab) -> Result<Self> {
        let mut servers = String::new();
        for machine in &lab.backends {
            let (address, _) = machine.client_addresses.context("the backend is not on the client network")?;
            writeln!(servers, "  server {} {address}:{}", machine.name, http::PORT)?;
        }
        let text = format!(
            "defaults\n  mode http\n  timeout connect 1s\n  timeout client 5s\n  timeout server 5s\n\
             frontend vip\n  bind {VIP4}:80\n  default_backend web\nbackend web\n  balance roundrobin\n{servers}"
        );
        let start = |machine: &crate::topology::Machine| {
            // A standby has to bind a VIP that it does not have.
            machine.ns.sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
            let name = format!("haproxy-{}", machine.name);
            let file = lab.dir().path().join(format!("{name}.conf"));
            fs::write(&file, &text)?;
            let mut command = Command::new("haproxy");
            command.arg("-db").arg("-f").arg(&file);
            Proc::spawn(lab.dir(), &machine.ns, &name, command)
        };
        Ok(Self { _processes: lab.nodes.iter().map(start).collect::<Result<_>>()? })
    }
}
