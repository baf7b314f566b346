//! What differs between the databases of the lab.

use std::{env, net::Ipv4Addr, process::Command};

use anyhow::{Context, Result};

use crate::{example, topology::VIP4};

const GUIDE: &str = include_str!("../../../docs/how-to/replicated-databases.md");
pub(super) const PASSWORD: &str = "CHANGE-ME";
/// Names a directory with other builds of PostgreSQL and Valkey, which then replace Debian's servers.
const PREFIX: &str = "BATON_DATABASE_PREFIX";

/// The state after the installation of Debian's package, plus the client's account.
const POSTGRESQL: &str = "export PGHOST=/run/postgresql; rm -rf /etc/postgresql/* /var/lib/postgresql/*
pg_createcluster 15 main --start -- --no-sync --wal-segsize=1
echo 'host all postgres all trust' >>/etc/postgresql/15/main/pg_hba.conf";
const MARIADB: &str = "systemctl start mariadb
mariadb -e 'CREATE DATABASE app; CREATE USER app; GRANT ALL ON app.* TO app'";
const PAF_PARAMETERS: &str = r#"[group.resource.parameters]
bindir = "/usr/lib/postgresql/15/bin"
pgdata = "/etc/postgresql/15/main"
datadir = "/var/lib/postgresql/15/main"
pghost = "/run/postgresql"
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Engine {
    PostgreSql,
    /// PostgreSQL with asynchronous replication under PAF.
    Paf,
    MariaDb,
    Redis,
}

impl Engine {
    pub(super) fn example(self) -> Result<String> {
        with_version(&match self {
            Self::PostgreSql => example::shipped("replicated-postgresql.toml")?
                .replace("db1 db2", "lb1 lb2")
                .replace("192.0.2.20", &VIP4.to_string()),
            Self::Paf => {
                let text = Self::PostgreSql.example()?.replace(":pgsql", ":pgsqlms");
                text.split("[group.resource.parameters]").next().unwrap_or_default().to_owned() + PAF_PARAMETERS
            }
            Self::MariaDb => example::shipped("replicated-mariadb.toml")?,
            Self::Redis if env::var_os(PREFIX).is_some() => example::shipped("redis.toml")?.replace(
                "replicas = true",
                "replicas = true\nparameters = { bin = \"/usr/lib/postgresql/15/bin/valkey-server\" }",
            ),
            Self::Redis => example::shipped("redis.toml")?,
        })
    }

    pub(super) fn preparation(self) -> Result<String> {
        let (installation, heading) = match self {
            Self::PostgreSql | Self::Paf => (POSTGRESQL, "PostgreSQL"),
            Self::MariaDb => (MARIADB, "MariaDB"),
            Self::Redis => ("", "Redis"),
        };
        let block = GUIDE.split_once(&format!("### {heading}\n\n```sh\n")).and_then(|(_, rest)| rest.split_once("```"));
        let paf = format!(
            "echo \"primary_conninfo = 'host={VIP4} user=replicator connect_timeout=2 application_name=$(hostname)'\" >>postgresql.conf"
        );
        let schema = if self == Self::Redis { String::new() } else { self.as_administrator(&self.schema()) };
        let guide = block.context("the guide has no commands")?.0;
        with_version(&[installation, &schema, guide, if self == Self::Paf { &paf } else { "" }].join("\n"))
    }

    /// Returns a shell command that executes statements on the local server.
    pub(super) fn as_administrator(self, statements: &str) -> String {
        let client = match self {
            Self::PostgreSql | Self::Paf => {
                "runuser -u postgres -- psql -XqAt -v ON_ERROR_STOP=1 -h /run/postgresql".to_owned()
            }
            Self::MariaDb => "mariadb -BN app".to_owned(),
            Self::Redis => format!("REDISCLI_AUTH={PASSWORD} redis-cli"),
        };
        format!("{client} <<'END'\n{statements}\nEND")
    }

    pub fn process_name(self) -> &'static str {
        match self {
            Self::PostgreSql | Self::Paf => "postgres",
            Self::MariaDb => "mariadbd",
            Self::Redis if env::var_os(PREFIX).is_some() => "valkey-server",
            Self::Redis => "redis-server",
        }
    }

    pub(super) const fn port(self) -> u16 {
        match self {
            Self::PostgreSql | Self::Paf => 5432,
            Self::MariaDb => 3306,
            Self::Redis => 6379,
        }
    }

    /// Returns the command line of a client that reads statements from its standard input.
    pub fn client(self, host: Ipv4Addr) -> String {
        match self {
            Self::PostgreSql | Self::Paf => {
                format!("/usr/lib/postgresql/15/bin/psql -XqAt -v ON_ERROR_STOP=1 -U postgres -h {host}")
            }
            Self::MariaDb => format!("mariadb --no-defaults -nBN --skip-reconnect --skip-ssl -u app -h {host} app"),
            Self::Redis => format!("redis-cli -e --no-auth-warning -a {PASSWORD} -h {host}"),
        }
    }
}

/// Replaces the version of Debian's PostgreSQL in paths and commands with the one under test.
fn with_version(text: &str) -> Result<String> {
    let Ok(prefix) = env::var(PREFIX) else { return Ok(text.to_owned()) };
    let output = Command::new(format!("{prefix}/bin/postgres")).arg("-V").output().context(PREFIX)?.stdout;
    let major: String = output
        .into_iter()
        .map(char::from)
        .skip_while(|it| !it.is_ascii_digit())
        .take_while(char::is_ascii_digit)
        .collect();
    Ok(text.replace("/15", &format!("/{major}")).replace(" 15 main", &format!(" {major} main")))
}

/// Returns the commands that install the other builds in a machine's root directory.
pub(super) fn additions() -> Result<String> {
    let Ok(prefix) = env::var(PREFIX) else { return Ok(String::new()) };
    let dir = with_version("usr/lib/postgresql/15")?;
    Ok(format!("for dir in {dir} '.{prefix}'; do mkdir -p \"$dir\"; mount -o bind,ro '{prefix}' \"$dir\"; done"))
}
