//! A backplane over WireGuard, whose interfaces have no Ethernet header.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use baton_lab::{
    lock::Exclusive,
    process::Proc,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    trial::Fault,
    wait,
};

use super::{TIMEOUT, default_agents, fail_over};

const SOCKETS: &str = "/run/wireguard";

fn shell(lab: &Lab, member: &Machine, script: &str) -> Result<()> {
    let output = member.ns.command("sh").args(["-ec", script]).current_dir(lab.dir().path()).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Moves a member's backplane address into a tunnel over its link.
fn start_tunnel(lab: &Lab, member: &Machine) -> Result<Proc> {
    let (id, address, mut command) = (member.id, member.backplane[0], Command::new("wireguard-go"));
    fs::create_dir_all(SOCKETS)?;
    member.ns.mount_privately(lab.dir().path(), Path::new(SOCKETS))?;
    command.args(["--foreground", &format!("wg{id}")]);
    let process = Proc::spawn(lab.dir(), &member.ns, &format!("wireguard-{id}"), command)?;
    wait::until(TIMEOUT, "WireGuard to start", || Ok(lab.dir().path().join(format!("wg{id}.sock")).exists()))?;
    shell(
        lab,
        member,
        &format!(
            "wg genkey | tee {id}.key | wg pubkey >{id}.pub; wg set wg{id} listen-port 51820 private-key {id}.key"
        ),
    )?;
    member.ns.ip(&format!(
        "address flush dev bp0\naddress add 172.16.0.{id}/24 dev bp0\naddress add {address}/24 dev wg{id}\nlink set wg{id} up\n"
    ))?;
    Ok(process)
}

// Support: networks, real: WireGuard
// Tested: Failover with a backplane over `wireguard-go`.
// Not tested: The kernel's driver.
#[test]
fn heartbeats_and_the_log_reach_an_arbiter_through_a_tunnel() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { backplanes: 1, ..Spec::standard("wireguard") })?.with_client_link();
    let lab = &builder.lab;
    let _tunnels = lab.voters().map(|member| start_tunnel(lab, member)).collect::<Result<Vec<_>>>()?;
    for member in lab.voters() {
        for Machine { id, backplane, .. } in lab.voters().filter(|peer| peer.id != member.id) {
            let peer = format!("$(cat {id}.pub) endpoint 172.16.0.{id}:51820 allowed-ips {}", backplane[0]);
            shell(lab, member, &format!("wg set wg{} peer {peer}", member.id))?;
        }
    }
    let mut scene = builder.start(Box::new(default_agents()))?;
    [Fault::Kill, Fault::CutOff, Fault::Move].into_iter().try_for_each(|fault| fail_over(&mut scene, fault).map(drop))
}
