//! A service that stores consecutive numbers and acknowledges each once it is on disk, and a client
//! that verifies that no acknowledged number is lost.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};

use crate::{netns::NetNs, topology::VIP4, wait};

pub const PORT: u16 = 7000;
/// The client's timeout, which allows for writes that are suspended for a while.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between two connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the service. A line with a number is appended to the file, synced, and echoed. The line
/// `all` returns the whole file.
pub fn serve(file: &Path) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("cannot listen")?;
    for stream in listener.incoming() {
        let (stream, file) = (stream?, file.to_owned());
        // Ignore errors. A client may disconnect early, and a failed write gets no response.
        thread::spawn(move || serve_connection(stream, &file).ok());
    }
    Ok(())
}

fn serve_connection(mut stream: TcpStream, path: &Path) -> Result<()> {
    let mut file = File::options().create(true).append(true).read(true).open(path)?;
    for line in BufReader::new(stream.try_clone()?).lines() {
        let line = line?;
        if line == "all" {
            std::io::copy(&mut File::open(path)?, &mut stream)?;
            return Ok(());
        }
        let number: u64 = line.parse()?;
        // Use a single write, because another connection may append while the disk blocks this one.
        file.write_all(format!("{number}\n").as_bytes())?;
        file.sync_data()?;
        writeln!(stream, "{number}")?;
    }
    Ok(())
}

/// The first number that [`write_locally`] writes. Remote clients start at 1.
const FIRST_LOCAL_NUMBER: u64 = 1_000_000_000;

/// Writes to the service over loopback, which bypasses the gate and the network, until the process
/// is killed. Appends each acknowledged number to `file`.
pub fn write_locally(file: &Path) -> Result<()> {
    let mut known = File::options().create(true).append(true).open(file)?;
    let mut next = FIRST_LOCAL_NUMBER;
    loop {
        if let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)) {
            let mut responses = BufReader::new(stream.try_clone()?).lines();
            // The connection breaks when the service exits or the disk fails.
            while writeln!(&stream, "{next}").is_ok()
                && responses.next().is_some_and(|serve_connection| serve_connection.is_ok())
            {
                known.write_all(format!("{next}\n").as_bytes())?;
                next += 1;
            }
            next += 1;
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

/// A client that writes continuously until it is dropped.
#[derive(Debug)]
pub struct Writer {
    ns: NetNs,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts writing to the VIP from `ns`.
    pub fn start(ns: &NetNs) -> Self {
        let (acknowledged, ends) = (Arc::new(Mutex::new(BTreeSet::new())), Arc::new(AtomicBool::new(false)));
        let (known, end, own) = (Arc::clone(&acknowledged), Arc::clone(&ends), ns.clone());
        let thread = thread::spawn(move || {
            let mut next = 0;
            while !end.load(SeqCst) {
                // The service may be down.
                if let Ok(stream) = connect(&own) {
                    write(stream, &mut next, &known, &end).ok();
                }
                thread::sleep(RETRY_INTERVAL);
            }
        });
        Self { ns: ns.clone(), acknowledged, stop: ends, thread: Some(thread) }
    }

    /// Returns the numbers that have been acknowledged so far.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns how many writes have been acknowledged so far.
    pub fn count(&self) -> usize {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Waits until more writes are acknowledged.
    pub fn wait_for_progress(&self, timeout: Duration) -> Result<()> {
        let now = self.count();
        wait::until(timeout, "more writes to be acknowledged", || Ok(self.count() > now + 3))
    }

    /// Checks that the service has every write that was acknowledged before this call, and returns
    /// their number.
    pub fn check(&self, timeout: Duration) -> Result<usize> {
        let acknowledged = self.acknowledged();
        self.check_contains(&acknowledged, timeout)?;
        Ok(acknowledged.len())
    }

    /// Checks that the service has all the given numbers.
    pub fn check_contains(&self, acknowledged: &BTreeSet<u64>, timeout: Duration) -> Result<()> {
        let text = wait::until_some(timeout, "the service to return its data", || Ok(read_all(&self.ns).ok()))?;
        let stored: BTreeSet<u64> =
            text.lines().map(str::parse).collect::<Result<_, _>>().context("invalid line in the ledger")?;
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        crate::ensure_safe!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost: {lost:?}",
            lost.len(),
            acknowledged.len()
        );
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, SeqCst);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result.
            thread.join().ok();
        }
    }
}

fn connect(ns: &NetNs) -> Result<TcpStream> {
    let to = SocketAddr::from((VIP4, PORT));
    let stream = ns.run(move || TcpStream::connect_timeout(&to, RESPONSE_TIMEOUT))??;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

fn write(mut stream: TcpStream, next: &mut u64, known: &Mutex<BTreeSet<u64>>, end: &AtomicBool) -> Result<()> {
    let mut responses = BufReader::new(stream.try_clone()?);
    while !end.load(SeqCst) {
        *next += 1;
        writeln!(stream, "{next}")?;
        let mut line = String::new();
        responses.read_line(&mut line)?;
        ensure!(line.trim_end().parse() == Ok(*next), "missing or unexpected response: {line}");
        known.lock().unwrap_or_else(PoisonError::into_inner).insert(*next);
    }
    Ok(())
}

fn read_all(ns: &NetNs) -> Result<String> {
    let mut stream = connect(ns)?;
    writeln!(stream, "all")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    if text.is_empty() { Err(anyhow!("empty response")) } else { Ok(text) }
}
