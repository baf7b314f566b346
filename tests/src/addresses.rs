//! The address recorder, which uses rtnetlink(7) events to track when each node held each address.

use std::{
    io,
    net::IpAddr,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_types::ids::Nanos;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{overlap::Tenure, realtime, topology::Lab};

const EVENTS_MAX: usize = 1 << 20;

/// The addition or removal of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// The time at which the event was read, in nanoseconds.
    pub at: Nanos,
    /// The node's index in the lab.
    pub node: usize,
    pub address: IpAddr,
    /// Whether the address was added rather than removed.
    pub added: bool,
}

/// Records address events until it is dropped. Start it before the system under test.
#[derive(Debug)]
pub struct AddressRecorder {
    shared: Arc<RecorderState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct RecorderState {
    stop: AtomicBool,
    events: Mutex<Vec<Event>>,
}

impl AddressRecorder {
    /// Starts recording the address events of all nodes.
    pub fn start(lab: &Lab) -> Result<Self> {
        let sockets = lab.nodes.iter().map(|node| node.ns.run(subscribe)?).collect::<Result<Vec<_>>>()?;
        let shared = Arc::new(RecorderState { stop: AtomicBool::new(false), events: Mutex::default() });
        let thread_state = shared.clone();
        let thread = realtime::spawn("addresses", realtime::PROBE, move || Ok(move || thread_state.run(&sockets)))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns all events so far.
    pub fn events(&self) -> Vec<Event> {
        self.shared.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the intervals in which each node held `address`. An open interval ends at `now`.
    pub fn tenures(&self, address: IpAddr, now: Nanos) -> Vec<Tenure> {
        tenures(&self.events(), address, now)
    }
}

fn tenures(events: &[Event], address: IpAddr, now: Nanos) -> Vec<Tenure> {
    let mut held = std::collections::BTreeMap::<usize, Nanos>::new();
    let mut tenures = Vec::new();
    for event in events.iter().filter(|e| e.address == address) {
        if event.added {
            held.entry(event.node).or_insert(event.at);
        } else if let Some(first) = held.remove(&event.node) {
            tenures.push(Tenure { holder: event.node, first, last: event.at });
        }
    }
    tenures.extend(held.into_iter().map(|(holder, first)| Tenure { holder, first, last: now.max(first) }));
    tenures
}

impl AddressRecorder {
    /// Stops recording and keeps the recorded events.
    ///
    /// The process that adds an address pays for notifying each subscriber, which would distort
    /// benchmarks with many addresses.
    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl Drop for AddressRecorder {
    fn drop(&mut self) {
        self.stop();
    }
}

impl RecorderState {
    fn run(&self, sockets: &[OwnedFd]) {
        let mut buffer = vec![0u8; 1 << 16];
        while !self.stop.load(Ordering::Relaxed) {
            let mut fds: Vec<_> = sockets.iter().map(|s| PollFd::new(s, PollFlags::IN)).collect();
            let timeout = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
            if poll(&mut fds, Some(&timeout)).is_err() {
                continue;
            }
            for (node, socket) in sockets.iter().enumerate() {
                let (fd, data) = (socket.as_raw_fd(), buffer.as_mut_ptr().cast());
                // SAFETY: `data` points to a live buffer of the given length.
                let length = unsafe { libc::recv(fd, data, buffer.len(), libc::MSG_DONTWAIT) };
                let Ok(length) = usize::try_from(length) else {
                    continue;
                };
                let at = clock::now();
                let found = parse(&buffer[..length]);
                let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
                let capacity = EVENTS_MAX - events.len().min(EVENTS_MAX);
                events.extend(found.into_iter().take(capacity).map(|(address, added)| Event {
                    at,
                    node,
                    address,
                    added,
                }));
            }
        }
    }
}

/// Subscribes to address events in the calling thread's network namespace.
fn subscribe() -> Result<OwnedFd> {
    // SAFETY: All zeros is a valid `sockaddr_nl`, and it outlives bind(2). The new descriptor has
    // no other owner.
    unsafe {
        let fd = libc::socket(libc::AF_NETLINK, libc::SOCK_RAW | libc::SOCK_CLOEXEC, libc::NETLINK_ROUTE);
        if fd < 0 {
            return Err(io::Error::last_os_error()).context("cannot open a netlink socket");
        }
        let socket = OwnedFd::from_raw_fd(fd);
        let mut address: libc::sockaddr_nl = std::mem::zeroed();
        address.nl_family = libc::AF_NETLINK as u16;
        address.nl_groups = (libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR) as u32;
        let length = size_of::<libc::sockaddr_nl>() as libc::socklen_t;
        if libc::bind(fd, (&raw const address).cast(), length) != 0 {
            return Err(io::Error::last_os_error()).context("cannot subscribe to address events");
        }
        Ok(socket)
    }
}

/// Parses the address messages in an rtnetlink datagram. Each consists of an `nlmsghdr` (16 bytes),
/// an `ifaddrmsg` (8 bytes) and attributes.
fn parse(mut bytes: &[u8]) -> Vec<(IpAddr, bool)> {
    let mut found = Vec::new();
    while let Some((message, rest)) = split_message(bytes, 16) {
        bytes = rest;
        let added = match u16::from_ne_bytes([message[4], message[5]]) {
            libc::RTM_NEWADDR => true,
            libc::RTM_DELADDR => false,
            _ => continue,
        };
        let mut attributes = message.get(24..).unwrap_or_default();
        let mut address = None;
        while let Some((attribute, rest)) = split_attribute(attributes) {
            attributes = rest;
            let kind = u16::from_ne_bytes([attribute[2], attribute[3]]);
            let value = match attribute.len() {
                8 => <[u8; 4]>::try_from(&attribute[4..]).ok().map(IpAddr::from),
                20 => <[u8; 16]>::try_from(&attribute[4..]).ok().map(IpAddr::from),
                _ => None,
            };
            // Prefer IFA_LOCAL. IFA_ADDRESS is the peer's address on point-to-point links, but it
            // is the only attribute that IPv6 sends.
            if value.is_some() && (kind == libc::IFA_LOCAL || (kind == libc::IFA_ADDRESS && address.is_none())) {
                address = value;
            }
        }
        found.extend(address.map(|a| (a, added)));
    }
    found
}

/// Splits off the first message. Its first four bytes hold its length, excluding padding.
fn split_message(bytes: &[u8], min_length: usize) -> Option<(&[u8], &[u8])> {
    let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
    split_padded(bytes, length, min_length)
}

fn split_attribute(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
    split_padded(bytes, length, 4)
}

fn split_padded(bytes: &[u8], length: usize, min_length: usize) -> Option<(&[u8], &[u8])> {
    let head = bytes.get(..length).filter(|head| head.len() >= min_length)?;
    let padded = length.div_ceil(4) * 4;
    Some((head, bytes.get(padded..).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{topology::Spec, wait};
    use std::time::Duration;

    #[test]
    fn added_and_removed_addresses_are_recorded() {
        let lab = Lab::new(Spec { arbiter: false, clients: 0, ..Spec::standard("addresses-test") }).unwrap();
        let recorder = AddressRecorder::start(&lab).unwrap();
        lab.nodes[1].ns.ip("address add 192.0.2.77/24 dev front0\naddress add 2001:db8::77/64 dev front0").unwrap();
        lab.nodes[1].ns.ip("address del 192.0.2.77/24 dev front0").unwrap();
        let last = |e: &Event| !e.added && e.address.is_ipv4();
        wait::until(Duration::from_secs(5), "the last event", || Ok(recorder.events().iter().any(last))).unwrap();
        let v4 = recorder.tenures("192.0.2.77".parse().unwrap(), clock::now());
        let v6 = recorder.tenures("2001:db8::77".parse().unwrap(), clock::now());
        assert_eq!((v4.len(), v4[0].holder), (1, 1));
        assert_eq!((v6.len(), v6[0].holder), (1, 1));
        assert!(v6[0].last > v4[0].last);
    }

    #[test]
    fn truncated_messages_yield_no_events() {
        for length in 0..40u8 {
            let mut bytes = vec![length; 40];
            bytes[..4].copy_from_slice(&u32::from(length).to_ne_bytes());
            bytes[4..6].copy_from_slice(&libc::RTM_NEWADDR.to_ne_bytes());
            assert!(parse(&bytes).is_empty());
            assert!(parse(&bytes[..usize::from(length)]).is_empty());
        }
    }
}
