//! How well each backplane link has carried heartbeats lately, from what the programs count: what is poor is said, and steered packets
//! take another link.

use std::{collections::BTreeMap, fmt};

use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::ids::{MILLISECOND, Nanos, VoterId};
use baton_kernel::{LinkView, Tables};
use baton_telemetry::histogram::Log2Histogram;

/// How long heartbeats are counted before a link is judged anew.
const SAMPLE_INTERVAL: Nanos = 5_000 * MILLISECOND;
/// Fewer heartbeats than this say nothing.
const HEARTBEATS_MIN: u64 = 100;
/// Fewer lost ones are no loss: those at the ends of a span may be on their way.
const LOST_MIN: u64 = 3;
/// A link is lossy from so many heartbeats in a thousand on, and is not any more below [`LOSSY_UNTIL`].
const LOSSY_THRESHOLD: u64 = 10;
const RECOVERY_THRESHOLD: u64 = 3;
/// A link is slow if its round trips take so many times as long as those of the best link to the same voter, and
/// [`SLOWER_NS_MIN`] longer; it is not any more below half of that.
const SLOW_TIMES: u64 = 4;
const SLOWER_NS_MIN: Nanos = MILLISECOND / 2;

/// What became of the heartbeats of one span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    /// The peer's that never came.
    lost: u64,
    /// The peer's, those included. As many of this machine's were sent.
    all: u64,
    /// This machine's that the peer acknowledged.
    acknowledged: u64,
    /// The median round trip; none if nothing was acknowledged.
    rtt_ns: Option<Nanos>,
}

impl Sample {
    /// From what had been counted at its begin and at its end.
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

    /// How many of a thousand heartbeats were acknowledged. Fewer than all also where the peer refuses to, on whatever link.
    fn acknowledged_permille(&self) -> u64 {
        (self.acknowledged * 1_000 / self.all.max(1)).min(1_000)
    }

    /// How many of a thousand were lost on either way, where the best link to the same voter had so many answered. What this machine
    /// sends is what steered packets share the fate of, and only the answers tell of it.
    fn loss(&self, best: u64) -> u64 {
        let unanswered = (best - self.acknowledged_permille().min(best)) * 1_000 / best.max(1);
        let few = |permille: u64| permille * self.all < LOST_MIN * 1_000;
        [self.lost * 1_000 / self.all.max(1), unanswered].into_iter().filter(|p| !few(*p)).max().unwrap_or(0)
    }
}

/// What is wrong with a link that carries heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It loses heartbeats or their answers: so many in a thousand.
    Lossy(u64),
    /// Its median round trip, and that of the best link to the same voter.
    Slow {
        /// Of this link.
        rtt_ns: Nanos,
        /// Of the best one.
        best_ns: Nanos,
    },
}

/// It follows on the link's name.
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
    /// The last span; none until one was whole since the link came back.
    last: Option<Sample>,
    fault: Option<Fault>,
}

/// The links to one voter. Their spans begin and end together: they are compared with one another.
#[derive(Debug, Default)]
struct Peer {
    /// The links on which heartbeats arrive, by bit.
    alive: u32,
    since: Nanos,
    /// What had been counted then, on each link.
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
            // What a dead link lost is counted when the next heartbeat comes: it is judged from then on.
            self.links.resize_with(links, Link::default);
            let dead = self.links.iter_mut().enumerate().filter(|(link, _)| !is_alive(*link));
            dead.for_each(|(_, link)| *link = Link::default());
        } else {
            let samples: Vec<Sample> =
                self.before.iter().zip(&views).map(|(before, now)| Sample::between(before, now)).collect();
            let living = || samples.iter().enumerate().filter(|(link, _)| is_alive(*link));
            if living().any(|(_, sample)| sample.all < HEARTBEATS_MIN) {
                return;
            }
            living().for_each(|(link, sample)| self.links[link].last = Some(*sample));
            self.evaluate();
        }
        (self.alive, self.since, self.before) = (alive, now, views);
    }

    fn evaluate(&mut self) {
        let samples: Vec<Sample> = self.links.iter().filter_map(|link| link.last).collect();
        let best_ns = samples.iter().filter_map(|sample| sample.rtt_ns).min().unwrap_or(0);
        let best_answered = samples.iter().map(Sample::acknowledged_permille).max().unwrap_or(0);
        for link in &mut self.links {
            let before = link.fault.take();
            let Some(sample) = link.last else { continue };
            let lossy = if matches!(before, Some(Fault::Lossy(_))) { RECOVERY_THRESHOLD } else { LOSSY_THRESHOLD };
            let times = if matches!(before, Some(Fault::Slow { .. })) { SLOW_TIMES / 2 } else { SLOW_TIMES };
            let slow = |rtt: &Nanos| *rtt >= best_ns * times && *rtt >= best_ns + SLOWER_NS_MIN * times / SLOW_TIMES;
            let loss = sample.loss(best_answered);
            link.fault = if loss >= lossy {
                Some(Fault::Lossy(loss))
            } else {
                sample.rtt_ns.filter(slow).map(|rtt_ns| Fault::Slow { rtt_ns, best_ns })
            };
        }
    }

    /// See [`Quality::is_better`].
    fn is_better(&self, link: usize, used: usize) -> bool {
        let rank = |link: usize| match self.links.get(link).and_then(|link| link.fault) {
            None => (0, 0),
            Some(Fault::Slow { .. }) => (1, 0),
            Some(Fault::Lossy(permille)) => (2, permille),
        };
        // One that has just come back may go again.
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
    /// Takes note of what the programs have counted. Cheap, but for once in some seconds.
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

    /// What is wrong with a link, if anything is.
    pub fn fault(&self, peer: VoterId, link: usize) -> Option<Fault> {
        self.peers.get(&peer)?.links.get(link)?.fault
    }

    /// Whether a link is worth leaving another one for, which is in use. One that is lossy has to be less so by far: both would take turns
    /// otherwise.
    pub fn is_better(&self, peer: VoterId, link: usize, used: usize) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_better(link, used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each link's heartbeats of one span: how many came, how many were lost, and in which bucket their round trips are. All that came
    /// stand for as many that were acknowledged.
    struct Lab {
        peer: Peer,
        views: Vec<LinkView>,
        now: Nanos,
    }

    impl Lab {
        fn new(links: usize) -> Self {
            let mut lab = Self { peer: Peer::default(), views: vec![LinkView::default(); links], now: MILLISECOND };
            lab.update(u32::MAX);
            lab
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
        let mut lab = Lab::new(2);
        assert_eq!(lab.sample(&[(500, 0, 17), (500, 0, 17)]), [None, None]);
        assert_eq!(lab.sample(&[(480, 20, 17), (500, 0, 17)]), [Some(Fault::Lossy(40)), None]);
        assert!(lab.peer.is_better(1, 0) && !lab.peer.is_better(0, 1));
        // Better, but not well: it would come and go.
        assert_eq!(lab.sample(&[(995, 5, 17), (1_000, 0, 17)]), [Some(Fault::Lossy(5)), None]);
        assert_eq!(lab.sample(&[(998, 2, 17), (1_000, 0, 17)]), [None, None]);
        assert!(lab.peer.is_better(0, 1), "the first one of two that are well");
    }

    #[test]
    fn outgoing_loss_is_detected_from_missing_acknowledgments() {
        let mut lab = Lab::new(2);
        lab.sample(&[(500, 0, 17), (500, 0, 17)]);
        let unanswered = |lab: &mut Lab, missing: [u64; 2]| {
            lab.views.iter_mut().zip(missing).for_each(|(view, missing)| view.acknowledged -= missing);
            lab.sample(&[(500, 0, 17), (500, 0, 17)])
        };
        assert_eq!(unanswered(&mut lab, [100, 0]), [Some(Fault::Lossy(200)), None]);
        assert_eq!(unanswered(&mut lab, [1, 0]), [None, None], "one may be on its way");
        // A peer that has promised answers on no link.
        assert_eq!(unanswered(&mut lab, [500, 500]), [None, None]);
    }

    #[test]
    fn of_two_lossy_links_the_one_in_use_stays_unless_it_is_far_worse() {
        let mut lab = Lab::new(2);
        lab.sample(&[(450, 50, 17), (440, 60, 17)]);
        assert!(!lab.peer.is_better(0, 1) && !lab.peer.is_better(1, 0));
        lab.sample(&[(450, 50, 17), (490, 10, 17)]);
        assert!(lab.peer.is_better(1, 0));
    }

    #[test]
    fn a_link_is_slow_only_in_comparison_with_a_faster_one() {
        let mut lab = Lab::new(2);
        // 131 µs and 262 µs: a switch more. 131 µs and 2 ms: a detour.
        assert_eq!(lab.sample(&[(500, 0, 17), (500, 0, 18)]), [None, None]);
        let found = lab.sample(&[(500, 0, 17), (500, 0, 21)]);
        assert!(found[0].is_none() && matches!(found[1], Some(Fault::Slow { rtt_ns, .. }) if rtt_ns >= 2_000_000));
        assert_eq!(lab.sample(&[(500, 0, 21), (500, 0, 21)]), [None, None], "both are: the voter is far away");
    }

    #[test]
    fn small_samples_are_ignored_and_an_outage_does_not_count_as_loss() {
        let mut lab = Lab::new(2);
        assert_eq!(lab.sample(&[(40, 10, 17), (50, 0, 17)]), [None, None]);
        assert_eq!(
            lab.sample(&[(60, 0, 17), (60, 0, 17)]),
            [Some(Fault::Lossy(91)), None],
            "they are counted together"
        );
        lab.update(0b10);
        assert_eq!(lab.peer.links[0].fault, None);
        // The first heartbeat after the outage tells how many there would have been.
        lab.views[0].lost += 5_000;
        lab.update(u32::MAX);
        assert!(!lab.peer.is_better(0, 1), "it may go again");
        assert_eq!(lab.sample(&[(500, 0, 17), (500, 0, 17)]), [None, None]);
        assert!(lab.peer.is_better(0, 1));
    }
}
