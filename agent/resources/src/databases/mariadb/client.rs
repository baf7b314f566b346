//! Connections through the `mariadb` client, which finds credentials in the usual option files.

use async_trait::async_trait;
use baton_config::SecretText;
use baton_host::secrets;

use super::MariaDb;
use crate::databases::{
    session::{Connection, Login, QueryError},
    tools::{Stream, Tool, unique_number},
};

const OPTIONS: [&str; 9] = [
    "--protocol=socket",
    "--host=localhost",
    "--batch",
    "--skip-table",
    "--column-names",
    "--vertical",
    "--unbuffered",
    "--force",
    "--skip-reconnect",
];
/// Turning off the binary log also proves that the account is an administrator's.
const SETUP: &str = "SET sql_log_bin = 0, sql_mode = '', autocommit = 1, lock_wait_timeout = 3, max_statement_time = 0, \
    wait_timeout = 3600";

/// The ways to log in, in the order in which they are tried.
#[derive(Clone, Copy, Debug)]
pub(super) enum Account {
    Root,
    Replication,
}

#[derive(Debug)]
pub(super) struct Client {
    stream: Stream,
    password: SecretText,
    pub account: Account,
}

impl MariaDb {
    pub(super) fn user(&self) -> &str {
        self.spec.parameter("replication_user", "root")
    }

    pub(super) fn password(&self) -> &str {
        self.spec.parameter("replication_passwd", "")
    }

    pub(super) fn port(&self) -> &str {
        self.spec.database_port()
    }

    pub(super) fn socket(&self) -> String {
        format!("--socket={}", self.spec.parameter("socket", "/var/run/mysqld/mysqld.sock"))
    }

    /// Returns the TLS files of the replication, each with the suffix of its option.
    pub(super) fn tls_files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let files = ["ca", "cert", "key"]
            .map(|name| (name, self.spec.parameter(&format!("replication_master_ssl_{name}"), "")));
        files.into_iter().filter(|(_, file)| !file.is_empty())
    }

    pub(super) fn with_replication_account(&self, tool: Tool) -> Tool {
        tool.args(&[format!("--user={}", self.user())]).password("MYSQL_PWD", self.password())
    }

    fn client_tool(&self, account: Account) -> Tool {
        let tool = Tool::new("root", &[&self.program("mariadb")]);
        match account {
            Account::Root => tool,
            Account::Replication => self.with_replication_account(tool.args(&["--no-defaults"])),
        }
    }

    pub(super) async fn connect(&self) -> Result<Client, QueryError> {
        match self.connect_as(Account::Root).await {
            Err(denied @ QueryError::Denied(_)) => self.connect_as(Account::Replication).await.or(Err(denied)),
            result => result,
        }
    }

    async fn connect_as(&self, account: Account) -> Result<Client, QueryError> {
        let stream = self.client_tool(account).args(&OPTIONS).args(&[self.socket()]).stream(None).await?;
        let mut client = Client { stream, password: SecretText(self.password().to_owned()), account };
        client.execute(SETUP).await.map_err(QueryError::at_login)?;
        Ok(client)
    }

    /// Logs in to the primary as the replica would.
    pub(super) async fn check_replication_login(&self, host: &str) -> Result<(), QueryError> {
        let mut options = vec![format!("--host={host}"), format!("--port={}", self.port())];
        options.extend(self.tls_files().map(|(name, file)| format!("--ssl-{name}={file}")));
        let tool = self.client_tool(Account::Replication).args(&options).args(&["--connect-timeout=2", "-e", "DO 0"]);
        tool.run_client().await.map(drop)
    }
}

#[async_trait]
impl Login for MariaDb {
    async fn log_in(&self) -> Result<Box<dyn Connection>, QueryError> {
        Ok(Box::new(self.connect().await?))
    }
}

/// Whether a line is an error of the client itself, such as "ERROR 2013 (HY000) at line 7: Lost connection".
fn is_disconnection(line: &str) -> bool {
    const CONNECTION_KILLED: &str = "ERROR 1927";
    line.starts_with("ERROR 20") || line.starts_with(CONNECTION_KILLED)
}

#[async_trait]
impl Connection for Client {
    async fn execute(&mut self, statement: &str) -> Result<String, QueryError> {
        let number = unique_number();
        let last = format!("done: {number}");
        let input = format!("{statement};\nSELECT {number} AS done;\n");
        let output = self.stream.converse(&input, |line| line == last || is_disconnection(line)).await?;
        // An error can quote a part of its statement.
        let known = [super::quote(&self.password.0), self.password.0.clone()];
        let redact = |text: &str| secrets::redact_values(&known, text);
        match output.lines().rfind(|line| line.starts_with("ERROR ")) {
            Some(error) if is_disconnection(error) => Err(QueryError::Disconnected(redact(error))),
            // The line number would make each repetition look like a new error.
            Some(error) => Err(QueryError::Statement(redact(error.split_once(": ").map_or(error, |(_, text)| text)))),
            None => Ok(output),
        }
    }
}
