//! Redis or Valkey, with the parameters of `ocf:heartbeat:redis`. That resource agent misreads a quoted
//! password, and starts the server in whatever role its file names, so Baton starts the server itself.

mod audit;
mod client;
mod configuration;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use baton_host::{files::parent_dir, tasks::spawn_blocking};
use baton_replication::{Instance, Mode};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use self::{
    client::quote,
    configuration::{Configuration, DATA_FILES},
};
use super::{
    Daemon, Database, Outcome, Server, Start,
    audit::Audit,
    copies,
    data_dir::Layout,
    session::{Login as _, QueryError, Sessions},
    tools::{Fields, Tool},
    transfer::Source,
};
use crate::{ResourceInfo, ocf::config::Ocf};

/// Makes a server the replica of none. Redis cannot connect to port 0, and needs no DNS.
const FOLLOW_NONE: &str = "REPLICAOF 127.0.0.1 0";
/// A pause outlasts every handover, and ends by itself if the agent dies.
const PAUSE: &str = "CLIENT PAUSE 60000 WRITE";
/// The server writes its PID file before it loads its data.
const PID_FILE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct Redis {
    spec: Ocf,
    sessions: Sessions,
    /// The number of other nodes.
    replicas: usize,
}

impl Redis {
    /// Returns `None` if the resource agent tunnels the replication, or must choose the primary.
    pub(super) fn of(info: &ResourceInfo, spec: &Ocf, sessions: Sessions) -> Option<Self> {
        if !spec.parameter("tunnel_port_map", "").is_empty() || spec.is_enabled("wait_last_known_master") {
            return None;
        }
        Some(Self { spec: spec.clone(), sessions, replicas: info.peers.0.len() })
    }

    fn run_dir(&self) -> &str {
        self.spec.parameter("rundir", "/var/run/redis")
    }

    fn socket(&self) -> String {
        format!("{}/{}", self.run_dir(), self.spec.parameter("socket_name", "redis.sock"))
    }

    async fn configuration(&self) -> Configuration {
        let spec = self.spec.clone();
        let dir = PathBuf::from(self.run_dir());
        let read = move || {
            let default =
                if Path::new("/etc/redis.conf").is_file() { "/etc/redis.conf" } else { "/etc/redis/redis.conf" };
            Configuration::read(spec.parameter("config", default), dir)
        };
        spawn_blocking(read).await.unwrap_or_default()
    }

    async fn call(&self, command: &str) -> Outcome<String> {
        Ok(self.sessions.control.execute(self, command).await?)
    }

    async fn info(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.call("INFO").await?))
    }

    /// Before Redis 6.2, writes cannot be paused, and end only when the gate closes.
    async fn pause(&self, command: &str) -> Outcome {
        match self.call(command).await {
            Err(error)
                if self.info().await?.text("redis_version").split('.').flat_map(str::parse::<u32>).ge([6, 2]) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Writes a snapshot, which can take longer than the session allows.
    async fn save(&self) -> Outcome {
        while self.info().await?.text("rdb_bgsave_in_progress") == "1" {
            sleep(POLL_INTERVAL).await;
        }
        let saved = self.log_in().await?.execute("SAVE").await;
        saved.map(drop).map_err(|error| format!("cannot save the data ({error}); see the server's log"))
    }

    fn follow_command(&self, host: &str) -> String {
        format!("REPLICAOF {} {}", quote(host.as_bytes()), quote(self.spec.database_port().as_bytes()))
    }

    /// With `appendonly`, the server would ignore a snapshot that is its only data, and start empty. A
    /// snapshot is also a valid append-only file.
    async fn seed_append_only_file(&self) -> Outcome {
        let configuration = self.configuration().await;
        if !configuration.is_append_only() {
            return Ok(());
        }
        let script = r#"cd "$1"; if [ -s "$2" ] && [ ! -e "$4" ] && [ ! -e "$3/$4.manifest" ]; then
            cp -- "$2" "$4.new"; sync -- "$4.new"; mv -- "$4.new" "$4"; fi"#;
        let tool = Tool::script(self.spec.database_user(), script, &[&configuration.dir.to_string_lossy()]);
        tool.args(&configuration.data_files()).run().await.map(drop)
    }

    /// Moves the files of a stopped server into a new directory.
    async fn move_files(&self, aside: &Path) -> Outcome {
        let configuration = self.configuration().await;
        let script =
            r#"cd "$1"; to=$2; shift 2; mkdir "$to"; for file; do [ ! -e "$file" ] || mv -- "$file" "$to"; done"#;
        let dirs = [parent_dir(aside), aside].map(Path::to_string_lossy);
        let files = configuration.data_files();
        Tool::script(self.spec.database_user(), script, &[]).args(&dirs).args(&files).run().await.map(drop)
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
    let position = offset.saturating_add(u64::from(has_keys || offset > 0));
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
    fn daemon(&self) -> Daemon {
        let pid_file = Path::new(self.run_dir()).join(self.spec.parameter("pidfile_name", "redis-server.pid"));
        Daemon { pid_file, names: &["redis-server", "valkey-server", "keydb-server"], stop_signal: Signal::TERM }
    }

    async fn layout(&self) -> Layout {
        let configuration = self.configuration().await;
        let path = configuration.dir.join(configuration.value("dbfilename", "dump.rdb"));
        Layout { path, user: self.spec.database_user().to_owned(), essential: None, workspace: "", logs: "" }
    }

    async fn query(&self) -> Outcome<Instance> {
        parse(&self.call("INFO").await?)
    }

    async fn has_contents(&self) -> Outcome<bool> {
        Ok(!self.query().await?.tips.is_empty())
    }

    async fn check_login(&self) -> Result<(), QueryError> {
        self.log_in().await.map(drop)
    }

    fn login_advice(&self) -> &'static str {
        "Check `maxclients`, and run `CONFIG REWRITE` if the configuration file lacks the current password"
    }

    async fn audit_settings(&self, own: &Instance) -> Outcome<Audit> {
        audit::settings(self, own).await
    }

    async fn begin_start(&self) -> Outcome<Start> {
        let user = self.spec.database_user();
        let create = r#"mkdir -p "$2"; chown -h "$1" "$2"; ! command -v restorecon || restorecon -R "$2""#;
        Tool::script("root", create, &[user, self.run_dir()]).run().await?;
        self.seed_append_only_file().await?;
        let program = self.spec.parameter("bin", "/usr/bin/redis-server");
        Tool::script(
            user,
            r#"cd "$1"; shift; exec "$@""#,
            &[self.run_dir(), program, &self.configuration().await.file],
        )
        .args(&["--daemonize", "yes", "--unixsocket", &self.socket()])
        .args(&["--pidfile", &self.daemon().pid_file.to_string_lossy(), "--replicaof", "127.0.0.1", "0"])
        .run()
        .await?;
        let until = Instant::now() + PID_FILE_TIMEOUT;
        while self.daemon().process().await.is_none() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
        Ok(Start::Done)
    }

    async fn check_restart(&self, is_primary: bool) -> Outcome {
        if !is_primary {
            return Ok(());
        }
        let will_load_log = self.configuration().await.is_append_only();
        if will_load_log && self.info().await?.text("aof_enabled") != "1" {
            return Err("the server would start without its data; run `CONFIG SET appendonly yes` first".to_owned());
        }
        let configuration = self.configuration().await;
        let dir = tokio::fs::canonicalize(&configuration.dir).await.unwrap_or_default();
        let files = DATA_FILES.map(|(name, default)| (name, configuration.value(name, default)));
        for (name, configured) in files.into_iter().chain([("dir", dir.to_string_lossy().into_owned())]) {
            let reply = self.call(&format!("CONFIG GET {name}")).await?;
            if reply.split_once('\n').is_some_and(|(_, running)| running != configured) {
                return Err(format!("the server could start without its data, because `{name}` has changed"));
            }
        }
        Ok(())
    }

    async fn stop_for_restart(&self, server: &Server) -> Outcome {
        self.save().await?;
        server.stop().await
    }

    fn overwrites_replicas(&self) -> bool {
        true
    }

    async fn promote(&self) -> Outcome {
        self.call("REPLICAOF NO ONE").await?;
        self.pause("CLIENT UNPAUSE").await
    }

    async fn freeze(&self) -> Outcome<u64> {
        self.pause(PAUSE).await?;
        Ok(self.query().await?.received)
    }

    async fn step_down(&self, _server: &Server) -> Outcome {
        self.call(FOLLOW_NONE).await?;
        self.call("CLIENT KILL TYPE normal").await?;
        self.pause("CLIENT UNPAUSE").await
    }

    async fn detach_from(&self, hosts: &[String]) -> Outcome {
        if hosts.contains(&self.info().await?.text("master_host").to_owned()) {
            self.call(FOLLOW_NONE).await?;
        }
        Ok(())
    }

    async fn follow(&self, host: &str) -> Outcome {
        if self.info().await?.text("master_host") == host {
            return Ok(());
        }
        self.call(&self.follow_command(host)).await.map(drop)
    }

    async fn replication_error(&self) -> Option<String> {
        let info = self.info().await.ok()?;
        if info.text("master_sync_in_progress") == "1" {
            return Some("it is receiving a full copy".to_owned());
        }
        Some(format!("it has no link to {} port {}", info.text("master_host"), info.text("master_port")))
    }

    async fn rebuild(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>> {
        let layout = self.layout().await;
        let aside = copies::next(layout.clone()).await?;
        if source.discards_data {
            server.kill().await?;
            self.move_files(&aside).await?;
            return copies::delete(&aside).await.map(|()| None);
        }
        if server.process().await.is_none() {
            return self.move_files(&aside).await.map(|()| Some(aside));
        }
        let own_bytes = self.info().await?.number("used_memory_dataset")?;
        source.make_room(&layout, own_bytes + own_bytes.max(source.bytes)).await?;
        self.save().await?;
        // Redis replaces its snapshot by renaming, so a hard link keeps the previous one.
        Tool::new(&layout.user, &["/bin/ln", "--", &layout.path.to_string_lossy(), &aside.to_string_lossy()])
            .run()
            .await?;
        // A promotion changes the replication ID, which forces a full copy.
        let mut connection = self.log_in().await?;
        for command in ["MULTI", "REPLICAOF NO ONE", &self.follow_command(&source.host), "EXEC"] {
            connection.execute(command).await?;
        }
        Ok(Some(aside))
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
