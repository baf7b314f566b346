//! `config/redis.toml`: Pacemaker's agent for Redis on three nodes. What replicas have acknowledged outlives the node that is promoted,
//! and all others follow the next one.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    lock::Exclusive,
    topology::{Spec, VIP4},
    wait,
};

use super::{LIMIT, site::Site};

const CONFIGURATION: &str = "bind 0.0.0.0\nprotected-mode no\ndir /var/lib/redis\nlogfile /var/log/redis/redis-server.log\n\
                             repl-diskless-sync-delay 0\n";

/// What Redis says to a client of the VIP.
fn redis(site: &Site, words: &[&str]) -> Result<Option<String>> {
    let vip = VIP4.to_string();
    site.ask(&[&["redis-cli", "-h", &vip], words].concat())
}

/// What the agents on all nodes have said, for whoever looks why a test failed.
fn logs(site: &mut Site) -> String {
    let agents = (0..3).filter_map(|node| site.node(node).ok()?.run(&["cat", "/run/baton/web@redis.log"]).ok());
    agents.collect::<Vec<_>>().join("\n---\n") + &site.scene.system.logs()
}

/// Writes, and waits until so many replicas have it.
fn write(site: &mut Site, key: &str, replicas: usize) -> Result<()> {
    let replicas = replicas.to_string();
    let written = wait::until(LIMIT, "a write that all replicas have", || {
        let set = redis(site, &["SET", key, "kept"])?;
        Ok(set.as_deref() == Some("OK") && redis(site, &["WAIT", &replicas, "1000"])?.is_some_and(|n| n == replicas))
    });
    written.with_context(|| logs(site))
}

/// Waits until a node replicates from another.
fn follows(site: &mut Site, node: usize, owner: usize) -> Result<()> {
    let (machine, host) = (site.node(node)?, format!("master_host:{}", site.name(owner)));
    let mut last = String::new();
    let followed = wait::until(LIMIT, "a replica to follow the promoted node", || {
        last = machine.run(&["redis-cli", "-s", "/run/redis/redis.sock", "INFO", "replication"]).unwrap_or_default();
        Ok(["role:slave", &host, "master_link_status:up"].iter().all(|words| last.contains(words)))
    });
    followed.with_context(|| format!("{last}\n{}", logs(site)))
}

#[test]
fn redis_replicas_follow_whoever_is_promoted() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for node in 1..=3 {
        writeln!(hosts, "10.77.0.{node} lb{node}")?;
    }
    let spec = Spec { nodes: 3, arbiter: false, ..Spec::usual("redis") };
    let mut site = Site::of(spec, "redis.toml", None, |machines| {
        machines.with_file("/etc/hosts", &hosts).with_file("/etc/redis/redis.conf", CONFIGURATION)
    })?;
    let first = site.owner()?;
    write(&mut site, "one", 2)?;

    // The owner is cut off and killed with all that it ran.
    site.crash(first, "redis-server")?;
    let second = site.scene.served_by_another(first, 50_000_000, LIMIT)?;
    let third = 3 - first - second;
    let read = redis(&site, &["GET", "one"])?;
    baton_lab::ensure_safe!(
        read.as_deref() == Some("kept"),
        "an acknowledged write is lost: {read:?}\n{}",
        logs(&mut site)
    );
    follows(&mut site, third, second)?;
    write(&mut site, "two", 1)?;

    // It comes back as a replica, and has what was written meanwhile.
    site.scene.lab.wires().heal()?;
    follows(&mut site, first, second)?;
    write(&mut site, "three", 2)?;
    ensure!(site.owner()? == second, "it went back by itself");

    // By order it is promoted again.
    site.move_to(first)?;
    follows(&mut site, second, first)?;
    follows(&mut site, third, first)?;
    for key in ["one", "two", "three"] {
        baton_lab::ensure_safe!(redis(&site, &["GET", key])?.as_deref() == Some("kept"), "{key} is lost");
    }
    write(&mut site, "four", 2)?;
    Ok(())
}
