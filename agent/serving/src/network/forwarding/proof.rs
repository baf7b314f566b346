//! Decides whether a path carries forwarded packets, and which path to use.

use std::time::Duration;

use baton_cluster::{
    backoff::Backoff,
    time::{Instant, nanos},
};
use baton_ebpf::path_probe::TUNNEL;

/// The time between probes of a path that works. The counter is read just before the next one.
const INTERVAL: Duration = Duration::from_millis(1_500);
const RETRY_INTERVAL: Duration = Duration::from_millis(750);
const ECHO_TIMEOUT: Duration = Duration::from_millis(250);
/// How often the counter is read while a verdict depends on it.
const READ_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    Untested,
    Works,
    Fails,
}

/// The verdicts on the links to a peer, followed by that on the tunnel.
pub type Verdicts = [Verdict; TUNNEL + 1];

/// Returns the best of these links, which are in the order of preference, or else [`TUNNEL`]. An untested path
/// is better than none, because TCP repeats what is lost until the test is over.
pub fn choose(links: impl Iterator<Item = usize> + Clone, verdicts: &Verdicts) -> Option<usize> {
    let first_with = |wanted| links.clone().chain([TUNNEL]).find(|path| verdicts[*path] == wanted);
    [Verdict::Works, Verdict::Untested].into_iter().find_map(first_with)
}

/// What is known about the peer's VIPs. Its kernel returns only the probes to one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVips {
    Same,
    /// The peer has another configuration. That may last, so an untested path must still get a verdict.
    MayDiffer,
    /// During a cutover or its rollback, the peer may run as a trial, which has no VIPs.
    MayBeMissing,
}

/// The kernel's counters for one path.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The returned probes of each address family that is tested.
    pub echoes: [Option<u32>; 2],
    /// The heartbeats that the peer has acknowledged on the same link.
    pub acknowledgments: u64,
    pub peer_vips: PeerVips,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle { due: Instant },
    Waiting { until: Instant, before: Reading },
}

#[derive(Clone, Copy, Debug)]
pub struct PathProof {
    verdict: Verdict,
    stage: Stage,
    /// The number of consecutive probes that were lost, and how many make the path fail.
    lost: u32,
    lost_max: u32,
    retries: Backoff<Duration>,
    peer_vips: PeerVips,
}

impl PathProof {
    /// A filter may log each probe that it drops, so a failed link is retried rarely.
    pub const fn of_link() -> Self {
        Self::new(3, Duration::from_secs(30))
    }

    /// The tunnel is the last resort, and both nodes first have to set it up.
    pub const fn of_tunnel() -> Self {
        Self::new(7, RETRY_INTERVAL)
    }

    const fn new(lost_max: u32, longest: Duration) -> Self {
        let stage = Stage::Idle { due: Instant::BOOT };
        Self {
            verdict: Verdict::Untested,
            stage,
            lost: 0,
            lost_max,
            retries: Backoff { first: RETRY_INTERVAL, longest },
            peer_vips: PeerVips::Same,
        }
    }

    pub const fn verdict(&self) -> Verdict {
        self.verdict
    }

    pub fn observe(&mut self, now: Instant, reading: Reading) {
        let has_peer_changed = std::mem::replace(&mut self.peer_vips, reading.peer_vips) != reading.peer_vips;
        if has_peer_changed && self.verdict == Verdict::Fails {
            // The probes may have been lost only because the peer lacked the VIP.
            self.lost = self.lost_max;
            self.stage = Stage::Idle { due: now };
        }
        let Stage::Waiting { until, before } = self.stage else { return };
        let mut families = reading.echoes.iter().zip(before.echoes).filter(|(count, _)| count.is_some());
        // The peer may lack a whole address family. Only a probe of each one disproves a filter, however.
        let has_returned = if reading.peer_vips == PeerVips::MayDiffer && self.verdict != Verdict::Fails {
            families.any(|(count, old)| *count != old)
        } else {
            families.all(|(count, old)| *count != old)
        };
        if has_returned {
            self.verdict = Verdict::Works;
            self.lost = 0;
            self.stage = Stage::Idle { due: now.max(until) };
            return;
        }
        if now < until {
            return;
        }
        // A peer that is paused or cut off returns nothing, which says nothing about filters.
        let is_peer_present = reading.acknowledgments != before.acknowledgments;
        let is_echo_expected = match reading.peer_vips {
            PeerVips::Same => true,
            PeerVips::MayDiffer => self.verdict != Verdict::Works,
            PeerVips::MayBeMissing => false,
        };
        if is_peer_present && is_echo_expected {
            self.lost = self.lost.saturating_add(1);
        }
        if self.lost < self.lost_max {
            self.stage = Stage::Idle { due: now };
        } else {
            self.verdict = Verdict::Fails;
            self.stage = Stage::Idle { due: now + self.retries.nth(self.lost - self.lost_max) };
        }
    }

    /// Returns whether the caller must send a probe now.
    pub fn begin_probe(&mut self, now: Instant, reading: Reading) -> bool {
        let is_due = matches!(self.stage, Stage::Idle { due } if due <= now);
        if is_due {
            let is_routine = self.verdict == Verdict::Works && self.lost == 0;
            // All paths that work share their wake-ups.
            let shared = Instant::from_nanos((now + ECHO_TIMEOUT).as_nanos().next_multiple_of(nanos(INTERVAL)));
            let until = if is_routine { shared } else { now + ECHO_TIMEOUT };
            self.stage = Stage::Waiting { until, before: reading };
        }
        is_due
    }

    pub fn deadline(&self, now: Instant) -> Instant {
        match self.stage {
            Stage::Idle { due } => due,
            Stage::Waiting { until, .. } if self.verdict == Verdict::Untested => until.min(now + READ_INTERVAL),
            Stage::Waiting { until, .. } => until,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::{Verdict::*, *};

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Network {
        Open,
        LosesEverySecondProbe,
        FiltersIpv6,
        FiltersAll,
        PeerIsPaused,
        PeerLacksVip,
    }

    struct Simulation {
        proof: PathProof,
        now: Instant,
        reading: Reading,
        probes: u32,
    }

    impl Simulation {
        fn new() -> Self {
            let reading = Reading { echoes: [Some(7); 2], acknowledgments: 0, peer_vips: PeerVips::Same };
            Self { proof: PathProof::of_link(), now: Instant::BOOT, reading, probes: 0 }
        }

        /// Returns each verdict that the path has had.
        fn run(&mut self, network: Network, seconds: u64) -> Vec<Verdict> {
            let end = self.now + Duration::from_secs(seconds);
            let mut verdicts = Vec::new();
            while self.now < end {
                self.proof.observe(self.now, self.reading);
                if self.proof.begin_probe(self.now, self.reading) {
                    self.probes += 1;
                    let families = match network {
                        Network::Open => 2,
                        Network::LosesEverySecondProbe => 2 * (self.probes % 2) as usize,
                        Network::FiltersIpv6 => 1,
                        Network::FiltersAll | Network::PeerIsPaused | Network::PeerLacksVip => 0,
                    };
                    self.reading.echoes.iter_mut().flatten().take(families).for_each(|count| *count += 1);
                }
                self.reading.acknowledgments += u64::from(network != Network::PeerIsPaused);
                verdicts.push(self.proof.verdict());
                self.now = self.proof.deadline(self.now);
            }
            verdicts.dedup();
            verdicts
        }
    }

    #[test]
    fn only_a_filter_makes_a_path_fail_and_it_does_so_within_four_seconds() {
        let mut random = StdRng::seed_from_u64(63);
        let mut simulation = Simulation::new();
        assert_eq!(simulation.run(Network::Open, 1), [Untested, Works]);
        for _ in 0..200 {
            let harmless = if random.random() { Network::PeerIsPaused } else { Network::LosesEverySecondProbe };
            assert_eq!(simulation.run(harmless, random.random_range(1..20)), [Works], "{harmless:?}");
            assert_eq!(simulation.run(Network::FiltersIpv6, 4).last(), Some(&Fails));
            assert_eq!(simulation.run(Network::FiltersIpv6, random.random_range(1..200)), [Fails]);
            assert_eq!(simulation.run(Network::Open, 31), [Fails, Works]);
        }
    }

    #[test]
    fn a_peer_that_lacks_the_vip_for_a_while_does_not_make_a_path_fail() {
        let mut simulation = Simulation::new();
        simulation.reading.peer_vips = PeerVips::MayBeMissing;
        assert_eq!(simulation.run(Network::PeerLacksVip, 60), [Untested]);
        assert_eq!(simulation.run(Network::Open, 1), [Untested, Works]);
        simulation.reading.peer_vips = PeerVips::MayDiffer;
        assert_eq!(simulation.run(Network::PeerLacksVip, 60), [Works]);
        simulation.reading.peer_vips = PeerVips::Same;
        assert_eq!(simulation.run(Network::FiltersIpv6, 4), [Works, Fails]);
    }

    #[test]
    fn a_new_agent_finds_a_filter_although_its_peer_has_another_configuration() {
        let mut simulation = Simulation::new();
        simulation.reading.peer_vips = PeerVips::MayDiffer;
        assert_eq!(simulation.run(Network::FiltersAll, 1), [Untested, Fails]);
        assert_eq!(simulation.run(Network::FiltersIpv6, 60), [Fails]);
    }

    #[test]
    fn a_failed_path_is_tested_again_as_soon_as_the_peer_has_the_same_configuration() {
        let mut simulation = Simulation::new();
        simulation.reading.peer_vips = PeerVips::MayDiffer;
        assert_eq!(simulation.run(Network::PeerLacksVip, 60), [Untested, Fails]);
        simulation.reading.peer_vips = PeerVips::Same;
        assert_eq!(simulation.run(Network::Open, 1), [Fails, Works]);
    }

    #[test]
    fn one_address_family_proves_a_path_until_the_peer_has_the_same_configuration() {
        let mut simulation = Simulation::new();
        simulation.reading.peer_vips = PeerVips::MayDiffer;
        assert_eq!(simulation.run(Network::FiltersIpv6, 60), [Untested, Works]);
        simulation.reading.peer_vips = PeerVips::Same;
        assert_eq!(simulation.run(Network::FiltersIpv6, 4), [Works, Fails]);
    }

    #[test]
    fn a_filtered_link_gets_two_probes_a_minute() {
        let mut simulation = Simulation::new();
        simulation.run(Network::FiltersIpv6, 3_600);
        assert!(simulation.probes < 130, "{}", simulation.probes);
    }

    #[test]
    fn a_proven_path_is_preferred_to_an_untested_one_and_a_link_to_the_tunnel() {
        let chosen = |first, second, tunnel| choose([1, 0].into_iter(), &[second, first, Works, Works, tunnel]);
        assert_eq!(chosen(Works, Works, Works), Some(1));
        assert_eq!(chosen(Untested, Works, Works), Some(0));
        assert_eq!(chosen(Untested, Fails, Works), Some(TUNNEL));
        assert_eq!(chosen(Fails, Untested, Untested), Some(0));
        assert_eq!(chosen(Fails, Fails, Untested), Some(TUNNEL));
        assert_eq!(chosen(Fails, Fails, Fails), None);
    }
}
