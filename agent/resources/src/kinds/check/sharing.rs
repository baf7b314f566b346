//! Lets identical checks on a node share their probes.
//!
//! keepalived runs a script once, however many instances track it. Such a script may not tolerate a second copy.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    time::SystemTime,
};

use baton_host::{lock, tasks::spawn_blocking};
use baton_types::ids::Nanos;
use tokio::sync::watch;

use super::{
    config::{Check, Probe},
    failure::Failure,
};

/// A command that mentions one of these can have another result for each check.
const VARIABLES: [&str; 2] = ["BATON_GROUP", "BATON_RESOURCE"];

static QUEUES: Mutex<Vec<(Key, Weak<Queue>)>> = Mutex::new(Vec::new());

/// Everything on which the result and the rhythm of a probe depend.
#[derive(Debug, PartialEq, Eq)]
struct Key {
    /// The state file of one check, or the run directory for all checks of an agent.
    owner: PathBuf,
    probe: Probe,
    user: Option<String>,
    interval: Nanos,
    timeout: Nanos,
    repeats: bool,
}

/// A finished probe.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub began: Nanos,
    pub result: Result<(), Failure>,
}

/// The probes of identical checks, which run one at a time.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Locked during a probe.
    pub last: tokio::sync::Mutex<Option<Run>>,
    /// The last probe that has kept the interval. Extra probes must not make other checks reach `fall` early.
    pub last_periodic: watch::Sender<Option<Run>>,
}

impl Queue {
    fn of(owner: &Path, spec: &Check) -> Arc<Self> {
        let key = Key {
            owner: owner.to_owned(),
            probe: spec.probe.clone(),
            user: spec.user.clone(),
            interval: spec.interval_ns,
            timeout: spec.timeout_ns,
            repeats: spec.fall == 1,
        };
        let mut queues = lock(&QUEUES);
        queues.retain(|(_, queue)| queue.strong_count() > 0);
        queues.iter().find(|(other, _)| *other == key).and_then(|(_, queue)| queue.upgrade()).unwrap_or_else(|| {
            let queue = Arc::default();
            queues.push((key, Arc::downgrade(&queue)));
            queue
        })
    }
}

/// When each word of a command was modified, if it names a file.
type Versions = Vec<Option<SystemTime>>;

/// Chooses the queue of one check.
#[derive(Debug)]
pub(super) struct Sharing {
    common: Arc<Queue>,
    /// A check has a second prober before a switchover, and its command must not run twice at once either.
    own: Arc<Queue>,
    command: Vec<String>,
    /// Whether the command mentions the variables, and the files from which that follows.
    verdict: Mutex<(Versions, bool)>,
}

impl Sharing {
    pub fn new(run_dir: &Path, state_file: &Path, spec: &Check) -> Self {
        let command = if let Probe::Command(words) = &spec.probe { words.clone() } else { Vec::new() };
        Self { common: Queue::of(run_dir, spec), own: Queue::of(state_file, spec), command, verdict: Mutex::default() }
    }

    pub fn queue(&self) -> &Queue {
        let is_individual = lock(&self.verdict).1;
        if is_individual { &self.own } else { &self.common }
    }

    /// Reads the command's files again if they have changed.
    pub async fn update(&self) {
        if self.command.is_empty() {
            return;
        }
        let command = self.command.clone();
        let known = lock(&self.verdict).clone();
        let judge = move || {
            let versions: Versions = command.iter().map(|word| modified(Path::new(word))).collect();
            let mentions = |(word, version): (&String, &Option<SystemTime>)| {
                VARIABLES.iter().any(|name| word.contains(name)) || (version.is_some() && file_mentions_variable(word))
            };
            let is_individual = if versions == known.0 { known.1 } else { command.iter().zip(&versions).any(mentions) };
            (versions, is_individual)
        };
        if let Ok(verdict) = spawn_blocking(judge).await {
            *lock(&self.verdict) = verdict;
        }
    }
}

/// A large file is data, and not a program.
fn modified(file: &Path) -> Option<SystemTime> {
    const PROGRAM_BYTES_MAX: u64 = 128 << 20;
    let metadata = fs::metadata(file).ok().filter(|it| it.is_file() && (1..=PROGRAM_BYTES_MAX).contains(&it.len()))?;
    metadata.modified().ok()
}

fn file_mentions_variable(file: &str) -> bool {
    let Ok(file) = File::open(file) else { return false };
    // Both names begin with this letter, and do not repeat it.
    let mut parts = BufReader::new(file).split(b'B').map_while(Result::ok);
    parts.any(|part| VARIABLES.iter().any(|name| part.starts_with(&name.as_bytes()[1..])))
}
