//! A client that keeps one HTTP connection in use, and keeps opening new ones.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};

use super::{BootedSite, NODES, TIMEOUT};

pub struct Client {
    is_done: Arc<AtomicBool>,
    thread: JoinHandle<Result<Duration>>,
}

impl Client {
    /// Starts a client that expects every response to come from `node`.
    pub fn start(site: &BootedSite, vip: &str, node: &'static str) -> Result<Self> {
        Self::spawn(site, vip, node, vec![node])
    }

    /// Starts a client whose open connection must stay on `owner`, while either node may accept new ones.
    pub fn before_switchover(site: &BootedSite, vip: &str, owner: &'static str) -> Result<Self> {
        Self::spawn(site, vip, owner, NODES.to_vec())
    }

    fn spawn(site: &BootedSite, vip: &str, owner: &'static str, acceptors: Vec<&'static str>) -> Result<Self> {
        let address = SocketAddr::new(vip.parse::<IpAddr>()?, 80);
        let namespace = site.scene.client()?;
        let open = namespace.run(move || TcpStream::connect_timeout(&address, TIMEOUT))??;
        let is_done = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_done);
        let thread = thread::spawn(move || {
            namespace.enter()?;
            let mut longest = Duration::ZERO;
            loop {
                // The last requests begin after everything that the test has done.
                let is_last = stop.load(Relaxed);
                thread::sleep(Duration::from_millis(10));
                let began = Instant::now();
                request(&open, owner).context("the open connection has failed")?;
                request_from_any(&TcpStream::connect_timeout(&address, TIMEOUT)?, &acceptors)
                    .context("a new connection has failed")?;
                longest = longest.max(began.elapsed());
                if is_last {
                    return Ok(longest);
                }
            }
        });
        Ok(Self { is_done, thread })
    }

    /// Fails if any request has failed.
    pub fn finish(self) -> Result<()> {
        self.is_done.store(true, Relaxed);
        let longest = self.thread.join().map_err(|_| anyhow!("the client has panicked"))??;
        eprintln!("the client's longest wait was {longest:.0?}");
        Ok(())
    }
}

/// Sends one request, which `node` must answer.
pub fn request(stream: &TcpStream, node: &str) -> Result<()> {
    request_from_any(stream, &[node])
}

fn request_from_any(mut stream: &TcpStream, nodes: &[&str]) -> Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n")?;
    let mut response = [0; 1_024];
    let length = stream.read(&mut response)?;
    let response = String::from_utf8_lossy(&response[..length]);
    ensure!(nodes.iter().any(|node| response.ends_with(node)), "one of {nodes:?} should have responded: {response:?}");
    Ok(())
}
