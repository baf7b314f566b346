//! Acknowledges heartbeats on a user-space thread, for machines that cannot run the BPF programs.

use std::{
    io,
    sync::Arc,
    thread::{self, JoinHandle},
};

use baton_ebpf::wire::{BYTES, LINKS_MAX};
use baton_host::wakeup::Wakeup;
use rustix::event::{PollFd, PollFlags, poll};

use crate::heartbeat::PeerSocket;
use baton_kernel::Tables;

/// The maximum number of datagrams that are read from one socket before the others are polled.
const BURST_MAX: usize = 32;

/// A handle to the responder thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Responder {
    stop: Arc<Wakeup>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Starts the thread on duplicates of the heartbeat sockets, which also makes the originals
    /// non-blocking. `priority` is a `SCHED_FIFO` priority.
    ///
    /// # Errors
    /// Fails if a link index is out of range, a socket cannot be duplicated, or the thread cannot
    /// be started.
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
        let stop = Arc::new(Wakeup::new()?);
        let stopped = Arc::clone(&stop);
        let (ready, started) = std::sync::mpsc::sync_channel(1);
        let thread = thread::Builder::new().name("responder".into()).spawn(move || {
            if let Some(priority) = priority {
                baton_host::realtime::prioritize(priority);
            }
            if ready.send(()).is_ok() {
                serve(&tables, &owned, &stopped);
            }
        })?;
        let responder = Self { stop, thread: Some(thread) };
        started.recv().map_err(io::Error::other)?;
        Ok(responder)
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.send();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("heartbeat responder thread panicked");
        }
    }
}

fn serve(tables: &Tables, sockets: &[PeerSocket], stop: &Wakeup) {
    loop {
        let mut poll_fds: Vec<_> = sockets.iter().map(|own| PollFd::new(&own.socket, PollFlags::IN)).collect();
        poll_fds.push(PollFd::new(stop, PollFlags::IN));
        match poll(&mut poll_fds, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => {
                tracing::error!(%error, "heartbeat responder thread cannot poll its sockets; exiting");
                return;
            }
        }
        if poll_fds.pop().is_some_and(|stop| !stop.revents().is_empty()) {
            return;
        }
        for (receiver, _) in sockets.iter().zip(&poll_fds).filter(|(_, polled)| !polled.revents().is_empty()) {
            answer(tables, receiver, sockets);
        }
    }
}

/// Handles up to [`BURST_MAX`] datagrams from one socket.
fn answer(tables: &Tables, receiver: &PeerSocket, sockets: &[PeerSocket]) {
    // The extra byte reveals a datagram that is longer than a heartbeat.
    let mut datagram = [0; BYTES + 1];
    for _ in 0..BURST_MAX {
        // An error is either `EAGAIN` or an ICMP error for an earlier acknowledgment, which the
        // read clears.
        let Ok((length, from)) = receiver.socket.recv_from(&mut datagram) else {
            return;
        };
        // The receiving socket may belong to a dead peer, and then its send buffer is full.
        let sender = sockets.iter().find(|own| own.link == receiver.link && own.address == from).unwrap_or(receiver);
        if let Some(answer) = tables.receive(receiver.link, &datagram[..length])
            && let Err(error) = sender.socket.send_to(&answer, from)
        {
            tracing::debug!(%error, %from, "cannot send acknowledgment");
        }
    }
}
