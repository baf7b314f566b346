//! What differs between the databases of the lab.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use crate::{example, topology::VIP4};

const GUIDE: &str = include_str!("../../../docs/how-to/replicated-databases.md");
pub(super) const PASSWORD: &str = "CHANGE-ME";

/// The state after the installation of Debian's package, plus the client's table and account.
const POSTGRESQL: &str = "pg_dropcluster 15 main || true; pg_createcluster 15 main --start -- --no-sync --wal-segsize=1
echo 'host all postgres all trust' >>/etc/postgresql/15/main/pg_hba.conf
runuser -u postgres -- psql -c 'CREATE TABLE ledger (n bigint)'";
const MARIADB: &str = "systemctl start mariadb
mariadb -e 'CREATE DATABASE app; CREATE TABLE app.ledger (n bigint PRIMARY KEY); CREATE USER app; GRANT ALL ON app.* TO app'";
const PAF_PARAMETERS: &str = r#"[group.resource.parameters]
bindir = "/usr/lib/postgresql/15/bin"
pgdata = "/etc/postgresql/15/main"
datadir = "/var/lib/postgresql/15/main"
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
        Ok(match self {
            Self::PostgreSql => example::shipped("replicated-postgresql.toml")?
                .replace("db1 db2", "lb1 lb2")
                .replace("192.0.2.20", &VIP4.to_string()),
            Self::Paf => {
                let text = Self::PostgreSql.example()?.replace(":pgsql", ":pgsqlms");
                text.split("[group.resource.parameters]").next().unwrap_or_default().to_owned() + PAF_PARAMETERS
            }
            Self::MariaDb => example::shipped("replicated-mariadb.toml")?,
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
        Ok([installation, block.context("the guide has no commands")?.0, if self == Self::Paf { &paf } else { "" }]
            .join("\n"))
    }

    pub(super) const fn process_name(self) -> &'static str {
        match self {
            Self::PostgreSql | Self::Paf => "postgres",
            Self::MariaDb => "mariadbd",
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
    pub(super) fn client(self, host: Ipv4Addr) -> String {
        match self {
            Self::PostgreSql | Self::Paf => {
                format!("/usr/lib/postgresql/15/bin/psql -XqAt -v ON_ERROR_STOP=1 -U postgres -h {host}")
            }
            Self::MariaDb => format!("mariadb --no-defaults -nBN --skip-reconnect --skip-ssl -u app -h {host} app"),
            Self::Redis => format!("redis-cli -e --no-auth-warning -a {PASSWORD} -h {host}"),
        }
    }
}
