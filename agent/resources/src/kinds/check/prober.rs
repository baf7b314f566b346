//! Runs a single probe of a health check.

use std::time::{Duration, Instant};

use tokio::{net::TcpStream, time::timeout};

use super::config::{self, Probe};
use super::{
    failure::Failure,
    http, local, ping,
    sharing::{Queue, Run, Sharing},
};
use crate::{ResourceInfo, blocking_calls::BlockingCalls, command_runner::CommandRunner};
use baton_host::{clock, process::ExitReason};
use baton_types::ids::Nanos;

/// A failure that takes this long is probably a timeout of the command, or of a queue in the service.
const SLOW_FAILURE: Duration = Duration::from_millis(900);
/// The exit codes of curl for a timeout, an empty reply and a reset.
const UNANSWERED_EXIT_CODES: [i32; 3] = [28, 52, 56];

/// Runs the probes of one check, one at a time.
#[derive(Debug)]
pub struct Prober {
    pub(super) common: ResourceInfo,
    pub(super) spec: config::Check,
    pub(super) caller: CommandRunner,
    calls: BlockingCalls,
    sharing: Sharing,
}

impl Prober {
    /// Creates the prober of a `[[group.resource]]`.
    pub fn for_resource(common: ResourceInfo, spec: config::Check) -> Self {
        Self::with_files(common, spec, "log", "action")
    }

    /// Creates the prober of a `[[group.track]]`.
    pub fn for_track(common: ResourceInfo, spec: config::Check) -> Self {
        Self::with_files(common, spec, "track.log", "track")
    }

    fn with_files(common: ResourceInfo, spec: config::Check, log: &str, state: &str) -> Self {
        let caller = CommandRunner::new(common.file(log), common.file(state)).as_user(spec.user.clone());
        let sharing = Sharing::new(&common.run_dir, &common.file(state), &spec);
        Self { common, spec, caller, calls: BlockingCalls::default(), sharing }
    }

    /// Probes once, within the check's timeout. A probe that times out is repeated if it alone would fail
    /// the check, because a busy service or a paused machine also responds late.
    ///
    /// # Errors
    /// The reason for the failure.
    pub async fn probe(&self) -> Result<(), String> {
        let asked = clock::now();
        let mut last = self.queue().await.last.lock().await;
        self.run_since(asked, &mut last).await.result.map_err(|failure| failure.reason)
    }

    /// Returns a probe that began after `previous`. It may be that of an identical check.
    pub(super) async fn next_after(&self, previous: Nanos) -> Run {
        let asked = clock::now();
        let queue = self.queue().await;
        let mut last = queue.last.lock().await;
        let periodic = queue.last_periodic.borrow().clone();
        let due = periodic.as_ref().map_or(0, |run| run.began + self.spec.interval_ns);
        if let Some(run) = periodic.filter(|run| run.began > previous) {
            return run;
        }
        let run = self.run_since(asked, &mut last).await;
        if run.began >= due {
            queue.last_periodic.send_replace(Some(run.clone()));
        }
        run
    }

    async fn run_since(&self, asked: Nanos, last: &mut Option<Run>) -> Run {
        match last.clone().filter(|run| run.began >= asked) {
            Some(run) => run,
            None => last.insert(Run { began: clock::now(), result: self.diagnose().await }).clone(),
        }
    }

    /// Completes when an identical check has a periodic probe that began after `previous`.
    pub(super) async fn shared_after(&self, previous: Nanos) {
        let mut runs = self.sharing.queue().last_periodic.subscribe();
        // The sender lives as long as this prober.
        runs.wait_for(|run| run.as_ref().is_some_and(|run| run.began > previous)).await.ok();
    }

    async fn queue(&self) -> &Queue {
        // A file system that hangs fails the probe itself.
        timeout(Duration::from_nanos(self.spec.timeout_ns), self.sharing.update()).await.ok();
        self.sharing.queue()
    }

    /// Runs the probe, and also tells whether overload could explain a failure.
    async fn diagnose(&self) -> Result<(), Failure> {
        let began = Instant::now();
        let limit = Duration::from_nanos(self.spec.timeout_ns);
        let mut outcome = timeout(limit, self.run()).await;
        if outcome.is_err() && self.spec.fall == 1 {
            outcome = timeout(limit, self.run()).await;
        }
        let result = outcome.unwrap_or_else(|_| Err(Failure::unanswered(format!("no response within {limit:?}"))));
        result.map_err(
            |failure| if began.elapsed() >= SLOW_FAILURE { Failure::unanswered(failure.reason) } else { failure },
        )
    }

    /// Describes consecutive failures. Command arguments and URL paths are omitted, because they
    /// may contain secrets.
    pub fn describe_failure(&self, count: u32, reason: &str) -> String {
        let probe = match &self.spec.probe {
            Probe::Ping(address) => format!("ping of {address}"),
            Probe::Tcp(address) => format!("connection to {address}"),
            Probe::Http(request) if request.tls.is_some() => format!("HTTPS request to {}", request.address),
            Probe::Http(request) => format!("HTTP request to {}", request.address),
            Probe::Command(argv) => format!("command {}", argv.first().map_or("", |program| program)),
            Probe::Link(interface) => format!("check of interface {interface}"),
            Probe::Process(name) => format!("check for process {name}"),
            Probe::Bgp { .. } => "check of the BGP sessions".to_owned(),
            Probe::Writable(path) => format!("write test in {}", path.display()),
            Probe::File(path) => format!("check for {}", path.display()),
        };
        let times = if count == 1 { "once".to_owned() } else { format!("{count} times in a row") };
        format!("{probe} failed {times}: {reason}")
    }

    async fn run(&self) -> Result<(), Failure> {
        let result = match &self.spec.probe {
            Probe::Ping(address) => ping::ping(*address, None).await.map_err(|e| e.to_string()),
            Probe::Tcp(address) => TcpStream::connect(address).await.map(drop).map_err(|e| e.to_string()),
            Probe::Http(request) => return http::get(request).await,
            Probe::Link(interface) => local::link(interface).await,
            Probe::Process(name) => local::process(name).await,
            Probe::Bgp { ipv4, ipv6, settings } => {
                crate::bgp::check_sessions(settings.as_ref().ok_or("[this.bgp] is missing")?, *ipv4, *ipv6).await
            }
            Probe::Writable(dir) => {
                local::writable(&self.calls, dir, &self.common, Duration::from_nanos(self.spec.timeout_ns)).await
            }
            Probe::File(path) => local::file(path).await,
            Probe::Command(argv) => {
                let environment = [
                    ("BATON_GROUP", self.common.group.to_string()),
                    ("BATON_RESOURCE", self.common.name.clone()),
                    ("BATON_NODE", self.common.node.clone()),
                ];
                let environment = environment.map(|(name, value)| (name.to_owned(), value)).to_vec();
                match self.caller.call(argv.clone(), environment).await {
                    Ok(outcome) if outcome.ended == ExitReason::Code(0) => Ok(()),
                    Ok(outcome) if UNANSWERED_EXIT_CODES.map(ExitReason::Code).contains(&outcome.ended) => {
                        return Err(Failure::unanswered(outcome.describe()));
                    }
                    Ok(outcome) => Err(outcome.describe()),
                    Err(e) => Err(format!("cannot run the command ({e})")),
                }
            }
        };
        Ok(result?)
    }
}
