//! The wire observer, which sends ARP requests and neighbor solicitations for each VIP every few
//! milliseconds and records which machines reply.
//!
//! It runs in its own namespace, so the replies do not affect the clients' neighbor caches.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    thread::JoinHandle,
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_types::ids::Nanos;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{
    overlap::{Tenure, tenures_of},
    packet::{self, Claim},
    realtime,
    topology::{Lab, Mac, backplane_mac},
};

/// The time between two requests for the same address.
const REQUEST_INTERVAL_NS: Nanos = 2_000_000;
/// The interval for guests, for which a request is much more expensive.
const GUEST_REQUEST_INTERVAL_NS: Nanos = 20_000_000;
/// Replies that are at most this many intervals apart belong to one tenure, which tolerates a few
/// lost replies.
const MAX_GAP_INTERVALS: Nanos = 5;
const CLAIMS_MAX: usize = 1 << 21;

/// An observer that runs until it is dropped.
#[derive(Debug)]
pub struct WireObserver {
    shared: Arc<ObserverState>,
    thread: Option<JoinHandle<()>>,
    macs: Vec<Mac>,
}

#[derive(Debug)]
struct ObserverState {
    interval_ns: Nanos,
    /// The addresses to query. `source` and `mac` are the observer's IP addresses and initial MAC
    /// address.
    vips: Vec<IpAddr>,
    source: (Ipv4Addr, Ipv6Addr),
    mac: Mac,
    /// The number of calls to [`WireObserver::discard_pending_replies`].
    round: AtomicU8,
    stop: AtomicBool,
    claims: Mutex<Vec<(Nanos, Claim)>>,
}

impl WireObserver {
    /// Starts querying `vips` on the lab's client network.
    pub fn start(lab: &Lab, vips: &[IpAddr]) -> Result<Self> {
        let machine = &lab.observer;
        let source = machine.client_addresses.context("the observer is not on the client network")?;
        let filter_vips = vips.to_vec();
        let socket = machine.ns.run(move || open_packet_socket(&filter_vips))??;
        let interval_ns = if lab.spec.guests { GUEST_REQUEST_INTERVAL_NS } else { REQUEST_INTERVAL_NS };
        let claims = Mutex::new(Vec::with_capacity(1 << 16));
        let (vips, mac, round) = (vips.to_vec(), machine.client_mac, AtomicU8::new(0));
        let shared =
            Arc::new(ObserverState { interval_ns, vips, source, mac, round, stop: AtomicBool::new(false), claims });
        let thread_state = shared.clone();
        let thread = realtime::spawn("wire-observer", realtime::PROBE, move || Ok(move || thread_state.run(&socket)))?;
        Ok(Self { shared, thread: Some(thread), macs: lab.nodes.iter().map(|n| n.client_mac).collect() })
    }

    /// Ignores all later replies to requests that have already been sent. New requests use a
    /// different source MAC address, which identifies their replies.
    ///
    /// Call this after pausing a guest. A reply that is queued in the guest is sent when it
    /// resumes, and does not show that the guest still claims the address.
    pub fn discard_pending_replies(&self) {
        self.shared.round.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the addresses that the observer queries.
    pub fn vips(&self) -> &[IpAddr] {
        &self.shared.vips
    }

    /// Returns the claims in a time window, oldest first.
    pub fn claims(&self, from: Nanos, to: Nanos) -> Vec<(Nanos, Claim)> {
        let claims = self.shared.claims.lock().unwrap_or_else(PoisonError::into_inner);
        let start = claims.partition_point(|(at, _)| *at < from);
        claims[start..].iter().take_while(|(at, _)| *at <= to).copied().collect()
    }

    /// Discards the claims before an instant. Otherwise, a long run would reach [`CLAIMS_MAX`] and
    /// stop recording.
    pub fn forget(&self, before: Nanos) {
        let mut claims = self.shared.claims.lock().unwrap_or_else(PoisonError::into_inner);
        let old = claims.partition_point(|(at, _)| *at < before);
        claims.drain(..old);
    }

    /// Returns the intervals in which each machine replied for `vip`. The holder is the node's
    /// index in the lab, or the number of nodes for any other machine.
    pub fn tenures(&self, vip: IpAddr, from: Nanos, to: Nanos) -> Vec<Tenure> {
        let answers = self.claims(from, to).into_iter().filter(|(_, c)| c.solicited && c.address == vip);
        tenures_of(answers.map(|(at, c)| (self.holder(c.mac), at)), MAX_GAP_INTERVALS * self.shared.interval_ns)
    }

    /// Returns the indexes of the nodes that replied for `vip` within the last `span_ns`.
    pub fn answering(&self, vip: IpAddr, span_ns: Nanos) -> Vec<usize> {
        let now = clock::now();
        let mut nodes: Vec<_> = self.tenures(vip, now.saturating_sub(span_ns), now).iter().map(|t| t.holder).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    fn holder(&self, mac: Mac) -> usize {
        // A node's other cards may be on the same switch.
        self.macs.iter().position(|own| *own == mac || backplane_mac(mac[4], own[5]) == mac).unwrap_or(self.macs.len())
    }
}

impl Drop for WireObserver {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl ObserverState {
    /// Returns the source MAC address for a round: a locally administered address whose second byte
    /// is the round.
    fn source_mac(&self, round: u8) -> Mac {
        let mut mac = self.mac;
        mac[1] = mac[1].wrapping_add(round);
        mac
    }

    fn run(&self, socket: &OwnedFd) {
        let mut due = clock::now();
        while !self.stop.load(Ordering::Relaxed) {
            let now = clock::now();
            if now >= due {
                let source_mac = self.source_mac(self.round.load(Ordering::Relaxed));
                for vip in &self.vips {
                    let request = packet::build_request(source_mac, self.source, *vip);
                    // SAFETY: The pointer and length describe a live buffer. A failure loses only
                    // this request.
                    unsafe { libc::send(socket.as_raw_fd(), request.as_ptr().cast(), request.len(), 0) };
                }
                due = (due + self.interval_ns).max(now);
            }
            let timeout = Timespec { tv_sec: 0, tv_nsec: due.saturating_sub(clock::now()).min(999_999_999) as i64 };
            let mut fds = [PollFd::new(socket, PollFlags::IN)];
            if poll(&mut fds, Some(&timeout)).is_ok_and(|ready| ready > 0) {
                self.drain(socket);
            }
        }
    }

    fn drain(&self, socket: &OwnedFd) {
        let mut frame = [0u8; 256];
        for _ in 0..256 {
            let (fd, flags) = (socket.as_raw_fd(), libc::MSG_DONTWAIT | libc::MSG_TRUNC);
            // SAFETY: The pointer and length describe a live buffer.
            let length = unsafe { libc::recv(fd, frame.as_mut_ptr().cast(), frame.len(), flags) };
            let Ok(length) = usize::try_from(length) else {
                return;
            };
            self.record(&frame[..length.min(frame.len())]);
        }
    }

    /// Records the claim in a frame, unless it is a reply to a request from an earlier round.
    fn record(&self, frame: &[u8]) {
        let round = self.round.load(Ordering::Relaxed);
        let late = |claim: &Claim| claim.solicited && (0..round).any(|earlier| claim.to == self.source_mac(earlier));
        if let Some(claim) = packet::parse_claim(frame).filter(|claim| !late(claim)) {
            let mut claims = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
            if claims.len() < CLAIMS_MAX {
                claims.push((clock::now(), claim));
            }
        }
    }
}

/// Builds a classic BPF filter (linux/filter.h) that drops ARP frames for other addresses. Without
/// it, a node that announces a thousand addresses would pay for waking the observer each time.
fn arp_filter(vips: &[IpAddr]) -> Vec<libc::sock_filter> {
    const LOAD_HALF: u16 = 0x28;
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let step = |code, jt, jf, k| libc::sock_filter { code, jt, jf, k };
    let known: Vec<u32> =
        vips.iter().filter_map(|ip| if let IpAddr::V4(v4) = ip { Some((*v4).into()) } else { None }).collect();
    // A jump offset is the number of instructions to skip. The last two instructions drop and
    // accept.
    let left = known.len() as u8;
    let mut program = vec![
        step(LOAD_HALF, 0, 0, 12),
        step(JUMP_IF_EQUAL, 0, left + 2, libc::ETH_P_ARP as u32),
        // Load the sender's IP address.
        step(LOAD_WORD, 0, 0, 28),
    ];
    program.extend(known.iter().zip((1..=left).rev()).map(|(vip, left)| step(JUMP_IF_EQUAL, left, 0, *vip)));
    program.extend([step(RETURN, 0, 0, 0), step(RETURN, 0, 0, u32::MAX)]);
    program
}

/// Opens a socket on `front0` that receives no ARP packets except from these senders.
pub(crate) fn open_packet_socket(vips: &[IpAddr]) -> Result<OwnedFd> {
    let protocol = (libc::ETH_P_ALL as u16).to_be();
    let mut steps = arp_filter(vips);
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: All zeros is a valid `sockaddr_ll`. The address and the filter outlive the calls, and
    // the new descriptor has no other owner.
    unsafe {
        let fd = libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, i32::from(protocol));
        if fd < 0 {
            return Err(io::Error::last_os_error()).context("cannot open a packet socket; run as root");
        }
        let socket = OwnedFd::from_raw_fd(fd);
        let mut address: libc::sockaddr_ll = std::mem::zeroed();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = protocol;
        address.sll_ifindex = libc::if_nametoindex(c"front0".as_ptr()) as i32;
        let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
        let size = size_of::<libc::sock_fprog>() as libc::socklen_t;
        if libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, (&raw const program).cast(), size) != 0 {
            return Err(io::Error::last_os_error()).context("cannot attach a filter to the packet socket");
        }
        if libc::bind(fd, (&raw const address).cast(), length) != 0 {
            return Err(io::Error::last_os_error()).context("cannot bind a packet socket to front0");
        }
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_to_an_earlier_round_is_ignored() {
        let (vip, node) = (Ipv4Addr::new(192, 0, 2, 100), [2, 0, 0, 0, 0, 1]);
        let shared = ObserverState {
            interval_ns: REQUEST_INTERVAL_NS,
            vips: vec![vip.into()],
            source: (Ipv4Addr::new(192, 0, 2, 9), Ipv6Addr::LOCALHOST),
            mac: [2, 0, 0, 0, 0, 9],
            round: AtomicU8::new(0),
            stop: AtomicBool::new(false),
            claims: Mutex::new(Vec::new()),
        };
        let answer = |to: Mac| {
            // An ARP reply is a request with a different opcode, addressed to the requester.
            let mut frame = packet::build_request(node, (vip, Ipv6Addr::LOCALHOST), shared.source.0.into());
            frame[..6].copy_from_slice(&to);
            frame[21] = 2;
            frame
        };
        let noted = || shared.claims.lock().unwrap().len();
        shared.record(&answer(shared.source_mac(0)));
        assert_eq!(noted(), 1);

        shared.round.store(1, Ordering::Relaxed);
        shared.record(&answer(shared.source_mac(0)));
        assert_eq!(noted(), 1, "a reply to an earlier request must be ignored");
        shared.record(&answer(shared.source_mac(1)));
        assert_eq!(noted(), 2);
        shared.record(&answer([2, 0, 0, 0, 0, 7]));
        assert_eq!(noted(), 3, "a reply to another host must be recorded");
    }
}
