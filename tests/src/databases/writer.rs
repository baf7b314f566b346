//! A client that writes numbers, and records which ones the database has confirmed.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::{Engine, engine::PASSWORD};
use crate::{netns::NetNs, wait};

const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of writes that count as progress.
const PROGRESS: usize = 20;

#[derive(Debug, Default)]
struct Record {
    last: u64,
    accepted_at: Vec<Instant>,
    /// The commits, or for Redis the writes that WAIT has found on a replica.
    confirmed: BTreeSet<u64>,
    /// The server that accepted the last write.
    host: Option<Ipv4Addr>,
    is_over: bool,
}

#[derive(Clone, Debug)]
struct Shared(Arc<Mutex<Record>>, Engine);

/// Writes until it is dropped.
#[derive(Debug)]
pub struct Writer {
    ns: NetNs,
    shared: Shared,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Writer {
    /// After any error, the client tries the next of `hosts`.
    pub(super) fn start(ns: NetNs, engine: Engine, hosts: Vec<Ipv4Addr>) -> Self {
        let shared = Shared(Arc::default(), engine);
        let (client, own) = (ns.clone(), shared.clone());
        let thread = thread::spawn(move || {
            client.enter()?;
            for host in hosts.iter().cycle().take_while(|_| !own.record().is_over) {
                let began = Instant::now();
                drop(own.connect(*host));
                thread::sleep(RECONNECT_INTERVAL.saturating_sub(began.elapsed()));
            }
            Ok(())
        });
        Self { ns, shared, thread: Some(thread) }
    }

    pub fn wait_for_writes(&self, timeout: Duration) -> Result<()> {
        let before = self.shared.record().accepted_at.len();
        wait::until(timeout, "more writes", || Ok(self.shared.record().accepted_at.len() >= before + PROGRESS))
    }

    pub fn wait_for_confirmations(&self, timeout: Duration) -> Result<()> {
        let before = self.confirmed();
        wait::until(timeout, "more confirmed writes", || Ok(self.confirmed() >= before + PROGRESS))
    }

    pub fn confirmed(&self) -> usize {
        self.shared.record().confirmed.len()
    }

    pub(super) fn longest_gap(&self, since: Instant) -> Duration {
        self.shared
            .record()
            .accepted_at
            .windows(2)
            .filter(|pair| pair[1] > since)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or_default()
    }

    /// Returns the numbers whose rows a server has, with the values that were written.
    pub(super) fn read(&self, host: Ipv4Addr) -> Result<BTreeSet<u64>> {
        let engine = self.shared.1;
        let script = format!("echo \"$0\" | timeout 60 {}", engine.client(host));
        let output = self.ns.command("sh").args(["-c", &script, &engine.intact_numbers()]).output()?;
        ensure!(output.status.success(), "cannot read the writes: {output:?}");
        String::from_utf8_lossy(&output.stdout).lines().map(|line| line.parse().context(line.to_owned())).collect()
    }

    /// Returns how many confirmed writes the primary lacks or has changed, and forgets them.
    pub fn take_lost(&self) -> Result<usize> {
        let confirmed = self.shared.record().confirmed.clone();
        let host = self.shared.record().host.context("no write was accepted")?;
        let lost = &confirmed - &self.read(host)?;
        self.shared.record().confirmed.retain(|number| !lost.contains(number));
        Ok(lost.len())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.record().is_over = true;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes on one connection until it fails.
    fn connect(&self, host: Ipv4Addr) -> Result<()> {
        // The command-line clients would wait a second for each lost SYN.
        let stream = TcpStream::connect_timeout(&(host, self.1.port()).into(), RECONNECT_INTERVAL)?;
        if self.1 == Engine::Redis {
            // redis-cli would reconnect between a write and its WAIT.
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            return self.write(host, stream);
        }
        drop(stream);
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut client = Command::new("env")
            .args(self.1.client(host).split(' '))
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()?;
        let result = self.write(host, ours);
        client.kill().and_then(|()| client.wait())?;
        result
    }

    fn write(&self, host: Ipv4Addr, stream: impl Read + Write) -> Result<()> {
        let mut stream = BufReader::new(stream);
        let mut ask = |request: &str| -> Result<String> {
            let mut line = String::new();
            stream.get_mut().write_all(format!("{request}\n").as_bytes())?;
            stream.read_line(&mut line)?;
            Ok(line.trim().to_owned())
        };
        ensure!(self.1 != Engine::Redis || ask(&format!("AUTH {PASSWORD}"))? == "+OK");
        while !self.record().is_over {
            self.record().last += 1;
            let number = self.record().last;
            let is_confirmed = if self.1 == Engine::Redis {
                ensure!(ask(&self.1.insertion(number))? == ":1");
                ask("WAIT 1 20")? == ":1"
            } else {
                // The client exits if the commit fails.
                ensure!(ask(&format!("{}\nSELECT {number};", self.1.insertion(number)))? == number.to_string());
                true
            };
            let mut record = self.record();
            record.accepted_at.push(Instant::now());
            record.confirmed.extend(is_confirmed.then_some(number));
            record.host = Some(host);
            drop(record);
            thread::sleep(WRITE_INTERVAL);
        }
        Ok(())
    }
}
