//! Runs the end-to-end tests, each in a process of its own, some labs side by side: they wait more than they compute.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::{
        Mutex, PoisonError,
        mpsc::{RecvTimeoutError, channel},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::suites::{Choice, Suites};
use crate::{artifacts::Program, run::target_folder, versions};

/// Labs side by side.
const PLACES: usize = 3;
/// No test takes longer, unless it hangs.
const LIMIT: Duration = Duration::from_secs(15 * 60);
/// How the tests learn that another lab may run beside theirs (`tests/src/lock.rs`).
const PLACE: &str = "BATON_LAB_PLACE";
/// What needs both processors for itself: hundreds of clients, other load, guests under emulation.
const ALONE: &[&str] = &[
    "moves::haproxy::",
    "moves::keepalive::",
    "moves::transfers::",
    "moves::unit::",
    "cluster::attack::",
    "failover::cpu_saturated",
    "chaos::",
    "demo::",
    "drbd::",
    "storage::",
    "guests::",
];
/// A test that says one of these has failed, whatever a second try says.
const HARM: [&str; 6] = [
    "two nodes served at once",
    "what was written is not there",
    "the late writes changed the data",
    "acknowledged write is lost",
    "acknowledged writes are lost",
    "acknowledged transactions are lost",
];

/// So many characters of a reason stand in the last lines.
const REASON: usize = 300;

/// One test.
#[derive(Clone, Debug)]
struct Test {
    /// `program::module::name`.
    name: String,
    program: PathBuf,
}

/// How one ended.
#[derive(Debug)]
pub struct Ended {
    /// Its name.
    pub name: String,
    /// How long it took.
    pub took: Duration,
    /// Where its output is, if it failed.
    pub failed: Option<PathBuf>,
}

/// A test that failed beside other work, and passed alone.
#[derive(Debug)]
pub struct Unsteady {
    /// Its name.
    pub name: String,
    /// Why it failed: the second try takes the log away.
    pub reason: String,
}

/// How all of them ended.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Those that ran.
    pub ended: Vec<Ended>,
    /// Those that needed a second try.
    pub unsteady: Vec<Unsteady>,
    /// Those that did not run.
    pub left: Vec<String>,
}

/// Runs the tests of these programs that are chosen, until `deadline`: the occasional ones that have not begun by then are left out.
pub fn run(programs: &[Program], suites: &Suites, deadline: Option<Instant>) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let (mut queue, mut alone) = (VecDeque::new(), VecDeque::new());
    for program in programs {
        for test in list(program)? {
            let is_any = |prefixes: &[&str]| prefixes.iter().any(|prefix| test.name.starts_with(prefix));
            match suites.choose(&test.name) {
                Choice::Left => outcome.left.push(test.name),
                _ if is_any(ALONE) => alone.push_back(test),
                _ => queue.push_back(test),
            }
        }
    }
    try_twice(programs, [(queue, PLACES), (alone, 1)], deadline, &mut outcome)?;
    Ok(outcome)
}

/// Runs one more test, which the others leave out since it needs something that is built meanwhile.
pub fn run_ignored(programs: &[Program], name: &str, outcome: &mut Outcome) -> Result<()> {
    try_twice(programs, [(VecDeque::from([find(programs, name)?]), 1)], None, outcome)
}

/// Works queues off one after the other, each in so many places, and then once more what has failed.
fn try_twice(
    programs: &[Program],
    queues: impl IntoIterator<Item = (VecDeque<Test>, usize)>,
    deadline: Option<Instant>,
    outcome: &mut Outcome,
) -> Result<()> {
    let logs = target_folder().join("test-logs");
    fs::create_dir_all(&logs).with_context(|| format!("cannot make {}", logs.display()))?;
    // The lints and the simulation run beside these, so that a limit may run out for want of a processor: a second try tells.
    let (mut again, mut first_tries) = (VecDeque::new(), Vec::new());
    for (queue, places) in queues {
        for ended in work_off(queue, places, &logs, deadline, outcome) {
            match &ended.failed {
                Some(log) if !tells_of_harm(log) => {
                    eprintln!("{} failed beside other work; it runs again alone. It said:", ended.name);
                    show(log);
                    first_tries.push(Unsteady { name: ended.name.clone(), reason: reason(log) });
                    again.push_back(find(programs, &ended.name)?);
                }
                _ => outcome.ended.push(ended),
            }
        }
    }
    let ended = work_off(again, 1, &logs, deadline, outcome);
    let passed = |test: &Unsteady| ended.iter().any(|again| again.name == test.name && again.failed.is_none());
    outcome.unsteady.extend(first_tries.into_iter().filter(passed));
    outcome.ended.extend(ended);
    Ok(())
}

/// Whether a test saw what must never happen. A log that cannot be read may say so.
fn tells_of_harm(log: &Path) -> bool {
    fs::read(log).map_or(true, |text| {
        let text = String::from_utf8_lossy(&text);
        HARM.iter().any(|words| text.contains(words))
    })
}

/// The tests of a program, without those that are ignored.
fn list(program: &Program) -> Result<Vec<Test>> {
    let names = |words: &[&str]| -> Result<Vec<String>> {
        let output = Command::new(&program.file).args(words).output();
        let output = output.with_context(|| format!("cannot run {}", program.file.display()))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    };
    let ignored = names(&["--list", "--ignored"])?;
    let all = names(&["--list"])?.into_iter().filter(|name| !ignored.contains(name));
    Ok(all.map(|name| Test { name: format!("{}::{name}", program.name), program: program.file.clone() }).collect())
}

fn find(programs: &[Program], name: &str) -> Result<Test> {
    let program = programs.iter().find(|program| name.starts_with(&format!("{}::", program.name)));
    let program = program.with_context(|| format!("no program has the test {name}"))?;
    Ok(Test { name: name.to_owned(), program: program.file.clone() })
}

/// Works a queue off in so many places.
fn work_off(
    queue: VecDeque<Test>,
    places: usize,
    logs: &Path,
    deadline: Option<Instant>,
    outcome: &mut Outcome,
) -> Vec<Ended> {
    let (queue, ended, left) = (Mutex::new(queue), Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for place in 0..places {
            let (queue, ended, left) = (&queue, &ended, &left);
            scope.spawn(move || {
                loop {
                    let next = queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
                    let Some(test) = next else { return };
                    if deadline.is_some_and(|deadline| Instant::now() > deadline) && Suites::is_occasional(&test.name) {
                        left.lock().unwrap_or_else(PoisonError::into_inner).push(test.name);
                        continue;
                    }
                    let one = run_one(&test, (places > 1).then_some(place), logs);
                    let word = if one.failed.is_none() { "ok    " } else { "FAILED" };
                    eprintln!("{word} {:6.1} s  {}", one.took.as_secs_f64(), one.name);
                    ended.lock().unwrap_or_else(PoisonError::into_inner).push(one);
                }
            });
        }
    });
    outcome.left.extend(left.into_inner().unwrap_or_else(PoisonError::into_inner));
    ended.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn run_one(test: &Test, place: Option<usize>, logs: &Path) -> Ended {
    let begin = Instant::now();
    let log = logs.join(format!("{}.log", test.name.replace("::", "-")));
    let passed = match start(test, place, &log) {
        Ok(status) => status.success(),
        Err(error) => {
            eprintln!("{}: {error:#}", test.name);
            false
        }
    };
    if passed {
        // Nobody reads it; what cannot be removed is overwritten by the next run.
        fs::remove_file(&log).ok();
    }
    Ended { name: test.name.clone(), took: begin.elapsed(), failed: (!passed).then_some(log) }
}

/// Runs a test to its end, or to its time limit. Why it could not be run is in its log.
fn start(test: &Test, place: Option<usize>, log: &Path) -> Result<ExitStatus> {
    let name = test.name.split_once("::").map_or(test.name.as_str(), |(_, name)| name);
    let output = File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
    let mut command = Command::new(&test.program);
    command.args(["--exact", name, "--include-ignored", "--nocapture", "--test-threads=1"]).stdin(Stdio::null());
    command.stdout(output.try_clone()?).stderr(output);
    // An error names what it was about; where it was made is 20 lines after which nobody finds the reason.
    command.env("RUST_LIB_BACKTRACE", "0");
    versions::name_earlier(&mut command);
    if let Some(place) = place {
        command.env(PLACE, place.to_string());
    }
    let mut child = command.spawn().with_context(|| format!("cannot run {}", test.program.display()))?;
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let (sender, receiver) = channel();
    thread::spawn(move || sender.send(child.wait()));
    match receiver.recv_timeout(LIMIT) {
        Ok(status) => Ok(status?),
        Err(RecvTimeoutError::Disconnected) => bail!("nobody waits for the test"),
        Err(RecvTimeoutError::Timeout) => {
            // The next lab takes away what it leaves.
            pid.map(|pid| kill_process(pid, Signal::TERM)).transpose()?;
            bail!("it took longer than {LIMIT:?}")
        }
    }
}

/// The line of a log that says why its test failed.
pub fn reason(log: &Path) -> String {
    let text = fs::read(log).map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default();
    let mut lines = text.lines().skip_while(|line| !line.starts_with("Error: ") && !line.contains("panicked at "));
    let first = lines.next().unwrap_or("it says no reason");
    // A panic tells the place in one line, and the reason in the next.
    let line = if first.starts_with("Error: ") { first } else { lines.next().unwrap_or(first) };
    line.chars().take(REASON).collect()
}

/// Prints a log.
pub fn show(log: &Path) {
    let printed = File::open(log).and_then(|mut file| io::copy(&mut file, &mut io::stderr()));
    if let Err(error) = printed {
        eprintln!("{} cannot be shown: {error}", log.display());
    }
}
