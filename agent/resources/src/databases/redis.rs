//! Redis under `ocf:heartbeat:redis`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_cluster::replication::{Instance, Mode};

use super::{
    Database, Outcome,
    tools::{self, Fields},
};
use crate::ocf::config::Ocf;

/// The primary of a replica that follows none. Redis cannot connect to port 0, and needs no DNS.
const NOBODY: [&str; 3] = ["REPLICAOF", "127.0.0.1", "0"];
/// A pause outlasts every handover, and ends by itself if the agent dies.
const PAUSE_MILLISECONDS: &str = "60000";

#[derive(Debug)]
pub struct Redis(Ocf);

impl Redis {
    /// Returns `None` if the resource agent tunnels the replication, or must choose the primary.
    pub fn of(spec: &Ocf) -> Option<Self> {
        let waits = spec.parameter("wait_last_known_master", "false").to_lowercase();
        let is_plain =
            spec.parameter("tunnel_port_map", "").is_empty() && ["false", "no", "off", "0"].contains(&waits.as_str());
        is_plain.then(|| Self(spec.clone()))
    }

    fn run_file(&self, parameter: &str, default: &str) -> String {
        format!("{}/{}", self.0.parameter("rundir", "/var/run/redis"), self.0.parameter(parameter, default))
    }

    async fn call(&self, words: &[&str]) -> Outcome<String> {
        let read = |default| tokio::fs::read_to_string(self.0.parameter("config", default));
        let settings = match read("/etc/redis.conf").await {
            Ok(settings) => settings,
            Err(_) => read("/etc/redis/redis.conf").await.unwrap_or_default(),
        };
        let password = settings.lines().rev().find_map(|line| line.trim().strip_prefix("requirepass"));
        let password = password.unwrap_or_default().trim().trim_matches('"');
        let socket = self.run_file("socket_name", "redis.sock");
        let client = [self.0.parameter("client_bin", "/usr/bin/redis-cli"), "-s", &socket];
        let output = tools::run("root", &[&client, words].concat(), &[("REDISCLI_AUTH", password)]).await?;
        // The exit code does not reflect the server's errors.
        match output.split_once(' ') {
            Some(("ERR" | "NOAUTH" | "NOPERM" | "LOADING" | "BUSY" | "MISCONF", _)) => {
                Err(format!("Redis responded with {}", baton_host::secrets::quote_output(output.trim())))
            }
            _ => Ok(output),
        }
    }

    async fn info(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.call(&["INFO"]).await?))
    }

    /// Before Redis 6.2, writes cannot be paused, and end only when the gate closes.
    async fn pause(&self, command: &[&str]) -> Outcome {
        match self.call(command).await {
            Err(error)
                if self.info().await?.text("redis_version").split('.').flat_map(str::parse::<u32>).ge([6, 2]) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    async fn setting(&self, name: &str) -> Outcome<String> {
        Ok(self.call(&["CONFIG", "GET", name]).await?.lines().nth(1).unwrap_or_default().to_owned())
    }
}

fn parse(output: &str) -> Outcome<Instance> {
    let info = Fields::parse(output);
    if info.text("loading") != "0" {
        return Err("the server is loading its data".to_owned());
    }
    let has_keys = output.lines().any(|line| line.starts_with("db") && line.contains(":keys="));
    let offset = info.number("master_repl_offset")?;
    let branch = (info.text("master_replid").to_owned(), offset);
    let parent = info
        .number("second_repl_offset")
        .ok()
        .map(|next| (info.text("master_replid2").to_owned(), next.saturating_sub(1)));
    // A branch without writes of its own does not distinguish the server from its parent.
    let tip = parent.clone().filter(|(_, end)| *end == offset).unwrap_or_else(|| branch.clone());
    // Redis counts writes only once it has had a replica, so any data is ahead of none.
    let position = offset + u64::from(has_keys || offset > 0);
    Ok(Instance {
        is_primary: info.text("role") == "master",
        is_following: info.text("master_link_status") == "up",
        received: position,
        applied: position,
        history: parent.into_iter().chain([branch]).collect(),
        tips: if has_keys { [tip].into() } else { BTreeMap::new() },
        mode: Mode::Asynchronous,
        ..Instance::default()
    })
}

#[async_trait]
impl Database for Redis {
    fn pid_file(&self) -> (PathBuf, &'static [&'static str]) {
        (self.run_file("pidfile_name", "redis-server.pid").into(), &["redis-server", "valkey-server", "keydb-server"])
    }

    async fn query(&self) -> Outcome<Instance> {
        parse(&self.call(&["INFO"]).await?)
    }

    fn starts_without_role(&self) -> bool {
        true
    }

    async fn finish_promotion(&self) -> Outcome {
        self.pause(&["CLIENT", "UNPAUSE"]).await
    }

    async fn freeze(&self) -> Outcome<u64> {
        self.pause(&["CLIENT", "PAUSE", PAUSE_MILLISECONDS, "WRITE"]).await?;
        Ok(self.query().await?.received)
    }

    async fn step_down(&self) -> Outcome {
        self.call(&NOBODY).await?;
        self.call(&["CLIENT", "KILL", "TYPE", "normal"]).await?;
        self.pause(&["CLIENT", "UNPAUSE"]).await
    }

    async fn detach_from(&self, node: &str) -> Outcome {
        if self.info().await?.text("master_host") == node {
            self.call(&NOBODY).await?;
        }
        Ok(())
    }

    async fn follow(&self, node: &str) -> Outcome {
        if self.info().await?.text("master_host") == node {
            return Ok(());
        }
        self.call(&["REPLICAOF", node, self.0.parameter("port", "6379")]).await.map(drop)
    }

    /// Redis replaces its snapshot by renaming, so a hard link keeps the previous one.
    async fn rebuild(&self, node: &str) -> Outcome<PathBuf> {
        let dir = self.setting("dir").await?;
        let snapshot = Path::new(&dir).join(self.setting("dbfilename").await?);
        let aside = tools::aside(&snapshot);
        tools::require_space(Path::new(&dir), 2 * self.info().await?.number("used_memory_dataset")?).await?;
        if self.call(&["SAVE"]).await?.trim() != "OK" {
            return Err("Redis cannot save its data; see its log".to_owned());
        }
        tools::run(
            self.0.parameter("user", "redis"),
            &["/bin/ln", "--", &snapshot.to_string_lossy(), &aside.to_string_lossy()],
            &[],
        )
        .await?;
        self.follow(node).await.map(|()| aside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_server_has_diverged_only_if_its_snapshot_is_past_the_promotion() {
        let server = |id: &str, fork: u64, offset: u64| {
            let ids = format!("master_replid:{id}\r\nmaster_replid2:old\r\nsecond_repl_offset:{}", fork + 1);
            parse(&format!("loading:0\r\n{ids}\r\nmaster_repl_offset:{offset}\r\ndb0:keys=1\r\n")).unwrap()
        };
        let primary = server("new", 100, 500);
        assert!(primary.contains(&server("restarted", 100, 100)));
        assert!(!primary.contains(&server("restarted", 101, 101)));
        assert!(!primary.contains(&server("written", 50, 60)));
    }
}
