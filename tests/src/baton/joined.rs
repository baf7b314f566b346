//! Forms a cluster as an operator would: `baton cluster init` on the first machine and
//! `baton cluster join` on the others. Only the token is copied between them.

use std::{net::IpAddr, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};

use super::{Baton, CLUSTER, GROUP, configuration_file};
use crate::{
    process::Proc,
    sites::{Trait, hosts},
    topology::{Lab, Machine},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Creates the key and the configuration on all voters.
pub(super) fn form_cluster(lab: &Lab, profile: &str, vips: &[IpAddr], is_network_pair: bool) -> Result<()> {
    let machines: Vec<&Machine> = lab.voters().collect();
    let (first, others) = machines.split_first().context("the lab has no voters")?;
    let mut command = cluster_command(lab, first, &["init", "--name", CLUSTER])?;
    if profile != "default" {
        command.args(["--profile", profile]);
    }
    command.args(["--accept-changes", "--admin-key"]);
    if is_network_pair {
        command.args(["--tie-breaker", "network"]);
    }
    for machine in &machines {
        let backplane: Vec<String> = match machine.client_addresses {
            Some((_, ipv6)) if lab.has(Trait::Ipv6Only) => vec![ipv6.to_string()],
            _ => machine.backplane.iter().map(ToString::to_string).collect(),
        };
        let option = if lab.is_node(machine) { "--node" } else { "--arbiter" };
        command.arg(option).arg(format!("{}={}", machine.name, backplane.join(",")));
    }
    for vip in vips {
        command.arg("--vip").arg(format!("{GROUP}={vip}/{}", lab.prefix_length(*vip)));
    }
    let mut init = Proc::spawn(lab.dir(), &first.ns, "init", command)?;
    let token = wait::until_some(TIMEOUT, "a token", || {
        ensure!(init.is_running(), "`init` exited: {}", init.output());
        Ok(init.output().lines().find_map(|line| Some(line.trim().strip_prefix("baton cluster join ")?.to_owned())))
    })?;
    let join = |machine: &&Machine| {
        let command = cluster_command(lab, machine, &Vec::from_iter(["join"].into_iter().chain(token.split(' '))))?;
        Proc::spawn(lab.dir(), &machine.ns, &format!("join-{}", machine.name), command)
    };
    let joins: Vec<Proc> = others.iter().map(join).collect::<Result<_>>()?;
    for mut process in joins.into_iter().chain([init]) {
        let ended = wait::until(TIMEOUT, "the machines to join", || Ok(!process.is_running()));
        let status = process.terminate(Duration::ZERO)?;
        ensure!(ended.is_ok() && status.success(), "{} failed with {status}: {}", process.name(), process.output());
    }
    Ok(())
}

/// Builds a `baton cluster` command. It overrides the directories, because all machines of a lab
/// share one filesystem.
fn cluster_command(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<Command> {
    let mut command = hosts::command(lab, machine, Baton::binary()?)?;
    command.arg("--config").arg(configuration_file(lab, machine)).arg("cluster").args(arguments);
    for (key, dir) in [("data_dir", "data"), ("run_dir", "run"), ("bpffs", "bpf")] {
        command.arg("--set").arg(format!("{key}={}", Baton::dir(lab, machine).join(dir).display()));
    }
    Ok(command)
}
