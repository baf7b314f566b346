//! The new agent's connection to the restart helper that its predecessor started.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    mem::MaybeUninit,
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recvmsg};
use rustix::process::{Pid, WaitOptions, waitpid};
use tracing::warn;

use super::{END, HelperIdentity, socket_path};

/// How long the helper may take to identify itself.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum interval between requests to extend the helper's timeout.
const EXTEND_INTERVAL: Duration = Duration::from_millis(200);
const HELLO_BYTES_MAX: u64 = 1 << 20;
/// The interval and the number of attempts to reap a helper that has exited.
const REAP_INTERVAL: Duration = Duration::from_millis(10);
const REAP_TRIES: u32 = 200;

/// A connection to the restart helper that is sending heartbeats for this member.
#[derive(Debug)]
pub struct HelperConnection {
    hello: HelperIdentity,
    /// The previous agent's tables, unless they are BPF maps.
    pub memory: Option<File>,
    stream: UnixStream,
    extended: std::cell::Cell<Option<std::time::Instant>>,
}

impl HelperConnection {
    /// Connects to the helper in a run directory. Returns `None` if no helper responds.
    pub fn connect(run_dir: &Path) -> Option<Self> {
        let stream = UnixStream::connect(socket_path(run_dir)).ok()?;
        match read_hello(&stream) {
            Ok((hello, memory)) => Some(Self { hello, memory, stream, extended: None.into() }),
            Err(error) => {
                warn!(%error, "restart helper did not identify itself");
                None
            }
        }
    }

    /// Returns the identity that the helper sent.
    pub fn hello(&self) -> &HelperIdentity {
        &self.hello
    }

    /// Calls `callback` on a new thread once the helper has exited for any reason.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn on_exit(&self, callback: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut stream = self.stream.try_clone()?;
        stream.set_read_timeout(None)?;
        let pid = self.hello.pid;
        std::thread::Builder::new().name("helper-watch".into()).spawn(move || {
            // The helper sends nothing more, so the read returns only when it exits.
            drop(stream.read_exact(&mut [0; 1]));
            callback();
            reap(pid);
        })?;
        Ok(())
    }

    /// Restarts the helper's timeout. Never blocks. Helpers of earlier versions ignore this.
    pub fn extend_timeout(&self) {
        let now = std::time::Instant::now();
        if self.extended.get().is_none_or(|last| now - last >= EXTEND_INTERVAL) {
            self.extended.set(Some(now));
            // If the helper has exited, `on_exit` reports it.
            rustix::net::send(&self.stream, &[super::EXTEND], SendFlags::DONTWAIT | SendFlags::NOSIGNAL).ok();
        }
    }

    /// Asks the helper to exit, without waiting for it.
    pub fn stop(mut self) {
        // If this fails, the helper exits when it sees the new incarnation in the maps.
        if let Err(error) = writeln!(self.stream, "{END}") {
            warn!(%error, "cannot ask the restart helper to exit");
        }
    }
}

fn read_hello(stream: &UnixStream) -> io::Result<(HelperIdentity, Option<File>)> {
    stream.set_read_timeout(Some(HELLO_TIMEOUT))?;
    // A descriptor arrives with the first byte.
    let mut first = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    retry_on_intr(|| recvmsg(stream, &mut [io::IoSliceMut::new(&mut first)], &mut control, RecvFlags::CMSG_CLOEXEC))?;
    let memory = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(mut descriptors)) => descriptors.next().map(File::from),
        _ => None,
    };
    let mut line = String::new();
    BufReader::new(first.chain(stream.take(HELLO_BYTES_MAX))).read_line(&mut line)?;
    Ok((serde_json::from_str(&line)?, memory))
}

/// Reaps the helper, which is still the agent's child if the agent restarted through execve(2).
fn reap(pid: u32) {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
    for _ in 0..REAP_TRIES {
        match waitpid(Some(pid), WaitOptions::NOHANG) {
            Ok(None) => std::thread::sleep(REAP_INTERVAL),
            // The helper was reaped, or is not a child of this process.
            _ => return,
        }
    }
}
