//! A service whose data must not be lost, and a client that knows what it was promised: numbers that are written one after the
//! other, each acknowledged once it is on disk.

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

/// Where it listens.
pub const PORT: u16 = 7000;
/// How long the client waits for anything: writes may be frozen for a while.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Between two attempts to connect.
const AGAIN: Duration = Duration::from_millis(100);

/// Serves a file: a line that is a number is appended, synced, and repeated as the answer; the line `all` is answered by the file.
pub fn serve(file: &Path) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("cannot listen")?;
    for stream in listener.incoming() {
        let (stream, file) = (stream?, file.to_owned());
        // A client that goes away early is its own affair, and one whose write fails gets no answer.
        thread::spawn(move || answer(stream, &file).ok());
    }
    Ok(())
}

fn answer(mut stream: TcpStream, path: &Path) -> Result<()> {
    let mut file = File::options().create(true).append(true).read(true).open(path)?;
    for line in BufReader::new(stream.try_clone()?).lines() {
        let line = line?;
        if line == "all" {
            std::io::copy(&mut File::open(path)?, &mut stream)?;
            return Ok(());
        }
        let number: u64 = line.parse()?;
        // One write: another connection may append meanwhile, while the disk holds this one up.
        file.write_all(format!("{number}\n").as_bytes())?;
        file.sync_data()?;
        writeln!(stream, "{number}")?;
    }
    Ok(())
}

/// The first number that [`write_here`] writes; clients elsewhere begin with 1.
const FIRST_HERE: u64 = 1_000_000_000;

/// Writes on the service's own machine, where no gate and no network is in between, until it is killed. What was acknowledged is added to a
/// file, one number a line.
pub fn write_here(file: &Path) -> Result<()> {
    let mut known = File::options().create(true).append(true).open(file)?;
    let mut next = FIRST_HERE;
    loop {
        if let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)) {
            let mut answers = BufReader::new(stream.try_clone()?).lines();
            // A service that ends, or a disk that fails, ends the connection.
            while writeln!(&stream, "{next}").is_ok() && answers.next().is_some_and(|answer| answer.is_ok()) {
                known.write_all(format!("{next}\n").as_bytes())?;
                next += 1;
            }
            next += 1;
        }
        thread::sleep(AGAIN);
    }
}

/// A client that writes without end, until it is dropped.
#[derive(Debug)]
pub struct Writer {
    ns: NetNs,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Begins to write to the VIP, from a namespace.
    pub fn start(ns: &NetNs) -> Self {
        let (acknowledged, ends) = (Arc::new(Mutex::new(BTreeSet::new())), Arc::new(AtomicBool::new(false)));
        let (known, end, own) = (Arc::clone(&acknowledged), Arc::clone(&ends), ns.clone());
        let thread = thread::spawn(move || {
            let mut next = 0;
            while !end.load(SeqCst) {
                // The service may be away.
                if let Ok(stream) = connect(&own) {
                    write(stream, &mut next, &known, &end).ok();
                }
                thread::sleep(AGAIN);
            }
        });
        Self { ns: ns.clone(), acknowledged, ends, thread: Some(thread) }
    }

    /// What was acknowledged so far.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many writes were acknowledged so far.
    pub fn count(&self) -> usize {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Waits until more writes are acknowledged than there are now.
    pub fn goes_on(&self, limit: Duration) -> Result<()> {
        let now = self.count();
        wait::until(limit, "further writes to be acknowledged", || Ok(self.count() > now + 3))
    }

    /// Checks that all that was acknowledged before this call is there now. Returns how many writes that are.
    pub fn check(&self, limit: Duration) -> Result<usize> {
        let acknowledged = self.acknowledged();
        self.check_that(&acknowledged, limit)?;
        Ok(acknowledged.len())
    }

    /// Checks that these numbers are there.
    pub fn check_that(&self, acknowledged: &BTreeSet<u64>, limit: Duration) -> Result<()> {
        let text = wait::until_some(limit, "the service to tell all that it has", || Ok(all(&self.ns).ok()))?;
        let there: BTreeSet<u64> = text.lines().map(str::parse).collect::<Result<_, _>>().context("an odd line")?;
        let lost: Vec<_> = acknowledged.difference(&there).collect();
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
        self.ends.store(true, SeqCst);
        if let Some(thread) = self.thread.take() {
            // It has nothing to say.
            thread.join().ok();
        }
    }
}

fn connect(ns: &NetNs) -> Result<TcpStream> {
    let to = SocketAddr::from((VIP4, PORT));
    let stream = ns.run(move || TcpStream::connect_timeout(&to, ANSWER_LIMIT))??;
    stream.set_read_timeout(Some(ANSWER_LIMIT))?;
    stream.set_write_timeout(Some(ANSWER_LIMIT))?;
    Ok(stream)
}

fn write(mut stream: TcpStream, next: &mut u64, known: &Mutex<BTreeSet<u64>>, end: &AtomicBool) -> Result<()> {
    let mut answers = BufReader::new(stream.try_clone()?);
    while !end.load(SeqCst) {
        *next += 1;
        writeln!(stream, "{next}")?;
        let mut line = String::new();
        answers.read_line(&mut line)?;
        ensure!(line.trim_end().parse() == Ok(*next), "no answer, or another one: {line}");
        known.lock().unwrap_or_else(PoisonError::into_inner).insert(*next);
    }
    Ok(())
}

fn all(ns: &NetNs) -> Result<String> {
    let mut stream = connect(ns)?;
    writeln!(stream, "all")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    if text.is_empty() { Err(anyhow!("nothing came")) } else { Ok(text) }
}
