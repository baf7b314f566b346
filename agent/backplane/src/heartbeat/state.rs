//! What the heartbeat thread shares with the rest of the agent.

use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

use super::{clock_gain, sleep::Alarm};
use baton_kernel::Tables;
use baton_protocol::{
    adaptation::Measurement,
    pair::{Declaration, LeaseLimit},
    stalls::Stalls,
};
use baton_types::ids::{Nanos, VoterId};

/// The state shared by the core and the heartbeat thread. Each field is a single atomic, so no lock
/// is needed.
#[derive(Debug, Default)]
pub struct HeartbeatState {
    /// Sockets for the same peers and links, which the thread takes after an address has changed.
    pub new_sockets: std::sync::Mutex<Option<Vec<super::PeerSocket>>>,
    /// The progress counter, which increases while the core is running.
    pub progress: AtomicU32,
    /// Until this time, the thread increases the counter for a core that sleeps.
    pub progress_until: AtomicU64,
    /// The Raft leader that the core knows, or 0.
    pub leader: AtomicU32,
    /// The Raft term.
    pub term: AtomicU64,
    /// The index of the last Raft log entry.
    pub log_index: AtomicU64,
    /// The links on which each voter's heartbeats arrive: one bit mask of links per voter ID.
    pub(super) links: [AtomicU32; VoterId::MAX as usize + 1],
    /// The voters whose hold has expired on this member, as a bit mask (bit = ID - 1).
    pub unreachable: AtomicU32,
    /// The digest of the shared configuration, which a reload can change.
    pub digest: AtomicU32,
    /// The time at which the thread last ran.
    pub(super) last_tick: AtomicU64,
    /// The length and the end time of the thread's last stall.
    pub(super) stall_ns: AtomicU64,
    pub(super) stall_ended: AtomicU64,
    /// When the thread last found this member without its lease.
    pub(super) lease_missed: AtomicU64,
    /// The total length of all stalls, ns.
    pub(super) stalled: AtomicU64,
    /// The time since which the thread has observed the clock with the current window.
    pub(super) observing_since: AtomicU64,
    /// The longest hold in use, in nanoseconds. The thread observes the clock for at least this
    /// long; see [`Self::clock_gain`].
    pub(super) longest_hold: AtomicU64,
    /// The current hold.
    pub(super) hold: AtomicU64,
    /// Whether the thread has real-time priority.
    pub has_priority: AtomicBool,
    /// The fields of a [`Measurement`].
    round_trip: AtomicU64,
    slow_peer: AtomicU8,
    interruptions: AtomicU64,
    last_interruption: AtomicU64,
    /// The window over which the thread currently observes the clock, in nanoseconds.
    pub(super) observed_window: AtomicU64,
    /// The smallest lead of `CLOCK_BOOTTIME` over `CLOCK_MONOTONIC_RAW` within that window.
    pub(super) smallest_lead: AtomicI64,
    /// The number of times that the thread was late by more than half an interval.
    pub late: AtomicU64,
    /// The maximum lateness, in nanoseconds.
    pub late_max: AtomicU64,
    /// The number of heartbeats that could not be sent.
    pub unsent: AtomicU64,
    /// The errno of the last failed send, or 0 once all heartbeats are sent again.
    pub send_errno: AtomicU32,
    /// The number of times that this member's lease has expired.
    pub lease_expiries: AtomicU64,
    /// Suppresses sending while the restart helper sends heartbeats for this member.
    pub paused: AtomicBool,
    /// Whether all peers expect the paths to take turns.
    pub may_alternate: AtomicBool,
    /// For how much longer than an interval this member may be silent, or 0.
    pub rest: AtomicU64,
    /// The rest that the thread has planned after its last tick.
    pub(super) planned_rest: AtomicU64,
    pub(super) alarm: Alarm,
    /// An upper limit for the interval that overrides the configuration, in nanoseconds; 0 for
    /// none.
    pub interval_max: AtomicU64,
    /// The sequence number of the last heartbeat. If it is set before the start, the thread
    /// continues after it.
    pub sequence: AtomicU64,
    /// Whether the machine has been suspended since the agent started. A lease that the node renews
    /// alone then expires permanently.
    pub suspended: AtomicBool,
    /// Whether no hold or lease can expire before the thread's next tick. The thread wakes the core
    /// when this becomes false.
    pub(super) steady: AtomicBool,
    pub(super) stop: AtomicBool,
    /// The fields of a [`LeaseLimit`], in order. The partner is 0 if there is no limit.
    limit: [AtomicU64; 6],
}

impl HeartbeatState {
    /// Makes a resting thread send what has changed immediately.
    pub fn rouse(&self) {
        self.alarm.rouse();
    }

    /// Sets for how long a link may be silent before it is down.
    pub fn set_hold(&self, hold: Nanos) {
        self.hold.store(hold, Relaxed);
        self.longest_hold.fetch_max(hold, Relaxed);
    }

    pub(super) fn set_measurement(&self, measurement: Measurement) {
        self.round_trip.store(measurement.round_trip, Relaxed);
        self.slow_peer.store(measurement.slow_peer.map_or(0, |peer| peer.0), Relaxed);
        self.last_interruption.store(measurement.last_interruption, Relaxed);
        // A reader that sees the new count also sees its length.
        self.interruptions.store(measurement.interruptions, Release);
    }

    pub fn measurement(&self) -> Measurement {
        Measurement {
            interruptions: self.interruptions.load(Acquire),
            last_interruption: self.last_interruption.load(Relaxed),
            round_trip: self.round_trip.load(Relaxed),
            slow_peer: Some(VoterId(self.slow_peer.load(Relaxed))).filter(|peer| peer.0 != 0),
        }
    }

    pub fn set_lease_limit(&self, limit: Option<LeaseLimit>) {
        let Some(LeaseLimit { partner, allowance, extended_since, extended_until, is_alone, declaration }) = limit
        else {
            return self.limit[0].store(0, Release);
        };
        // In this order, a reader never combines the begin of an extension with the end of an earlier one.
        let values =
            [partner.0.into(), allowance, extended_since, extended_until, is_alone.into(), declaration.encode().into()];
        self.limit.iter().zip(values).rev().for_each(|(field, value)| field.store(value, Release));
    }

    /// Returns until when the [`LeaseLimit`] lets this node renew its lease.
    pub fn renews_until(&self, tables: &Tables) -> Nanos {
        self.lease_limit().map_or(Nanos::MAX, |limit| {
            limit.until(tables.lease_basis(limit.partner), tables.peer_view(limit.partner).is_alone)
        })
    }

    pub fn lease_limit(&self) -> Option<LeaseLimit> {
        let [partner, allowance, extended_since, extended_until, is_alone, declaration] =
            self.limit.each_ref().map(|field| field.load(Acquire));
        (partner != 0).then_some(LeaseLimit {
            partner: VoterId(partner as u8),
            allowance,
            extended_since,
            extended_until,
            is_alone: is_alone != 0,
            declaration: Declaration::decode(declaration as u16)?,
        })
    }

    /// Returns whether this member's hold on `voter` has expired.
    pub fn is_unreachable(&self, voter: VoterId) -> bool {
        // In a heartbeat, a voter's bit is its ID minus one.
        self.unreachable.load(Relaxed) & u32::from(voter.bit() >> 1) != 0
    }

    /// Returns whether the thread will wake the core before a hold or the lease expires, so that
    /// the core needs no timer for them.
    pub fn is_steady(&self) -> bool {
        self.steady.load(Acquire)
    }

    /// Returns whether a voter's heartbeats arrive on a link.
    pub fn is_link_up(&self, voter: VoterId, link: usize) -> bool {
        self.live_links(voter) >> link & 1 == 1
    }

    /// Returns the links on which a voter's heartbeats arrive, as a bit mask.
    pub fn live_links(&self, voter: VoterId) -> u32 {
        self.links.get(usize::from(voter.0)).map_or(0, |links| links.load(Relaxed))
    }

    /// Returns the effective interval. It is shorter than `configured` while the cluster still uses
    /// a shorter lease.
    pub fn interval(&self, configured: Nanos) -> Nanos {
        match self.interval_max.load(Relaxed) {
            0 => configured,
            longest => configured.min(longest),
        }
    }

    /// Returns when a heartbeat last said that this member has no lease, or 0.
    pub fn lease_missed(&self) -> Nanos {
        self.lease_missed.load(Relaxed)
    }

    /// Returns the end time of the thread's last stall, if that stall was longer than `limit`.
    pub fn stall_ended(&self, limit: Nanos) -> Option<Nanos> {
        (self.stall_ns.load(Relaxed) > limit).then(|| self.stall_ended.load(Relaxed))
    }

    /// Returns this machine's stalls as of `now` (rule 2). A thread that is half an interval
    /// late counts as stalled, even if it has not noticed yet.
    pub fn stalls(&self, now: Nanos, interval: Nanos) -> Stalls {
        // The loads are in the reverse order of the stores, so a stall is never missed.
        let last_tick = self.last_tick.load(Acquire);
        let unobserved = self.observed_window.load(Acquire) < self.longest_hold.load(Relaxed);
        let total = self.stalled.load(Acquire);
        let pause = interval + self.planned_rest.load(Relaxed);
        Stalls {
            observing_since: if unobserved { now } else { self.observing_since.load(Relaxed) },
            total,
            last_end: self.stall_ended.load(Relaxed),
            current_since: (now.saturating_sub(last_tick) > pause + interval / 2).then_some(last_tick + interval),
        }
    }

    /// Returns an upper bound for what `CLOCK_BOOTTIME` has gained on `CLOCK_MONOTONIC_RAW` since
    /// any instant within the last hold. `now` must have been read after `raw`.
    pub fn clock_gain(&self, now: Nanos, raw: Nanos) -> Nanos {
        let clock_gain = clock_gain::lead(now, raw).saturating_sub(self.smallest_lead.load(Relaxed));
        u64::try_from(clock_gain).unwrap_or(0)
    }
}
