//! Answers heartbeats from user space, on a thread of its own: what the BPF programs do, for machines without them.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
};

use baton_ebpf::wire::{BYTES, LINKS_MAX};
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

use crate::pulse::PeerSocket;
use baton_kernel::Tables;

/// Datagrams taken from one socket before the others get their turn.
const BURST_MAX: usize = 32;

/// The thread; it ends when this is dropped.
#[derive(Debug)]
pub struct Responder {
    stop: Arc<AtomicBool>,
    wake: OwnedFd,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Starts the thread on the heartbeat sockets. The sockets are made non-blocking, which
    /// their duplicates share. `priority` is a SCHED_FIFO priority, for which the process needs the right.
    ///
    /// # Errors
    /// A link number beyond the table, a socket that cannot be duplicated, a thread or priority that cannot be had.
    pub fn start(tables: Arc<Tables>, sockets: &[PeerSocket], priority: Option<i32>) -> io::Result<Self> {
        let mut owned = Vec::with_capacity(sockets.len());
        for PeerSocket { peer, link, address, socket } in sockets {
            if *link >= LINKS_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("backplane link {link} exceeds the limit of {LINKS_MAX} links"),
                ));
            }
            let socket = socket.try_clone()?;
            socket.set_nonblocking(true)?;
            owned.push(PeerSocket { peer: *peer, link: *link, address: *address, socket });
        }
        let stop = Arc::new(AtomicBool::new(false));
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let (thread_stop, thread_wake) = (Arc::clone(&stop), wake.try_clone()?);
        let (ready, started) = std::sync::mpsc::sync_channel(1);
        let thread = thread::Builder::new().name("responder".into()).spawn(move || {
            let scheduled = priority.map_or(Ok(()), realtime);
            let go = scheduled.is_ok();
            if ready.send(scheduled).is_ok() && go {
                serve(&tables, &owned, &thread_stop, &thread_wake);
            }
        })?;
        let responder = Self { stop, wake, thread: Some(thread) };
        started.recv().map_err(io::Error::other)??;
        Ok(responder)
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Err(error) = rustix::io::write(&self.wake, &1u64.to_ne_bytes()) {
            tracing::warn!(%error, "cannot wake the heartbeat responder thread");
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("heartbeat responder thread panicked");
        }
    }
}

/// Runs the calling thread under SCHED_FIFO.
fn realtime(priority: i32) -> io::Result<()> {
    let parameters = libc::sched_param { sched_priority: priority };
    // SAFETY: 0 is the calling thread; the structure outlives the call.
    match unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &parameters) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn serve(tables: &Tables, sockets: &[PeerSocket], stop: &AtomicBool, wake: &OwnedFd) {
    while !stop.load(Ordering::Acquire) {
        let mut waited: Vec<_> = sockets.iter().map(|own| PollFd::new(&own.socket, PollFlags::IN)).collect();
        waited.push(PollFd::from_borrowed_fd(wake.as_fd(), PollFlags::IN));
        match poll(&mut waited, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => {
                tracing::error!(%error, "heartbeat responder thread cannot poll its sockets; exiting");
                return;
            }
        }
        // The last descriptor is the wake-up event, which has no socket.
        for (receiver, _) in sockets.iter().zip(&waited).filter(|(_, polled)| !polled.revents().is_empty()) {
            answer(tables, receiver, sockets);
        }
    }
}

/// Takes what has arrived on one socket, up to [`BURST_MAX`].
fn answer(tables: &Tables, receiver: &PeerSocket, sockets: &[PeerSocket]) {
    // One byte more than a heartbeat tells a longer datagram apart.
    let mut datagram = [0; BYTES + 1];
    for _ in 0..BURST_MAX {
        // An error is "nothing there", or an ICMP error of an earlier answer, which reading clears.
        let Ok((length, from)) = receiver.socket.recv_from(&mut datagram) else {
            return;
        };
        // The receiving socket may belong to a dead peer, and then its send buffer is full.
        let sender = sockets.iter().find(|own| own.link == receiver.link && own.address == from).unwrap_or(receiver);
        if let Some(answer) = tables.receive(receiver.link, &datagram[..length])
            && let Err(error) = sender.socket.send_to(&answer, from)
        {
            tracing::debug!(%error, %from, "an acknowledgement was not sent");
        }
    }
}
