//! Measures the loss and latency of each backplane link from the heartbeat counters. A degraded
//! link is reported, and steering avoids it.

use std::{collections::BTreeMap, fmt};

use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::ids::{MILLISECOND, Nanos, VoterId};
use baton_kernel::{LinkView, Tables};
use baton_telemetry::histogram::Log2Histogram;

/// The duration of one sample.
const SAMPLE_INTERVAL: Nanos = 5_000 * MILLISECOND;
/// The number of heartbeats that a sample needs to be significant.
const HEARTBEATS_MIN: u64 = 100;
/// Fewer missing heartbeats are ignored, because they may be in flight at the end of a sample.
const LOST_MIN: u64 = 3;
/// A link becomes lossy at this loss, in permille, and recovers below [`RECOVERY_THRESHOLD`].
const LOSSY_THRESHOLD: u64 = 10;
const RECOVERY_THRESHOLD: u64 = 3;
/// A link is slow if its round-trip time is this many times that of the best link to the same
/// voter, and at least [`SLOWER_NS_MIN`] longer. It recovers below half of both limits.
const SLOW_FACTOR: u64 = 4;
const SLOWER_NS_MIN: Nanos = MILLISECOND / 2;

/// The heartbeat counts of one sampling interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    /// The peer's heartbeats that did not arrive.
    lost: u64,
    /// The peer's heartbeats, including the lost ones.
    all: u64,
    /// This member's heartbeats that the peer acknowledged.
    acknowledged: u64,
    /// The median round-trip time, or `None` if nothing was acknowledged.
    rtt_ns: Option<Nanos>,
}

impl Sample {
    fn between(before: &LinkView, now: &LinkView) -> Self {
        let lost = now.lost.saturating_sub(before.lost);
        let buckets = std::array::from_fn(|i| now.rtt[i].saturating_sub(before.rtt[i]));
        Self {
            lost,
            all: lost + now.received.saturating_sub(before.received),
            acknowledged: now.acknowledged.saturating_sub(before.acknowledged),
            rtt_ns: Log2Histogram::from_buckets(buckets).quantile(0.5),
        }
    }

    /// Returns the loss in the worse direction, in permille. Steered packets are exposed to outgoing loss, which only
    /// missing acknowledgments reveal. `best` is their number on the best link to the same voter, because all links
    /// have fewer if the peer refuses to acknowledge, or if this member rests.
    fn loss(&self, best: u64) -> u64 {
        let share = |lost: u64, all: u64| if lost < LOST_MIN { 0 } else { lost * 1_000 / all };
        share(self.lost, self.all).max(share(best - self.acknowledged, best))
    }
}

/// The problem of a link that is up but degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The loss of heartbeats or acknowledgments, in permille.
    Lossy(u64),
    /// The median round-trip times of this link and of the best link to the same voter.
    Slow { rtt_ns: Nanos, best_ns: Nanos },
}

/// The text follows the name of the link.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |ns: Nanos| ns as f64 / MILLISECOND as f64;
        match self {
            Self::Lossy(permille) => write!(f, "is losing {}.{}% of heartbeats", permille / 10, permille % 10),
            Self::Slow { rtt_ns, best_ns } => {
                write!(
                    f,
                    "has a round-trip time of {:.1} ms, compared with {:.1} ms on another link",
                    ms(*rtt_ns),
                    ms(*best_ns)
                )
            }
        }
    }
}

#[derive(Debug, Default)]
struct Link {
    /// The last complete sample since the link came up.
    last: Option<Sample>,
    fault: Option<Fault>,
    /// How many samples in a row have had a fault.
    faulty_samples: u32,
}

impl Link {
    /// Returns the fault if it lasts. A single burst, such as a restart of the network, can touch two samples.
    fn lasting_fault(&self) -> Option<Fault> {
        self.fault.filter(|_| self.faulty_samples > 2)
    }
}

/// The links to one voter. They are sampled together so that they can be compared.
#[derive(Debug, Default)]
struct Peer {
    /// A bitmask of the links on which heartbeats arrive.
    alive: u32,
    since: Nanos,
    /// The counters of each link at the start of the sample.
    before: Vec<LinkView>,
    links: Vec<Link>,
}

impl Peer {
    fn update(&mut self, now: Nanos, alive: u32, links: usize, view: impl Fn(usize) -> LinkView) {
        let is_alive = |link: usize| alive >> link & 1 == 1;
        let changed = alive != self.alive || links != self.links.len();
        if !changed && now.saturating_sub(self.since) < SAMPLE_INTERVAL {
            return;
        }
        let views: Vec<LinkView> = (0..links).map(view).collect();
        if changed {
            // The first heartbeat after an outage counts the whole outage as loss, so a new sample
            // starts then.
            self.links.resize_with(links, Link::default);
            let dead = self.links.iter_mut().enumerate().filter(|(link, _)| !is_alive(*link));
            dead.for_each(|(_, link)| *link = Link::default());
        } else {
            let samples: Vec<Sample> =
                self.before.iter().zip(&views).map(|(before, now)| Sample::between(before, now)).collect();
            let live = || samples.iter().enumerate().filter(|(link, _)| is_alive(*link));
            if live().any(|(_, sample)| sample.all < HEARTBEATS_MIN) {
                return;
            }
            live().for_each(|(link, sample)| self.links[link].last = Some(*sample));
            self.evaluate();
        }
        (self.alive, self.since, self.before) = (alive, now, views);
    }

    fn evaluate(&mut self) {
        let samples: Vec<Sample> = self.links.iter().filter_map(|link| link.last).collect();
        let best_ns = samples.iter().filter_map(|sample| sample.rtt_ns).min().unwrap_or(0);
        let best_acknowledged = samples.iter().map(|sample| sample.acknowledged).max().unwrap_or(0);
        for link in &mut self.links {
            let before = link.fault.take();
            link.faulty_samples = if before.is_some() { link.faulty_samples.saturating_add(1) } else { 1 };
            let Some(sample) = link.last else { continue };
            let lossy = if matches!(before, Some(Fault::Lossy(_))) { RECOVERY_THRESHOLD } else { LOSSY_THRESHOLD };
            let factor = if matches!(before, Some(Fault::Slow { .. })) { SLOW_FACTOR / 2 } else { SLOW_FACTOR };
            let slow = |rtt: &Nanos| *rtt >= best_ns * factor && *rtt >= best_ns + SLOWER_NS_MIN * factor / SLOW_FACTOR;
            let loss = sample.loss(best_acknowledged);
            link.fault = if loss >= lossy {
                Some(Fault::Lossy(loss))
            } else {
                sample.rtt_ns.filter(slow).map(|rtt_ns| Fault::Slow { rtt_ns, best_ns })
            };
        }
    }

    /// See [`LinkQuality::is_better`].
    fn is_better(&self, link: usize, used: usize) -> bool {
        let rank = |link: usize| match self.links.get(link).and_then(|link| link.fault) {
            None => (0, 0),
            Some(Fault::Slow { .. }) => (1, 0),
            Some(Fault::Lossy(permille)) => (2, permille),
        };
        // A link that has just come up may be flapping.
        let proven = self.links.get(link).is_some_and(|link| link.last.is_some());
        proven
            && match (rank(link), rank(used)) {
                ((2, loss), (2, present)) => 2 * loss < present,
                (one, other) if one.0 == other.0 => link < used,
                (one, other) => one.0 < other.0,
            }
    }
}

/// The links to all other voters.
#[derive(Debug, Default)]
pub struct LinkQuality {
    peers: BTreeMap<VoterId, Peer>,
}

impl LinkQuality {
    /// Takes a sample if one is due. All other calls are cheap.
    pub fn update(
        &mut self,
        now: Nanos,
        peers: &[VoterId],
        links: usize,
        tables: &Tables,
        heartbeats: &HeartbeatState,
    ) {
        for peer in peers {
            let view = |link| tables.link_view(*peer, link).unwrap_or_default();
            self.peers.entry(*peer).or_default().update(now, heartbeats.live_links(*peer), links, view);
        }
    }

    pub fn fault(&self, peer: VoterId, link: usize) -> Option<Fault> {
        self.peers.get(&peer)?.links.get(link)?.lasting_fault()
    }

    /// Returns whether steering should switch from `used` to `link`. If both are lossy, `link` must
    /// be much better, so that they do not alternate.
    pub fn is_better(&self, peer: VoterId, link: usize, used: usize) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_better(link, used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds samples to a peer. Each gives, per link, the heartbeats received, those lost, and the
    /// histogram bucket of the round-trip time. The number of acknowledgments equals the number
    /// received.
    struct Fixture {
        peer: Peer,
        views: Vec<LinkView>,
        now: Nanos,
    }

    impl Fixture {
        fn new(links: usize) -> Self {
            let mut fixture = Self { peer: Peer::default(), views: vec![LinkView::default(); links], now: MILLISECOND };
            fixture.update(u32::MAX);
            fixture
        }

        fn update(&mut self, alive: u32) {
            let alive = alive & ((1 << self.views.len()) - 1);
            self.peer.update(self.now, alive, self.views.len(), |link| self.views[link]);
        }

        fn sample(&mut self, links: &[(u64, u64, usize)]) -> Vec<Option<Fault>> {
            for (view, (received, lost, bucket)) in self.views.iter_mut().zip(links) {
                view.received += received;
                view.acknowledged += received;
                view.lost += lost;
                view.rtt[*bucket] += received;
            }
            self.now += SAMPLE_INTERVAL;
            self.update(u32::MAX);
            self.peer.links.iter().map(|link| link.fault).collect()
        }
    }

    #[test]
    fn a_lossy_link_is_reported_until_it_recovers() {
        let mut fixture = Fixture::new(2);
        assert_eq!(fixture.sample(&[(500, 0, 17), (500, 0, 17)]), [None, None]);
        assert_eq!(fixture.sample(&[(480, 20, 17), (500, 0, 17)]), [Some(Fault::Lossy(40)), None]);
        assert!(fixture.peer.is_better(1, 0) && !fixture.peer.is_better(0, 1));
        // The loss is below the threshold, but hysteresis keeps the fault.
        assert_eq!(fixture.sample(&[(995, 5, 17), (1_000, 0, 17)]), [Some(Fault::Lossy(5)), None]);
        assert_eq!(fixture.sample(&[(998, 2, 17), (1_000, 0, 17)]), [None, None]);
        assert!(fixture.peer.is_better(0, 1), "the first healthy link is preferred");
    }

    #[test]
    fn outgoing_loss_is_detected_from_missing_acknowledgments() {
        let mut fixture = Fixture::new(2);
        fixture.sample(&[(500, 0, 17), (500, 0, 17)]);
        let unacknowledged = |fixture: &mut Fixture, missing: [u64; 2]| {
            fixture.views.iter_mut().zip(missing).for_each(|(view, missing)| view.acknowledged -= missing);
            fixture.sample(&[(500, 0, 17), (500, 0, 17)])
        };
        assert_eq!(unacknowledged(&mut fixture, [100, 0]), [Some(Fault::Lossy(200)), None]);
        assert_eq!(unacknowledged(&mut fixture, [1, 0]), [None, None], "one acknowledgment may be in flight");
        assert_eq!(unacknowledged(&mut fixture, [431, 430]), [None, None], "also among the few of a resting member");
        // A peer that has made a promise acknowledges nothing on any link.
        assert_eq!(unacknowledged(&mut fixture, [500, 500]), [None, None]);
    }

    #[test]
    fn of_two_lossy_links_the_one_in_use_stays_unless_it_is_far_worse() {
        let mut fixture = Fixture::new(2);
        fixture.sample(&[(450, 50, 17), (440, 60, 17)]);
        assert!(!fixture.peer.is_better(0, 1) && !fixture.peer.is_better(1, 0));
        fixture.sample(&[(450, 50, 17), (490, 10, 17)]);
        assert!(fixture.peer.is_better(1, 0));
    }

    #[test]
    fn a_link_is_slow_only_in_comparison_with_a_faster_one() {
        let mut fixture = Fixture::new(2);
        // An extra switch (131 µs against 262 µs) is not a fault, but a detour (2 ms) is.
        assert_eq!(fixture.sample(&[(500, 0, 17), (500, 0, 18)]), [None, None]);
        let found = fixture.sample(&[(500, 0, 17), (500, 0, 21)]);
        assert!(found[0].is_none() && matches!(found[1], Some(Fault::Slow { rtt_ns, .. }) if rtt_ns >= 2_000_000));
        assert_eq!(fixture.sample(&[(500, 0, 21), (500, 0, 21)]), [None, None], "equally slow links are not faulty");
    }

    #[test]
    fn small_samples_are_ignored_and_an_outage_does_not_count_as_loss() {
        let mut fixture = Fixture::new(2);
        assert_eq!(fixture.sample(&[(40, 10, 17), (50, 0, 17)]), [None, None]);
        assert_eq!(
            fixture.sample(&[(60, 0, 17), (60, 0, 17)]),
            [Some(Fault::Lossy(90)), None],
            "small samples accumulate"
        );
        fixture.update(0b10);
        assert_eq!(fixture.peer.links[0].fault, None);
        // The first heartbeat after the outage reveals how many were missed.
        fixture.views[0].lost += 5_000;
        fixture.update(u32::MAX);
        assert!(!fixture.peer.is_better(0, 1), "the link has no complete sample yet");
        assert_eq!(fixture.sample(&[(500, 0, 17), (500, 0, 17)]), [None, None]);
        assert!(fixture.peer.is_better(0, 1));
    }

    #[test]
    fn only_a_loss_that_lasts_for_three_samples_is_reported() {
        let mut fixture = Fixture::new(2);
        for (lost, is_reported) in
            [(50, false), (5, false), (0, false), (50, false), (50, false), (50, true), (0, false)]
        {
            fixture.sample(&[(500 - lost, lost, 10), (500, 0, 10)]);
            assert_eq!(fixture.peer.links[0].lasting_fault().is_some(), is_reported);
        }
    }
}
