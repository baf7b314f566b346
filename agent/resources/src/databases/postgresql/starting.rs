//! Prepares a stopped server for its resource agent.

use super::{PostgreSql, cluster_state};
use crate::databases::{Outcome, Server, Start, tools::Tool};

/// The settings that must not be lower on a standby than on its primary, and their names in the
/// control file.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
];

pub(super) struct Limit {
    pub name: &'static str,
    on_primary: u64,
}

impl PostgreSql {
    /// Returns the resource agent's parameter for the options of the server.
    fn options_parameter(&self) -> &'static str {
        if self.is_paf { "start_opts" } else { "start_opt" }
    }

    /// Returns the server's program, with the configuration that the resource agent gives it.
    fn postgres(&self, mode: &[&str]) -> Tool {
        let mut tool = self.tool("postgres", mode).args(&["-D", self.spec.parameter("pgdata", &self.data_dir)]);
        if let Some(file) = self.spec.parameters.get("config") {
            tool = tool.args(&["-c", &format!("config_file={file}")]);
        }
        tool.args(&self.spec.parameter(self.options_parameter(), "").split_whitespace().collect::<Vec<_>>())
    }

    /// Returns the value with which the server would start. This fails if the configuration is invalid.
    pub(super) async fn configured(&self, name: &str) -> Outcome<String> {
        Ok(self.postgres(&["-C", name]).run().await?.lines().last().unwrap_or_default().to_owned())
    }

    pub(super) async fn lowered_limits(&self) -> Outcome<Vec<Limit>> {
        let control = self.control_data().await?;
        let mut lowered = Vec::new();
        for (name, recorded) in LIMITS {
            let on_primary = control.number(recorded)?;
            if self.configured(name).await?.parse::<u64>().is_ok_and(|own| own < on_primary) {
                lowered.push(Limit { name, on_primary });
            }
        }
        Ok(lowered)
    }

    /// Starts and stops the server as a primary without clients. The failing archive command keeps all WAL.
    pub(super) async fn run_alone(&self, server: &Server) -> Outcome {
        self.script(r#"rm -f -- "$1/standby.signal""#, &[&self.data_dir]).await?;
        let options = ["-c", "archive_mode=on", "-c", "archive_command=false", "template1"];
        self.postgres(&["--single"]).args(&options).run_exclusively(server).await
    }

    pub(super) async fn prepare_standby(&self) -> Outcome<Start> {
        let control = self.control_data().await?;
        let mut options = self.spec.parameter(self.options_parameter(), "").to_owned();
        // The configuration may include files that the resource agent has yet to create.
        for Limit { name, on_primary } in self.lowered_limits().await.unwrap_or_default() {
            options += &format!(" -c {name}={on_primary}");
        }
        if !self.is_paf {
            // The lock stands for a comparison of the data, which Baton makes itself.
            self.script(r#"rm -f -- "$1""#, &[&self.agent_file("PGSQL.lock")]).await?;
        } else if !cluster_state(&control).starts_with("shut down") {
            // PAF starts only a server that has shut down cleanly.
            self.script(r#"touch -- "$1/standby.signal""#, &[&self.data_dir]).await?;
            let log = format!("{}/baton-recovery.log", self.data_dir);
            let dir = self.spec.parameter("pgdata", &self.data_dir);
            self.tool("pg_ctl", &["start", "-D", dir, "-o", &options, "-l", &log, "-w", "-t", "86400"]).run().await?;
            self.tool("pg_ctl", &["stop", "-D", &self.data_dir, "-m", "fast", "-w"]).run().await?;
        }
        Ok(Start::ByAgent(vec![(self.options_parameter(), options)]))
    }
}
