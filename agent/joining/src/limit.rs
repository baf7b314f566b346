//! Limits handshakes: an address with repeated failures is locked out, and idle connections cannot
//! block a legitimate join.

use std::{
    collections::{HashMap, VecDeque},
    net::{IpAddr, Shutdown, TcpStream},
    time::{Duration, Instant},
};

/// The number of concurrent or consecutive attempts allowed per address, since an operator may
/// mistype the token.
const ATTEMPTS_MAX: u32 = 5;
/// How long an address is locked out after its last attempt.
const LOCKOUT: Duration = Duration::from_secs(10);
/// The maximum number of tracked addresses. An attacker with more is still limited by
/// [`PENDING_MAX`].
const ADDRESSES_MAX: usize = 4096;
/// The maximum number of unauthenticated connections. A token holder authenticates quickly, so the
/// oldest connection is evicted.
pub(super) const PENDING_MAX: usize = 64;

/// Tracks the attempts and connections of unauthenticated peers.
#[derive(Debug, Default)]
pub(super) struct HandshakeLimiter {
    attempts: HashMap<IpAddr, (u32, Instant)>,
    pending: VecDeque<(u64, TcpStream)>,
    /// The number of handshakes started so far.
    pub(super) entered: u64,
    failed: u64,
}

impl HandshakeLimiter {
    /// Returns whether an address may attempt a handshake. The attempt counts until it has
    /// [`succeeded`](Self::succeeded).
    pub fn admits(&mut self, from: IpAddr, now: Instant) -> bool {
        if self.attempts.len() >= ADDRESSES_MAX {
            self.attempts.retain(|_, (_, last)| now.duration_since(*last) < LOCKOUT);
        }
        if self.attempts.len() >= ADDRESSES_MAX && !self.attempts.contains_key(&from) {
            return true;
        }
        let (count, last) = self.attempts.entry(from).or_insert((0, now));
        if now.duration_since(*last) >= LOCKOUT {
            *count = 0;
        }
        if *count >= ATTEMPTS_MAX {
            return false;
        }
        (*count, *last) = (*count + 1, now);
        true
    }

    /// Registers a handshake and returns its ID for [`end_handshake`](Self::end_handshake).
    pub fn begin_handshake(&mut self, tcp: TcpStream) -> u64 {
        if self.pending.len() >= PENDING_MAX
            && let Some((_, oldest)) = self.pending.pop_front()
        {
            // The shutdown wakes the connection's thread, which then exits. The socket may already
            // be closed.
            drop(oldest.shutdown(Shutdown::Both));
        }
        self.entered += 1;
        self.pending.push_back((self.entered, tcp));
        self.entered
    }

    /// Unregisters a handshake, whether or not it succeeded.
    pub fn end_handshake(&mut self, number: u64) {
        self.pending.retain(|(one, _)| *one != number);
    }

    /// Clears the attempts of an address that has authenticated.
    pub fn succeeded(&mut self, from: IpAddr) {
        self.attempts.remove(&from);
    }

    /// Counts a failed handshake and returns the total over all addresses.
    pub fn failed(&mut self) -> u64 {
        self.failed += 1;
        self.failed
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read as _, net::TcpListener};

    use super::*;

    #[test]
    fn repeated_failures_lock_out_only_that_address() {
        let (mut limit, now) = (HandshakeLimiter::default(), Instant::now());
        let (bad, good) = (IpAddr::from([10, 0, 0, 9]), IpAddr::from([10, 0, 0, 2]));
        for _ in 0..ATTEMPTS_MAX {
            assert!(limit.admits(bad, now) && limit.admits(good, now));
            limit.succeeded(good);
        }
        assert!(!limit.admits(bad, now) && limit.admits(good, now));
        let later = now + LOCKOUT;
        for _ in 0..ATTEMPTS_MAX {
            assert!(limit.admits(bad, later), "old failures are forgotten");
        }
        assert!(!limit.admits(bad, later));
    }

    #[test]
    fn tracked_addresses_are_bounded() {
        let (mut limit, now) = (HandshakeLimiter::default(), Instant::now());
        for number in 0..10_000u32 {
            assert!(limit.admits(IpAddr::from(number.to_be_bytes()), now));
        }
        assert_eq!(limit.attempts.len(), ADDRESSES_MAX);
    }

    #[test]
    fn oldest_pending_handshake_is_evicted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut limit = HandshakeLimiter::default();
        let mut enter = || {
            let there = TcpStream::connect(address).unwrap();
            (limit.begin_handshake(listener.accept().unwrap().0), there)
        };
        let mut all: Vec<_> = (0..=PENDING_MAX).map(|_| enter()).collect();
        assert_eq!(all[0].1.read(&mut [0]).unwrap(), 0, "the oldest connection is closed");
        all[1].1.set_nonblocking(true).unwrap();
        assert!(all[1].1.read(&mut [0]).is_err(), "the second connection stays open");
        all.iter().for_each(|(number, _)| limit.end_handshake(*number));
        assert!(limit.pending.is_empty());
    }
}
