//! A pgbench load. pgbench counts its transactions, and its tables reveal partially applied ones.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, anyhow};

use crate::netns::NetNs;

/// The delay after a pgbench run that could not reach the server.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs pgbench in a loop until dropped, because pgbench exits when its connections break.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<u64>>>,
}

impl Load {
    /// Starts the load. The pgbench tables must exist.
    pub fn start(client: &NetNs, connection: &str) -> Self {
        let (stop, client, connection) = (Arc::<AtomicBool>::default(), client.clone(), connection.to_owned());
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut processed = 0;
            while !stopped.load(Ordering::Relaxed) {
                let mut pgbench = client.command("timeout");
                pgbench.args(["20", "pgbench", "--no-vacuum", "--client=4", "--time=2", &connection]);
                let count = acknowledged(&mut pgbench)?;
                processed += count;
                if count == 0 {
                    thread::sleep(PAUSE);
                }
            }
            Ok(processed)
        });
        Self { stop, thread: Some(thread) }
    }

    /// Stops the load and returns the number of acknowledged transactions.
    pub fn finish(&mut self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("the load has already finished")?;
        thread.join().map_err(|_panic| anyhow!("the load panicked"))?
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

fn acknowledged(pgbench: &mut Command) -> Result<u64> {
    let output = pgbench.output().context("cannot run pgbench")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let count = stdout.lines().find_map(|l| l.strip_prefix("number of transactions actually processed: "));
    // pgbench prints no count if it cannot reach the server.
    count.map_or(Ok(0), |count| Ok(count.split('/').next().unwrap_or_default().parse()?))
}
