//! Clients of PostgreSQL behind the VIP, which know what they were promised.

mod ledger;
mod load;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, bail, ensure};

use self::{ledger::Ledger, load::Load};
use crate::{netns::NetNs, topology::VIP4};

/// Sums that are equal while no transaction is there by half, and how many there are.
const BALANCE: &str = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts)
AND sum(delta) = (SELECT sum(tbalance) FROM pgbench_tellers) AND sum(delta) = (SELECT sum(bbalance) FROM pgbench_branches)
FROM pgbench_history";

/// Writers of rows that are remembered once they are acknowledged, and pgbench beside them.
#[derive(Debug)]
pub struct Clients {
    ns: NetNs,
    connection: String,
    limit: Duration,
    ledger: Ledger,
    load: Load,
}

impl Clients {
    /// Makes their tables, and starts them in the client's namespace. A connection may take `patience` to be made, and `limit` is for
    /// anything that is waited for.
    pub fn start(ns: &NetNs, patience: Duration, limit: Duration) -> Result<Self> {
        // What a dead node has sent last may have been acknowledged: only keepalives find out.
        let connection = format!(
            "host={VIP4} user=postgres dbname=postgres connect_timeout={} keepalives_idle=1 keepalives_interval=1 \
             keepalives_count=2 tcp_user_timeout={}",
            patience.as_secs(),
            patience.as_millis() + 1_000
        );
        ask(ns, &["pgbench", "--initialize", "--quiet", &connection], limit)?;
        let tables = "CREATE TABLE ledger (n bigint PRIMARY KEY)";
        sql(ns, &connection, tables, limit)?;
        let ledger = Ledger::start(ns, &connection, 4);
        let load = Load::start(ns, &connection);
        let clients = Self { ns: ns.clone(), connection, limit, ledger, load };
        clients.go_on()?;
        Ok(clients)
    }

    /// Waits until further transactions are acknowledged.
    pub fn go_on(&self) -> Result<()> {
        self.ledger.goes_on(self.limit)
    }

    /// Checks that every row that was acknowledged is there. Returns how many.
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

    /// Ends pgbench, and checks that its transactions are there, each as a whole. Returns how many were acknowledged.
    pub fn end(mut self) -> Result<u64> {
        self.audit()?;
        let processed = self.load.end()?;
        self.audit()?;
        let balance = self.sql(BALANCE)?;
        let (count, even) = balance.split_once('|').context("two columns")?;
        ensure!(even == "t", "a transaction of pgbench is there by half");
        ensure!(processed > 0 && count.parse::<u64>()? >= processed, "{count} of {processed} transactions are there");
        Ok(processed)
    }

    fn sql(&self, statement: &str) -> Result<String> {
        sql(&self.ns, &self.connection, statement, self.limit)
    }
}

fn sql(ns: &NetNs, connection: &str, statement: &str, limit: Duration) -> Result<String> {
    let words = ["psql", "-XqAt", "--set=ON_ERROR_STOP=1", "--dbname", connection, "--command", statement];
    ask(ns, &words, limit)
}

/// What a program on the client prints.
fn ask(ns: &NetNs, words: &[&str], limit: Duration) -> Result<String> {
    let mut command = ns.command("timeout");
    let output = command.arg(limit.as_secs().to_string()).args(words).output();
    let output = output.with_context(|| format!("cannot run {words:?}"))?;
    if !output.status.success() {
        bail!("{words:?}: {} {}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
