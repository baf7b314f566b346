//! The lab's binary inside a guest. It acts as init with the control server, as the probe
//! responder, as the service of a site, as the ledger service or its client, or as a resource without an agent.

#![forbid(unsafe_code)]

use std::{net::IpAddr, path::Path};

use anyhow::{Context as _, Result};
use baton_lab::{
    responder,
    sites::service,
    vm::{drbd, init, nfs},
};

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args[..] {
        // The kernel passes unknown command-line parameters to init, so PID 1 ignores its
        // arguments.
        [verb, node, vips @ ..] if verb == "respond" && std::process::id() != 1 => {
            let vips = vips
                .iter()
                .map(|vip| vip.parse())
                .collect::<Result<Vec<IpAddr>, _>>()
                .context("invalid VIP address")?;
            responder::serve_forever(&vips, node.parse()?)
        }
        [verb, resource] if verb == "drbd" && std::process::id() != 1 => drbd::commands::serve(resource),
        [verb, device] if verb == "nfs" && std::process::id() != 1 => nfs::commands::serve(device),
        [verb, file] if verb == "ledger" && std::process::id() != 1 => drbd::ledger::serve(Path::new(file)),
        [verb, file] if verb == "ledger-client" && std::process::id() != 1 => {
            drbd::ledger::write_locally(Path::new(file))
        }
        [verb, node] if verb == "site-service" && std::process::id() != 1 => service::serve_forever(node.parse()?),
        _ => init::main(),
    }
}
