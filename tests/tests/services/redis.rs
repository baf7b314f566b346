//! `config/redis.toml`: the OCF agent for Redis on three nodes. Writes that the replicas
//! acknowledged survive the loss of the primary, and all nodes replicate from the next primary.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    topology::{Spec, VIP4},
    wait,
};

use super::{TIMEOUT, site::Site};

const CONFIGURATION: &str = "bind 0.0.0.0\nprotected-mode no\ndir /var/lib/redis\nlogfile /var/log/redis/redis-server.log\n\
                             repl-diskless-sync-delay 0\n";

/// Runs `redis-cli` against the VIP.
fn redis(site: &Site, arguments: &[&str]) -> Result<Option<String>> {
    let vip = VIP4.to_string();
    site.run_on_client(&[&["redis-cli", "-h", &vip], arguments].concat())
}

/// Returns the logs of all nodes, for a failure message.
fn logs(site: &mut Site) -> String {
    let agents = (0..3).filter_map(|node| site.node(node).ok()?.run(&["cat", "/run/baton/web@redis.log"]).ok());
    agents.collect::<Vec<_>>().join("\n---\n") + &site.scene.system.logs()
}

/// Writes a key and waits until this number of replicas has acknowledged it.
fn write(site: &mut Site, key: &str, replicas: usize) -> Result<()> {
    let replicas = replicas.to_string();
    let written = wait::until(TIMEOUT, "a write that all replicas have", || {
        let set = redis(site, &["SET", key, "kept"])?;
        Ok(set.as_deref() == Some("OK") && redis(site, &["WAIT", &replicas, "1000"])?.is_some_and(|n| n == replicas))
    });
    written.with_context(|| logs(site))
}

/// Waits until a node replicates from another.
fn wait_for_replication(site: &mut Site, node: usize, owner: usize) -> Result<()> {
    let (machine, host) = (site.node(node)?, format!("master_host:{}", site.name(owner)));
    let mut last = String::new();
    let followed = wait::until(TIMEOUT, "a replica to follow the promoted node", || {
        last = machine.run(&["redis-cli", "-s", "/run/redis/redis.sock", "INFO", "replication"]).unwrap_or_default();
        Ok(["role:slave", &host, "master_link_status:up"].iter().all(|arguments| last.contains(arguments)))
    });
    followed.with_context(|| format!("{last}\n{}", logs(site)))
}

#[test]
fn redis_replicas_follow_the_promoted_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for node in 1..=3 {
        writeln!(hosts, "10.77.0.{node} lb{node}")?;
    }
    let spec = Spec { nodes: 3, arbiter: false, ..Spec::standard("redis") };
    let mut site = Site::with_spec(spec, &crate::example::shipped("redis.toml")?, None, |machines| {
        machines.with_file("/etc/hosts", &hosts).with_file("/etc/redis/redis.conf", CONFIGURATION)
    })?;
    let first = site.owner()?;
    write(&mut site, "one", 2)?;

    for node in (0..3).filter(|node| *node != first) {
        Baton::wait_until_eligible(&site.scene.lab, &site.scene.lab.nodes[first], GROUP, site.name(node))?;
    }
    // Cut off the owner and kill its agent and Redis.
    site.crash(first, "redis-server")?;
    let second = site.scene.wait_for_other_owner(first, 50_000_000, TIMEOUT)?;
    let third = 3 - first - second;
    let read = redis(&site, &["GET", "one"])?;
    baton_lab::ensure_safe!(
        read.as_deref() == Some("kept"),
        "an acknowledged write is lost: {read:?}\n{}",
        logs(&mut site)
    );
    wait_for_replication(&mut site, third, second)?;
    write(&mut site, "two", 1)?;

    // The old owner returns as a replica and catches up.
    site.scene.lab.network_faults().heal()?;
    wait_for_replication(&mut site, first, second)?;
    write(&mut site, "three", 2)?;
    ensure!(site.owner()? == second, "the group failed back automatically");

    // A planned move promotes the old owner again.
    site.move_to(first)?;
    wait_for_replication(&mut site, second, first)?;
    wait_for_replication(&mut site, third, first)?;
    for key in ["one", "two", "three"] {
        baton_lab::ensure_safe!(redis(&site, &["GET", key])?.as_deref() == Some("kept"), "{key} is lost");
    }
    write(&mut site, "four", 2)?;
    Ok(())
}
