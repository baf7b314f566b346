//! Connections through `psql`. It runs as the database's user, so peer authentication and that user's
//! password file work.

use async_trait::async_trait;
use baton_host::secrets;

use super::PostgreSql;
use crate::databases::{
    Outcome,
    session::{Connection, Login, QueryError},
    tools::{Stream, Tool, unique_number},
};

/// The owner of a database could otherwise make the superuser call their functions.
const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=0 -c jit=off";
const SETUP: &str = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'idle_session_timeout'";

#[derive(Debug)]
pub(super) struct Client(Stream);

impl PostgreSql {
    pub(super) fn database(&self) -> &str {
        self.spec.parameter("pgdb", "postgres")
    }

    fn psql(&self, database: &str, password: &str) -> Tool {
        self.local_tool("psql", database, password).args(&["-XAxqw", "-F:"])
    }

    fn local_tool(&self, name: &str, database: &str, password: &str) -> Tool {
        self.tool(name, &[])
            .env("PGHOST", self.spec.parameter("pghost", self.spec.parameter("socketdir", "")))
            .env("PGPORT", self.spec.database_port())
            .env("PGDATABASE", database)
            .env("PGAPPNAME", "baton")
            .password("PGPASSWORD", password)
    }

    /// Logs in as the superuser, with `monitor_password` if that works.
    pub(super) async fn connect(&self, database: &str) -> Result<Client, QueryError> {
        let password = self.spec.parameter("monitor_password", "");
        match self.connect_with(database, password).await {
            Err(denied @ QueryError::Denied(_)) if !password.is_empty() => {
                self.connect_with(database, "").await.or(Err(denied))
            }
            result => result,
        }
    }

    async fn connect_with(&self, database: &str, password: &str) -> Result<Client, QueryError> {
        let mut client = Client(self.psql(database, password).env("PGOPTIONS", SESSION_OPTIONS).stream(None).await?);
        match client.execute(SETUP).await {
            Ok(_) => Ok(client),
            Err(QueryError::Disconnected(text)) if self.denies_in_another_language().await => {
                Err(QueryError::Denied(text))
            }
            Err(error) => Err(error),
        }
    }

    /// A translated message cannot be recognized, so any refusal by a server that is ready counts as a denial.
    async fn denies_in_another_language(&self) -> bool {
        let is_english = |locale: String| ["C", "POSIX", "en"].iter().any(|prefix| locale.starts_with(prefix));
        self.local_tool("pg_isready", self.database(), "").run().await.is_ok()
            && self.configured("lc_messages").await.map(is_english) == Ok(false)
    }

    pub(super) async fn run_monitor_sql(&self) -> Result<(), QueryError> {
        let statement = self.spec.parameter("monitor_sql", "");
        self.log_in().await?;
        if statement.is_empty() {
            return Ok(());
        }
        let psql = self.psql(self.spec.parameter("pgdb", "template1"), self.spec.parameter("monitor_password", ""));
        psql.env("PGUSER", self.spec.parameter("monitor_user", ""))
            .args(&["-c", statement])
            .run_client()
            .await
            .map(drop)
    }

    /// Returns a tool that connects to the primary with the replica's credentials. `option` takes the
    /// connection string, to which `more` is added.
    pub(super) async fn remote_tool(&self, name: &str, option: &str, more: &str) -> Outcome<Tool> {
        let (source, password) = without_password(&self.primary_conninfo().await?);
        // Under the node's name, the tool would count as a synchronous replica.
        let source = format!(
            "connect_timeout=5 keepalives_idle=5 keepalives_interval=2 {source} application_name={name} {more}"
        );
        Ok(self.tool(name, &[option, &source]).password("PGPASSWORD", &password))
    }

    pub(super) async fn check_replication_login(&self) -> Result<(), QueryError> {
        self.ask_primary("IDENTIFY_SYSTEM").await.map(drop)
    }

    /// Executes a command of the replication protocol.
    pub(super) async fn ask_primary(&self, command: &str) -> Result<String, QueryError> {
        let psql = self.remote_tool("psql", "-d", "dbname=replication replication=true").await;
        psql.map_err(QueryError::Disconnected)?.args(&["-XAtw", "-c", command]).run_client().await
    }

    /// Returns the connection string with which this node replicates.
    async fn primary_conninfo(&self) -> Outcome<String> {
        if self.is_paf {
            return self.configured("primary_conninfo").await;
        }
        let parameter = |name, default| self.spec.parameter(name, default);
        let host = parameter("master_ip", "");
        let port = self.spec.database_port();
        let user = parameter("repuser", "postgres");
        // The resource agent puts the options between single quotes.
        Ok(format!("host={host} port={port} user={user} {}", parameter("primary_conninfo_opt", "").replace("''", "'")))
    }
}

#[async_trait]
impl Login for PostgreSql {
    async fn log_in(&self) -> Result<Box<dyn Connection>, QueryError> {
        // A session in a template would keep clients from creating databases.
        let database = if self.database() == "template1" { "postgres" } else { self.database() };
        Ok(Box::new(self.connect(database).await?))
    }
}

#[async_trait]
impl Connection for Client {
    async fn execute(&mut self, statement: &str) -> Result<String, QueryError> {
        let marker = unique_number().to_string();
        let input = format!("{statement};\n\\echo {marker} :ERROR\n");
        let output = self.0.converse(&input, |line| line.starts_with(&marker)).await?;
        let (result, has_failed) = output.rsplit_once(&marker).unwrap_or_default();
        if has_failed.trim() == "false" {
            Ok(result.to_owned())
        } else {
            Err(QueryError::Statement(format!("PostgreSQL responded with {}", secrets::quote_output(result.trim()))))
        }
    }
}

/// Splits the password off a connection string, which becomes part of a command line.
fn without_password(connection: &str) -> (String, String) {
    let mut rest = connection;
    let mut others = Vec::new();
    let mut password = String::new();
    while let Some((name, tail)) = rest.split_once('=') {
        let tail = tail.trim_start();
        let is_quoted = tail.starts_with('\'');
        let mut value = String::new();
        let mut letters = tail[usize::from(is_quoted)..].chars();
        while let Some(letter) =
            letters.next().filter(|letter| if is_quoted { *letter != '\'' } else { !letter.is_whitespace() })
        {
            value.extend(if letter == '\\' { letters.next() } else { Some(letter) });
        }
        rest = letters.as_str();
        match name.trim() {
            "password" => password = value,
            name => others.push(format!("{name}={}", tail[..tail.len() - rest.len()].trim_end())),
        }
    }
    (others.join(" "), password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_leaves_the_connection_string() {
        let split = without_password("host=a password = 'x \\' user=y' options='-c a=b'\n");
        assert_eq!(split, ("host=a options='-c a=b'".to_owned(), "x ' user=y".to_owned()));
        assert_eq!(without_password("password=é"), (String::new(), "é".to_owned()));
    }
}
