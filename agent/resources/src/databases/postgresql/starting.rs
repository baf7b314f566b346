//! Prepares a stopped server for its resource agent.

use super::{PostgreSql, cluster_state, limits::Limit};
use crate::databases::{Outcome, Server, Start, tools::Tool};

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
        tool.args(&split_options(self.spec.parameter(self.options_parameter(), "")))
    }

    /// Returns the value with which the server would start. This fails if the configuration is invalid.
    pub(super) async fn configured(&self, name: &str) -> Outcome<String> {
        Ok(self.postgres(&["-C", name]).run().await?.lines().last().unwrap_or_default().to_owned())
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
        for Limit { name, on_primary, .. } in self.lowered_limits(&control).await.unwrap_or_default() {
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

/// Splits and unquotes options like the shell to which `pg_ctl` passes them, but expands nothing.
fn split_options(options: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut letters = options.chars().peekable();
    while let Some(letter) = letters.next() {
        if quote.is_none() && letter.is_ascii_whitespace() {
            words.extend(word.take());
            continue;
        }
        let text = word.get_or_insert_default();
        match (quote, letter) {
            (None, '"' | '\'') => quote = Some(letter),
            (None, '\\') => text.extend(letters.next()),
            (Some('"'), '\\') => text.push(letters.next_if(|next| "\"\\$`".contains(*next)).unwrap_or(letter)),
            (Some(open), _) if open == letter => quote = None,
            _ => text.push(letter),
        }
    }
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_option_is_one_word() {
        assert_eq!(split_options(r#" -c a="%m \"x\" \y"  -h ''"#), ["-c", r#"a=%m "x" \y"#, "-h", ""]);
        assert_eq!(split_options(r"'a \b' c\ d"), [r"a \b", "c d"]);
        assert!(split_options(" ").is_empty());
    }
}
