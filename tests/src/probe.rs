//! The client probe, which sends a UDP datagram to the VIP at a fixed interval and records each
//! response.
//!
//! Each probe is a separate flow, from a port that has not been used in the last minute. It
//! therefore shows which node accepts *new* flows, while the old owner of a switchover keeps
//! serving existing ones.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    ops::Range,
    os::fd::{AsRawFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::Nanos;
use rustix::{
    buffer::spare_capacity,
    event::{
        Timespec,
        epoll::{self, EventData, EventFlags},
    },
    time::{ClockId, clock_gettime},
};

use crate::{
    netns::NetNs,
    realtime,
    responder::{PORT, PROBE_BYTES},
};

/// The number of probes that are kept: more than four minutes at an interval of 1 ms.
const HISTORY: usize = 1 << 18;

/// The source ports, used in rotation. At an interval of 1 ms, a port is reused after 64 s, which
/// is longer than an agent tracks a flow.
const PORTS: std::ops::RangeInclusive<u16> = 1_025..=65_500;
/// The distance between the first source ports of two [`Probe`] instances.
const PORT_OFFSET: u64 = 16_411;
/// The number of recent probes whose sockets stay open: 256 ms at an interval of 1 ms.
const OPEN_SOCKETS: usize = 256;

/// A probe that runs until it is dropped.
#[derive(Debug)]
pub struct Probe {
    shared: Arc<ProbeState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct ProbeState {
    stop: AtomicBool,
    interval_ns: Nanos,
    /// The sequence number of the next probe.
    next: AtomicU64,
    /// The number of times that the thread has collected responses.
    collections: AtomicU64,
    slots: Box<[Slot]>,
}

/// The state of one probe. `sent` is 0 while the slot is being rewritten.
#[derive(Debug, Default)]
struct Slot {
    number: AtomicU64,
    sent: AtomicU64,
    /// The time at which the client's kernel received the response, or 0 if there is none.
    answered: AtomicU64,
    by: AtomicU8,
}

/// The response to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeResponse {
    /// The arrival time in nanoseconds.
    pub at: Nanos,
    /// The index of the node that responded.
    pub by: u8,
}

/// The results of the probes in a time window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of probes sent.
    pub sent: u64,
    /// The number of probes without a response.
    pub lost: u64,
    /// The time at which the first of these was sent.
    pub first_lost_at: Option<Nanos>,
    /// The longest time without a response, including the start and end of the window.
    pub gap_ns: Nanos,
    /// The highest latency of an answered probe.
    pub late_ns: Nanos,
    /// The nodes that responded, in order of arrival and without consecutive duplicates.
    pub owners: Vec<u8>,
}

impl Probe {
    /// Starts probing `vip` from `ns` once per `interval_ns`.
    pub fn start(ns: &NetNs, vip: IpAddr, interval_ns: Nanos) -> Result<Self> {
        Self::with_priority(ns, vip, interval_ns, realtime::PROBE)
    }

    /// Starts probing at the given real-time priority.
    pub fn with_priority(ns: &NetNs, vip: IpAddr, interval_ns: Nanos, priority: i32) -> Result<Self> {
        // Open one socket now, because the thread ignores such errors.
        ns.run(move || open(vip, 0).map(drop))??;
        let shared = Arc::new(ProbeState {
            stop: AtomicBool::new(false),
            interval_ns,
            next: AtomicU64::new(1),
            collections: AtomicU64::new(0),
            slots: (0..HISTORY).map(|_| Slot::default()).collect(),
        });
        let thread_state = shared.clone();
        let target = SocketAddr::new(vip, PORT);
        let ns = ns.clone();
        let thread = realtime::spawn("probe", priority, move || {
            ns.enter()?;
            let answered = epoll::create(epoll::CreateFlags::CLOEXEC)?;
            Ok(move || thread_state.run(target, &answered))
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns a probe that sends nothing. Querying it panics, because an empty report would satisfy
    /// most assertions.
    pub(crate) fn disabled() -> Self {
        Self { shared: Arc::default(), thread: None }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.thread.is_some()
    }

    /// Reports on the probes sent in a time window, which should end early enough for all its
    /// responses to have arrived.
    pub fn report(&self, from: Nanos, to: Nanos) -> Report {
        self.await_collection();
        let mut report = Report::default();
        let mut responses = Vec::new();
        for (sent, response) in self.window(from, to) {
            report.sent += 1;
            match response {
                Some(response) => {
                    report.late_ns = report.late_ns.max(response.at.saturating_sub(sent));
                    responses.push((response.at, response.by));
                }
                None => {
                    report.lost += 1;
                    report.first_lost_at.get_or_insert(sent);
                    debug_assert!(sent >= from);
                }
            }
        }
        responses.sort_unstable();
        let mut last = from;
        for (at, by) in responses {
            report.gap_ns = report.gap_ns.max(at.saturating_sub(last));
            last = last.max(at);
            if report.owners.last() != Some(&by) {
                report.owners.push(by);
            }
        }
        report.gap_ns = report.gap_ns.max(to.saturating_sub(last));
        report
    }

    /// Returns the client's waits in a time window. Each runs from a probe to the response to that
    /// probe or, if it was lost, to a later one.
    pub fn waits(&self, from: Nanos, to: Nanos) -> Vec<Range<Nanos>> {
        self.await_collection();
        let mut waits = Vec::new();
        let mut waiting_since = None;
        for (sent, response) in self.window(from, to) {
            let since = *waiting_since.get_or_insert(sent);
            if let Some(response) = response {
                waits.push(since..response.at.max(since));
                waiting_since = None;
            }
        }
        if let Some(since) = waiting_since {
            waits.push(since..to);
        }
        waits
    }

    /// Waits until the thread has collected pending responses. A response stays in its socket until
    /// the next tick, or longer if the thread is preempted, and must not count as lost.
    fn await_collection(&self) {
        let collections = || self.shared.collections.load(Ordering::Acquire);
        // The first collection may already have begun, and the second may immediately follow a
        // stall that kept the responder from replying.
        let enough = collections() + 3;
        while collections() < enough && self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            std::thread::sleep(Duration::from_nanos(self.shared.interval_ns));
        }
    }

    /// Returns the node that answered every probe in the last `span_ns`. The last three intervals
    /// are excluded, because their responses may be in flight.
    pub fn steady_owner(&self, span_ns: Nanos) -> Option<u8> {
        let now = clock::now();
        let to = now.saturating_sub(3 * self.shared.interval_ns);
        let mut owner = None;
        for (_, response) in self.window(to.saturating_sub(span_ns), to) {
            let by = response?.by;
            if owner.is_some_and(|o| o != by) {
                return None;
            }
            owner = Some(by);
        }
        owner
    }

    /// Returns the first response that arrived at or after `instant`.
    pub fn first_response(&self, instant: Nanos) -> Option<ProbeResponse> {
        // The response may belong to a probe that was sent slightly earlier.
        let from = instant.saturating_sub(10 * self.shared.interval_ns);
        let responses = self.window(from, Nanos::MAX).into_iter().filter_map(|(_, response)| response);
        responses.filter(|a| a.at >= instant).min_by_key(|a| a.at)
    }

    /// Returns the arrival time of the first response since `instant` from a node other than
    /// `excluded`.
    pub fn first_response_from_other(&self, instant: Nanos, excluded: usize) -> Option<Nanos> {
        let responses = self.window(instant, Nanos::MAX).into_iter().filter_map(|(_, response)| response);
        responses.filter(|a| usize::from(a.by) != excluded).map(|a| a.at).min()
    }

    /// Returns the send time and the response of each probe in a time window, oldest first.
    fn window(&self, from: Nanos, to: Nanos) -> Vec<(Nanos, Option<ProbeResponse>)> {
        assert!(self.is_enabled(), "this scene was built without a probe");
        let next = self.shared.next.load(Ordering::Acquire);
        let oldest = next.saturating_sub(HISTORY as u64).max(1);
        let mut found = Vec::new();
        for number in (oldest..next).rev() {
            let slot = self.shared.slot(number);
            let (sent, at) = (slot.sent.load(Ordering::Acquire), slot.answered.load(Ordering::Acquire));
            if slot.number.load(Ordering::Acquire) != number || sent == 0 || sent > to {
                continue;
            }
            if sent < from {
                break;
            }
            let response = (at != 0).then(|| ProbeResponse { at, by: slot.by.load(Ordering::Relaxed) });
            found.push((sent, response));
        }
        found.reverse();
        found
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl ProbeState {
    fn slot(&self, number: u64) -> &Slot {
        &self.slots[number as usize % HISTORY]
    }

    /// Sends a probe at each tick and then collects the responses.
    ///
    /// A response does not wake the thread. The kernel timestamps it, and a thread with a higher
    /// priority than the agents must leave them the CPUs.
    fn run(&self, target: SocketAddr, answered: &OwnedFd) {
        let mut due = clock::now();
        // Concurrent probes start at different ports.
        static BEGIN: AtomicU64 = AtomicU64::new(0);
        let begin = BEGIN.fetch_add(PORT_OFFSET, Ordering::Relaxed) % PORTS.len() as u64;
        let mut ports = PORTS.cycle().skip(begin as usize);
        let mut sockets: Vec<Option<UdpSocket>> = (0..OPEN_SOCKETS).map(|_| None).collect();
        let mut ready = Vec::with_capacity(OPEN_SOCKETS);
        for index in (0..OPEN_SOCKETS).cycle().take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            // Skip ports that are in use.
            let fresh = ports.by_ref().take(64).find_map(|port| open(target.ip(), port).ok());
            let data = EventData::new_u64(index as u64);
            sockets[index] = fresh.filter(|fresh| epoll::add(answered, fresh, data, EventFlags::IN).is_ok());
            realtime::sleep_until(due);
            let now = clock::now();
            if let Some(socket) = &sockets[index] {
                self.send(socket, target, now);
            }
            // After a stall, continue from now, so that probes that were never sent do not count as
            // lost.
            due = (due + self.interval_ns).max(now);
            // If this is interrupted, the next tick collects the responses.
            epoll::wait(answered, spare_capacity(&mut ready), Some(&Timespec::default())).ok();
            for socket in ready.drain(..).filter_map(|event| sockets[event.data.u64() as usize].as_ref()) {
                while let Some((number, response)) = receive(socket) {
                    self.record_response(number, response);
                }
            }
            self.collections.fetch_add(1, Ordering::Release);
        }
    }

    fn send(&self, socket: &UdpSocket, target: SocketAddr, now: Nanos) {
        let number = self.next.load(Ordering::Relaxed);
        let slot = self.slot(number);
        slot.sent.store(0, Ordering::Release);
        slot.answered.store(0, Ordering::Release);
        slot.number.store(number, Ordering::Release);
        slot.sent.store(now, Ordering::Release);
        self.next.store(number + 1, Ordering::Release);
        // If there is no neighbor or route, the probe counts as lost.
        socket.send_to(&number.to_le_bytes(), target).ok();
    }

    fn record_response(&self, number: u64, response: ProbeResponse) {
        let slot = self.slot(number);
        if slot.number.load(Ordering::Relaxed) == number && slot.answered.load(Ordering::Relaxed) == 0 {
            slot.by.store(response.by, Ordering::Relaxed);
            slot.answered.store(response.at, Ordering::Release);
        }
    }
}

/// Binds a socket to `port` in the calling thread's namespace, with the address family of `peer`.
fn open(peer: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let any: IpAddr = if peer.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((any, port))?;
    socket.set_nonblocking(true)?;
    stamp_arrivals(&socket)?;
    Ok(socket)
}

/// Enables kernel receive timestamps, so that gaps do not include the probe thread's own delay.
fn stamp_arrivals(socket: &UdpSocket) -> io::Result<()> {
    let on: libc::c_int = 1;
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: `on` outlives the call, and `length` is its size.
    let result = unsafe {
        let value = (&raw const on).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, value, length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the next queued response, and skips any network errors on the socket.
fn receive(socket: &UdpSocket) -> Option<(u64, ProbeResponse)> {
    for _ in 0..64 {
        let mut bytes = [0u8; PROBE_BYTES + 1];
        let mut control = [0u64; 8];
        let mut part = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() };
        // SAFETY: All zeros is a valid `msghdr`.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        message.msg_iov = &raw mut part;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = size_of_val(&control);
        // SAFETY: `message` points to live local buffers and has their lengths.
        let length = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
        if length < 0 {
            if io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock {
                return None;
            }
            continue;
        }
        if length == bytes.len() as isize {
            let mut number = [0; PROBE_BYTES];
            number.copy_from_slice(&bytes[..PROBE_BYTES]);
            let at = arrival(&message).unwrap_or_else(clock::now);
            return Some((u64::from_le_bytes(number), ProbeResponse { at, by: bytes[PROBE_BYTES] }));
        }
    }
    None
}

/// Converts the kernel's receive timestamp from `CLOCK_REALTIME` to `CLOCK_BOOTTIME`.
fn arrival(message: &libc::msghdr) -> Option<Nanos> {
    // SAFETY: recvmsg(2) has filled in `message`, and its control buffer is still alive.
    let stamp = unsafe {
        let header = libc::CMSG_FIRSTHDR(message);
        if header.is_null() || (*header).cmsg_type != libc::SCM_TIMESTAMPNS {
            return None;
        }
        libc::CMSG_DATA(header).cast::<libc::timespec>().read_unaligned()
    };
    let wall = clock_gettime(ClockId::Realtime);
    let age = (wall.tv_sec - stamp.tv_sec) * 1_000_000_000 + (wall.tv_nsec - stamp.tv_nsec);
    // Clamp the age, in case the wall clock was set after the packet arrived.
    let age = u64::try_from(age).unwrap_or(0).min(1_000_000_000);
    Some(clock::now().saturating_sub(age))
}
