//! Clients that insert numbered rows into PostgreSQL, one per transaction, and record which were
//! acknowledged.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Stdio},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use crate::{netns::NetNs, wait};

/// The delay before a writer reconnects.
const PAUSE: Duration = Duration::from_millis(20);
/// The number of new rows that counts as progress.
const PROGRESS_ROWS: usize = 20;

/// Writers that run until they are dropped.
#[derive(Debug)]
pub struct Ledger {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    writers: Vec<JoinHandle<()>>,
}

impl Ledger {
    /// Starts `writers` concurrent connections that insert into the table `ledger (n bigint)`.
    pub fn start(client: &NetNs, connection: &str, writers: usize) -> Self {
        let (stop, acknowledged) = (Arc::<AtomicBool>::default(), Arc::<Mutex<BTreeSet<u64>>>::default());
        let next = Arc::<AtomicU64>::default();
        let writer = |_| {
            let (stop, next, acknowledged) = (Arc::clone(&stop), Arc::clone(&next), Arc::clone(&acknowledged));
            let (client, connection) = (client.clone(), connection.to_owned());
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    // Broken connections are expected in these tests, so reconnect.
                    drop(write(&client, &connection, &stop, &next, &acknowledged));
                    thread::sleep(PAUSE);
                }
            })
        };
        let writers = (0..writers).map(writer).collect();
        Self { stop, acknowledged, writers }
    }

    /// Returns the rows that have been acknowledged so far.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        lock(&self.acknowledged).clone()
    }

    /// Waits until more rows are acknowledged.
    pub fn wait_for_progress(&self, timeout: Duration) -> Result<()> {
        let before = lock(&self.acknowledged).len();
        wait::until(timeout, "more transactions", || Ok(lock(&self.acknowledged).len() >= before + PROGRESS_ROWS))
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            drop(writer.join());
        }
    }
}

fn lock(rows: &Mutex<BTreeSet<u64>>) -> MutexGuard<'_, BTreeSet<u64>> {
    rows.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Inserts rows on one connection until it breaks.
fn write(
    client: &NetNs,
    connection: &str,
    stop: &AtomicBool,
    next: &AtomicU64,
    acknowledged: &Mutex<BTreeSet<u64>>,
) -> Result<()> {
    let mut psql = client.command("psql");
    psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--dbname", connection]);
    // A failed statement prints no row, and the writer would wait for it forever.
    psql.arg("--set=ON_ERROR_STOP=1");
    let mut psql = Session(psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?);
    let mut requests = psql.0.stdin.take().context("psql has no standard input")?;
    let mut responses = BufReader::new(psql.0.stdout.take().context("psql has no standard output")?);
    let mut line = String::new();
    while !stop.load(Ordering::Relaxed) {
        let n = next.fetch_add(1, Ordering::Relaxed);
        // psql prints the row only after the server has confirmed the commit.
        writeln!(requests, "INSERT INTO ledger VALUES ({n}) RETURNING n;")?;
        line.clear();
        responses.read_line(&mut line)?;
        ensure!(line.trim_end() == n.to_string(), "the connection broke");
        lock(acknowledged).insert(n);
    }
    Ok(())
}

struct Session(Child);

impl Drop for Session {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
