//! Two oracles that a real TCP client judges:
//!
//! - **Liveness:** while a majority is healthy and a node is eligible, clients are served within a
//!   bound.
//! - **Honesty:** within two seconds, a node's status and metrics report "serving" if and only if
//!   it serves the client.
//!
//! A third one, the [`operator`], judges the results of commands.

mod client;
pub mod operator;
pub mod preconditions;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use baton_host::clock;
use baton_types::ids::{MILLISECOND, Nanos};

pub use self::client::Client;
use crate::{
    baton::{self, GROUP, STATUS_REQUEST},
    metrics::Scrape,
    netns::NetNs,
    realtime,
    topology::Lab,
};

/// How long a report may disagree with what the client sees.
const HONEST_WITHIN: Nanos = 2_000 * MILLISECOND;
/// The pause between two queries of a node.
const QUERY_PAUSE: Duration = Duration::from_millis(250);
/// Two reports that are further apart say nothing about the time between them.
const CONTINUOUS: Nanos = 750 * MILLISECOND;

/// A thread in a machine's namespace that takes timestamped samples until it is dropped.
pub(crate) struct Sampler<T> {
    samples: Arc<Mutex<Vec<(Nanos, T)>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Clone + Send + 'static> Sampler<T> {
    pub(crate) fn start(
        ns: &NetNs,
        pause: Duration,
        mut sample: impl FnMut() -> Option<T> + Send + 'static,
    ) -> Result<Self> {
        let (samples, stop) = (Arc::<Mutex<Vec<_>>>::default(), Arc::<AtomicBool>::default());
        let (ns, recorded, stopped) = (ns.clone(), Arc::clone(&samples), Arc::clone(&stop));
        let thread = realtime::spawn("oracle", realtime::LOAD, move || {
            ns.enter()?;
            Ok(move || {
                while !stopped.load(Relaxed) {
                    if let Some(value) = sample() {
                        recorded.lock().unwrap_or_else(PoisonError::into_inner).push((clock::now(), value));
                    }
                    thread::sleep(pause);
                }
            })
        })?;
        Ok(Self { samples, stop, thread: Some(thread) })
    }

    pub(crate) fn between(&self, from: Nanos, to: Nanos) -> Vec<(Nanos, T)> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        samples.iter().filter(|(at, _)| (from..=to).contains(at)).cloned().collect()
    }

    pub(crate) fn forget(&self, before: Nanos) {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).retain(|(at, _)| *at >= before);
    }
}

impl<T> Drop for Sampler<T> {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// What one source on one node reports about serving.
struct Reports {
    node: usize,
    name: String,
    serving: Sampler<bool>,
}

/// The client, and the threads that query each node's status and metrics.
pub struct Oracles {
    /// The TCP client.
    pub client: Client,
    reports: Vec<Reports>,
}

impl Oracles {
    /// Starts observing a lab of Baton agents.
    pub fn start(lab: &Lab) -> Result<Self> {
        let mut reports = Vec::new();
        for (node, machine) in lab.nodes.iter().enumerate() {
            let (socket, scraped) = (baton::socket(lab, machine), machine.clone());
            let status = Sampler::start(&machine.ns, QUERY_PAUSE, move || {
                let status = baton::parse_status(&baton::send_request(&socket, STATUS_REQUEST).ok()?).ok()?;
                status["groups"].as_array()?.iter().find(|group| group["name"] == GROUP)?["serving_here"].as_bool()
            })?;
            let metrics = Sampler::start(&machine.ns, QUERY_PAUSE, move || {
                Some(Scrape::of(&scraped).ok()?.sum("baton_group_serving", &format!("group=\"{GROUP}\"")) > 0.0)
            })?;
            for (source, serving) in [("status", status), ("metrics", metrics)] {
                reports.push(Reports { node, name: format!("the {source} of {}", machine.name), serving });
            }
        }
        Ok(Self { client: Client::start(lab)?, reports })
    }

    /// Checks that no outage since `from` has lasted longer than `bound`. Returns the longest one.
    pub fn check_liveness(&self, from: Nanos, bound: Duration) -> Result<Duration> {
        let (start, length) = self.client.longest_outage(from);
        let (after, length) = (Duration::from_nanos(start - from), Duration::from_nanos(length));
        ensure!(
            length <= bound,
            "the client was not served for {length:.1?}, starting after {after:.1?}; the bound is {bound:.1?}"
        );
        Ok(length)
    }

    /// Checks every report since `from` against what the client saw.
    pub fn check_honesty(&self, from: Nanos) -> Result<()> {
        let attempts = self.client.attempts(from, Nanos::MAX);
        let mut answers = 0;
        for Reports { node, name, serving } in &self.reports {
            let reports = serving.between(from, Nanos::MAX);
            answers += reports.len();
            if let Some((at, reported)) = first_contradiction(&reports, &attempts, *node, HONEST_WITHIN) {
                let (after, client) = (Duration::from_nanos(at - from), if reported { "not served" } else { "served" });
                bail!(
                    "{name} reported serving={reported} for 2 s while the client was {client} by it, after {after:.1?}"
                );
            }
        }
        ensure!(answers > 0 || clock::now() - from < HONEST_WITHIN, "no node has reported anything");
        Ok(())
    }

    /// Discards the samples before an instant.
    pub fn forget(&self, before: Nanos) {
        self.client.forget(before);
        self.reports.iter().for_each(|reports| reports.serving.forget(before));
    }
}

/// Finds the first period of `within_ns` throughout which the reports contradict the client.
pub(crate) fn first_contradiction(
    reports: &[(Nanos, bool)],
    attempts: &[(Nanos, Option<usize>)],
    node: usize,
    within_ns: Nanos,
) -> Option<(Nanos, bool)> {
    let runs = reports.chunk_by(|one, next| one.1 == next.1 && next.0 - one.0 <= CONTINUOUS);
    runs.flat_map(|run| run.iter().filter(move |(at, _)| at + within_ns <= run[run.len() - 1].0)).copied().find(
        |(start, reported)| {
            let first = attempts.partition_point(|(at, _)| at < start);
            let within = &attempts[first..attempts.partition_point(|(at, _)| *at <= start + within_ns)];
            let served = within.iter().filter(|(_, by)| *by == Some(node)).count();
            // Single connections may fail on a node that serves.
            !within.is_empty() && if *reported { served == 0 } else { 10 * served >= 9 * within.len() }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every<T>(step_ms: u64, value: impl Fn(u64) -> T) -> Vec<(Nanos, T)> {
        (0..10_000 / step_ms).map(|n| (n * step_ms * MILLISECOND, value(n * step_ms))).collect()
    }

    #[test]
    fn a_report_may_lag_by_less_than_two_seconds() {
        let attempts = every(20, |ms| Some(usize::from(ms >= 3_000)));
        assert_eq!(first_contradiction(&every(250, |ms| ms < 4_500), &attempts, 0, HONEST_WITHIN), None);
        assert_eq!(
            first_contradiction(&every(250, |ms| ms < 6_000), &attempts, 0, HONEST_WITHIN),
            Some((3_000 * MILLISECOND, true))
        );
        assert_eq!(first_contradiction(&every(250, |ms| ms >= 4_500), &attempts, 1, HONEST_WITHIN), None);
        assert!(
            first_contradiction(&every(250, |ms| ms >= 6_000), &attempts, 1, HONEST_WITHIN)
                .is_some_and(|(_, reported)| !reported)
        );
    }
}
