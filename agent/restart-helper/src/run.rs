//! The main loop of the restart helper (`baton keeper`).

use std::{
    fs,
    io::{self, ErrorKind, Read as _, Write as _},
    mem::MaybeUninit,
    os::{
        fd::AsFd as _,
        unix::{
            fs::PermissionsExt as _,
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use anyhow::{Context as _, bail, ensure};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg},
};
use tracing::{info, warn};

use super::{BEATING, END, HandoverState, HelperIdentity, HelperSettings, READY, StartTieBreaker};
use baton_backplane::{
    heartbeat::{self, HeartbeatConfig, HeartbeatSender, HeartbeatState},
    responder::Responder,
};
use baton_host::clock;
use baton_host::realtime;
use baton_kernel as kernel;
use baton_telemetry::log;
use baton_types::ids::{MILLISECOND, Nanos};

/// The maximum time between iterations of the loop. Each iteration increments the progress counter.
const POLL_INTERVAL: Nanos = 20 * MILLISECOND;
/// The maximum number of connected agents. Further connections are closed.
const AGENTS_MAX: usize = 4;
/// The maximum total size of the standard input.
const INPUT_BYTES_MAX: u64 = 1 << 20;

/// Reads the settings from standard input, then sends heartbeats until the timeout expires, an
/// agent asks it to exit, or the maps belong to a new incarnation.
///
/// # Errors
/// Fails if the settings cannot be read, or the maps or sockets cannot be opened.
pub fn run(start_tie_breaker: StartTieBreaker) -> anyhow::Result<()> {
    log::init();
    // The helper must not receive the signals that are sent to the agent's session.
    if let Err(error) = rustix::process::setsid() {
        warn!(%error, "restart helper cannot detach from the agent's session");
    }
    let mut input = io::stdin().lock().take(INPUT_BYTES_MAX);
    let settings: HelperSettings =
        serde_json::from_str(&line(&mut input)?).context("cannot parse the restart helper's settings")?;
    let hello = HelperIdentity { pid: std::process::id(), ..settings.hello.clone() };
    let memory = settings.memory.as_ref().map(|path| fs::File::options().read(true).write(true).open(path));
    let memory = memory.transpose().context("cannot open the agent's tables")?;
    let tables = Arc::new(kernel::open_for_helper(memory, &settings.bpffs, &settings.cluster, &settings.node)?);
    let published = || tables.control().incarnation.load();
    ensure!(published() == hello.incarnation, "the BPF maps belong to incarnation {}", published());
    let mut listener = Listener::open(&settings.socket)?;
    listener.memory = tables.memory().map(fs::File::try_clone).transpose()?;
    let config = HeartbeatConfig {
        me: settings.me,
        incarnation: hello.incarnation,
        is_node: settings.is_node,
        digest: settings.digest,
        interval: settings.interval,
        hold: settings.hold,
        adaptive: None,
        sockets: heartbeat::open_sockets(&settings.links, &settings.peers)?,
        suspended_ns: clock::suspended_time(),
        realtime: settings.realtime,
    };
    // These sockets already get a share of the heartbeats that no BPF program takes.
    let priority = settings.realtime.then_some(realtime::RESPONDER_PRIORITY);
    let _responder =
        if tables.in_kernel() { None } else { Some(Responder::start(Arc::clone(&tables), &config.sockets, priority)?) };
    let mut tie_breaker = settings.tie_breaker.as_deref().map(start_tie_breaker).transpose()?;
    if settings.realtime {
        // The agent has reported it if this is refused.
        realtime::lock_memory().ok();
        // This thread reports progress in place of the core. The new agent starts at a real-time
        // priority, and would otherwise starve it until the other members consider this node hung.
        realtime::prioritize(realtime::CORE_PRIORITY);
    }
    write_line(READY)?;
    let last: HandoverState =
        serde_json::from_str(&line(&mut input)?).context("the agent did not hand over its heartbeat state")?;

    let shared = Arc::new(HeartbeatState::default());
    shared.sequence.store(last.sequence, Relaxed);
    shared.progress.store(last.progress.wrapping_add(1), Relaxed);
    shared.term.store(last.term, Relaxed);
    shared.set_lease_limit(last.lease_limit);
    shared.log_index.store(last.log_index, Relaxed);
    let began = clock::now();
    let sender = HeartbeatSender::start(config, Arc::clone(&tables), Arc::clone(&shared))?;
    // The agent may have exited already.
    drop(write_line(BEATING));
    let why = loop {
        shared.progress.fetch_add(1, Relaxed);
        if published() != hello.incarnation {
            break "a new agent is sending heartbeats";
        }
        if let (Some(step), Some(inherited)) = (&mut tie_breaker, last.lease_limit) {
            shared.set_lease_limit(Some(step(&tables, inherited)));
        }
        let now = clock::now();
        let until = began.max(listener.extended_at).saturating_add(settings.within);
        if now >= until {
            break "timed out waiting for the new agent";
        }
        if listener.wait(POLL_INTERVAL.min(settings.interval).min(until - now), &hello) {
            break "the new agent is running";
        }
    };
    drop(sender);
    info!(reason = why, "restart helper exiting");
    Ok(())
}

fn line(input: &mut impl io::BufRead) -> anyhow::Result<String> {
    let mut line = String::new();
    if input.read_line(&mut line).context("cannot read standard input")? == 0 {
        bail!("the agent exited");
    }
    Ok(line)
}

fn write_line(message: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{message}")?;
    out.flush()
}

/// The socket to which the next agent connects.
///
/// The socket file is not removed on exit, because the path may already belong to the next helper.
/// A stale file is harmless.
pub(super) struct Listener {
    listener: UnixListener,
    agents: Vec<UnixStream>,
    /// When an agent last asked for more time.
    extended_at: Nanos,
    /// The tables that each agent gets, unless they are BPF maps.
    memory: Option<fs::File>,
}

impl Listener {
    /// Creates the socket with mode 0600, replacing that of an earlier helper.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let open = || {
            match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let listener = UnixListener::bind(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        let listener = open().with_context(|| format!("cannot listen on {}", path.display()))?;
        Ok(Self { listener, agents: Vec::new(), extended_at: 0, memory: None })
    }

    fn greet(&self, mut agent: &UnixStream, text: &[u8]) -> io::Result<()> {
        let memory = self.memory.as_ref().map(|file| [file.as_fd()]);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if let Some(memory) = &memory {
            control.push(SendAncillaryMessage::ScmRights(memory));
        }
        let sent = sendmsg(agent, &[io::IoSlice::new(text)], &mut control, SendFlags::NOSIGNAL)?;
        agent.write_all(&text[sent..])
    }

    /// Waits up to `limit` for agents, and sends `hello` to new ones. Returns `true` if an agent
    /// asked the helper to exit.
    pub(super) fn wait(&mut self, limit: Nanos, hello: &HelperIdentity) -> bool {
        let timeout = Timespec { tv_sec: 0, tv_nsec: limit.min(999_999_999) as _ };
        let mut sources: Vec<_> =
            self.agents.iter().map(|agent| PollFd::from_borrowed_fd(agent.as_fd(), PollFlags::IN)).collect();
        sources.push(PollFd::new(&self.listener, PollFlags::IN));
        if poll(&mut sources, Some(&timeout)).is_err() {
            // A signal arrived, or memory is short. The caller retries immediately, and heartbeats
            // are sent by another thread.
            return false;
        }
        drop(sources);
        if let Ok((agent, _)) = self.listener.accept()
            && self.agents.len() < AGENTS_MAX
            && agent.set_nonblocking(true).is_ok()
            && let Ok(mut text) = serde_json::to_vec(hello)
        {
            text.push(b'\n');
            if self.greet(&agent, &text).is_ok() {
                self.agents.push(agent);
            }
        }
        let mut stop_requested = false;
        self.agents.retain_mut(|agent| {
            let mut message = [0; 16];
            match agent.read(&mut message) {
                Ok(0) => false,
                Ok(length) => {
                    let extensions = message[..length].iter().take_while(|byte| **byte == super::EXTEND).count();
                    if extensions > 0 {
                        self.extended_at = clock::now();
                    }
                    stop_requested |= message[extensions..length].starts_with(END.as_bytes());
                    true
                }
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            }
        });
        stop_requested
    }
}
