//! The one way to ask other members and to wait for their replies.
//!
//! An [`Exchange`] numbers the requests, accepts one reply from each member that was asked, applies
//! the deadlines, and limits how many requests wait. It does no I/O: its owner sends the messages,
//! which carry the number, and passes in the replies and the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{ids::VoterId, time::Instant};

/// The requests of one kind that wait for replies of type `R`.
///
/// `C` is the context that the owner keeps with each request, such as a group or a waiting caller.
#[derive(Clone, Debug)]
pub struct Exchange<C, R> {
    pending: BTreeMap<u64, Request<C, R>>,
    limit: usize,
    last_number: u64,
}

/// A request and the replies that it has received.
#[derive(Clone, Debug)]
pub struct Request<C, R> {
    pub context: C,
    pub replies: BTreeMap<VoterId, R>,
    /// The members that were asked and have not replied.
    pub missing: BTreeSet<VoterId>,
    pub deadline: Instant,
}

/// A request was not begun, because too many others wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many pending requests (the limit is {limit}); try again")]
pub struct Full {
    pub limit: usize,
}

impl<C, R> Exchange<C, R> {
    /// Creates an exchange in which at most `limit` requests wait.
    pub const fn new(limit: usize) -> Self {
        Self { pending: BTreeMap::new(), limit, last_number: 0 }
    }

    /// Begins a request, and returns the number that the caller must send to each of `members`.
    ///
    /// A request to no member is due immediately.
    pub fn begin(
        &mut self,
        now: Instant,
        timeout: Duration,
        members: impl IntoIterator<Item = VoterId>,
        context: C,
    ) -> Result<u64, Full> {
        if self.pending.len() >= self.limit {
            return Err(Full { limit: self.limit });
        }
        // The numbers follow the clock, which outlasts the agent. A late reply to the previous
        // agent on this machine therefore matches no request of this one.
        let number = now.as_nanos().max(self.last_number + 1);
        self.last_number = number;
        let missing = BTreeSet::from_iter(members);
        let deadline = if missing.is_empty() { now } else { now + timeout };
        self.pending.insert(number, Request { context, replies: BTreeMap::new(), missing, deadline });
        Ok(number)
    }

    /// Records a reply. If it was the last missing one, this removes the request and returns it.
    ///
    /// A reply is ignored if its request has ended, if its sender was not asked, or if its sender
    /// has already replied.
    #[must_use]
    pub fn record(&mut self, from: VoterId, number: u64, reply: R) -> Option<Request<C, R>> {
        let request = self.pending.get_mut(&number)?;
        if !request.missing.remove(&from) {
            return None;
        }
        request.replies.insert(from, reply);
        if request.missing.is_empty() { self.pending.remove(&number) } else { None }
    }

    /// Removes and returns the requests whose deadline has passed.
    pub fn expire(&mut self, now: Instant) -> Vec<Request<C, R>> {
        self.end_if(|request| request.deadline <= now)
    }

    /// Removes and returns the requests for which further waiting is pointless.
    pub fn end_if(&mut self, is_over: impl Fn(&Request<C, R>) -> bool) -> Vec<Request<C, R>> {
        self.pending.extract_if(.., |_, request| is_over(request)).map(|(_, request)| request).collect()
    }

    /// Returns the requests that wait, oldest first.
    pub fn pending(&self) -> impl Iterator<Item = &Request<C, R>> {
        self.pending.values()
    }

    /// Returns when [`Self::expire`] must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        self.pending().map(|request| request.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const B: VoterId = VoterId(2);
    const C: VoterId = VoterId(3);
    const NOW: Instant = Instant::from_nanos(1_000);
    const TIMEOUT: Duration = Duration::from_secs(1);

    fn exchange() -> Exchange<&'static str, u32> {
        Exchange::new(2)
    }

    #[test]
    fn a_request_ends_when_every_member_has_replied_once() {
        let mut exchange = exchange();
        let number = exchange.begin(NOW, TIMEOUT, [B, C], "web").unwrap();
        assert!(exchange.record(B, number, 1).is_none());
        assert!(exchange.record(B, number, 2).is_none());
        let request = exchange.record(C, number, 3).unwrap();
        assert_eq!(request.context, "web");
        assert_eq!(request.replies, BTreeMap::from([(B, 1), (C, 3)]));
        assert_eq!(exchange.deadline(), None);
    }

    #[test]
    fn a_member_that_was_not_asked_cannot_reply() {
        let mut exchange = exchange();
        let to_b = exchange.begin(NOW, TIMEOUT, [B], "web").unwrap();
        exchange.begin(NOW, TIMEOUT, [C], "db").unwrap();
        assert!(exchange.record(C, to_b, 1).is_none());
        assert!(exchange.pending().all(|request| request.replies.is_empty()));
    }

    #[test]
    fn a_request_expires_with_its_replies_and_ignores_late_ones() {
        let mut exchange = exchange();
        let number = exchange.begin(NOW, TIMEOUT, [B, C], "web").unwrap();
        assert!(exchange.record(B, number, 1).is_none());
        assert!(exchange.expire(NOW + TIMEOUT / 2).is_empty());
        assert_eq!(exchange.deadline(), Some(NOW + TIMEOUT));
        let expired = exchange.expire(NOW + TIMEOUT);
        assert_eq!(expired[0].replies, BTreeMap::from([(B, 1)]));
        assert_eq!(expired[0].missing, BTreeSet::from([C]));
        assert!(exchange.record(C, number, 2).is_none());
    }

    #[test]
    fn a_request_to_no_member_is_due_immediately() {
        let mut exchange = exchange();
        exchange.begin(NOW, TIMEOUT, [], "web").unwrap();
        assert_eq!(exchange.expire(NOW).len(), 1);
    }

    #[test]
    fn a_full_exchange_refuses_requests_until_one_ends() {
        let mut exchange = exchange();
        exchange.begin(NOW, TIMEOUT, [B], "web").unwrap();
        exchange.begin(NOW, TIMEOUT, [B], "db").unwrap();
        assert_eq!(exchange.begin(NOW, TIMEOUT, [B], "mail"), Err(Full { limit: 2 }));
        assert_eq!(exchange.end_if(|request| request.context == "db").len(), 1);
        assert!(exchange.begin(NOW, TIMEOUT, [B], "mail").is_ok());
    }

    #[test]
    fn a_reply_to_the_previous_agent_matches_no_request() {
        let old_number = exchange().begin(NOW, TIMEOUT, [B], "web").unwrap();
        let mut restarted = exchange();
        restarted.begin(NOW + Duration::from_millis(1), TIMEOUT, [B], "db").unwrap();
        assert!(restarted.record(B, old_number, 1).is_none());
    }
}
