//! PostgreSQL clients that verify that no acknowledged transaction is lost.

mod ledger;
mod load;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, bail, ensure};

use self::{ledger::Ledger, load::Load};
use crate::{netns::NetNs, topology::VIP4};

/// Counts the pgbench transactions and compares sums that are equal if all transactions were
/// atomic.
const BALANCE: &str = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts)
AND sum(delta) = (SELECT sum(tbalance) FROM pgbench_tellers) AND sum(delta) = (SELECT sum(bbalance) FROM pgbench_branches)
FROM pgbench_history";

/// Writers that record their acknowledged rows, and a concurrent pgbench load.
#[derive(Debug)]
pub struct Clients {
    ns: NetNs,
    connection: String,
    limit: Duration,
    ledger: Ledger,
    load: Load,
}

impl Clients {
    /// Creates the tables and starts the clients in `ns`. `connect_timeout` limits each connection
    /// attempt, and `timeout` limits every other wait.
    pub fn start(ns: &NetNs, connect_timeout: Duration, timeout: Duration) -> Result<Self> {
        // If a node dies after acknowledging the client's last segment, only keepalives detect it.
        let connection = format!(
            "host={VIP4} user=postgres dbname=postgres connect_timeout={} keepalives_idle=1 keepalives_interval=1 \
             keepalives_count=2 tcp_user_timeout={}",
            connect_timeout.as_secs(),
            connect_timeout.as_millis() + 1_000
        );
        run_on_client(ns, &["pgbench", "--initialize", "--quiet", &connection], timeout)?;
        let tables = "CREATE TABLE ledger (n bigint PRIMARY KEY)";
        sql(ns, &connection, tables, timeout)?;
        let ledger = Ledger::start(ns, &connection, 4);
        let load = Load::start(ns, &connection);
        let clients = Self { ns: ns.clone(), connection, limit: timeout, ledger, load };
        clients.wait_for_progress()?;
        Ok(clients)
    }

    /// Waits until more transactions are acknowledged.
    pub fn wait_for_progress(&self) -> Result<()> {
        self.ledger.wait_for_progress(self.limit)
    }

    /// Checks that every acknowledged row exists, and returns their number.
    pub fn audit(&self) -> Result<usize> {
        let expected = self.ledger.acknowledged();
        let rows = self.sql("SELECT n FROM ledger")?;
        let rows = rows.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>()?;
        let lost: Vec<_> = expected.difference(&rows).collect();
        crate::ensure_safe!(
            lost.is_empty(),
            "{} of {} acknowledged transactions are lost: {lost:?}",
            lost.len(),
            expected.len()
        );
        Ok(expected.len())
    }

    /// Stops pgbench and checks that its transactions are present and complete. Returns the number
    /// that were acknowledged.
    pub fn finish(mut self) -> Result<u64> {
        self.audit()?;
        let processed = self.load.finish()?;
        self.audit()?;
        let balance = self.sql(BALANCE)?;
        let (count, balanced) = balance.split_once('|').context("expected two columns")?;
        ensure!(balanced == "t", "a pgbench transaction is partially applied");
        ensure!(processed > 0 && count.parse::<u64>()? >= processed, "{count} of {processed} transactions are present");
        Ok(processed)
    }

    fn sql(&self, statement: &str) -> Result<String> {
        sql(&self.ns, &self.connection, statement, self.limit)
    }
}

fn sql(ns: &NetNs, connection: &str, statement: &str, timeout: Duration) -> Result<String> {
    let args = ["psql", "-XqAt", "--set=ON_ERROR_STOP=1", "--dbname", connection, "--command", statement];
    run_on_client(ns, &args, timeout)
}

/// Runs a command in the client's namespace and returns its standard output.
fn run_on_client(ns: &NetNs, args: &[&str], timeout: Duration) -> Result<String> {
    let mut command = ns.command("timeout");
    let output = command.arg(timeout.as_secs().to_string()).args(args).output();
    let output = output.with_context(|| format!("cannot run {args:?}"))?;
    if !output.status.success() {
        bail!("{args:?}: {} {}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
