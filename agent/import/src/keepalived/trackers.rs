//! Parses the blocks that define trackers (scripts, processes and files), and references to them.

use super::{blocks::Statement, command, keywords};
use crate::report::{Outcome, Report, SourceLine};

/// The most consecutive results that a check can count.
const COUNT_MAX: u64 = 100;

/// The kind of a tracker. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrackerKind {
    Script,
    Process,
    File,
    Link,
}

/// A `vrrp_script`, `vrrp_track_process` or `track_file`.
#[derive(Clone, Debug, Default)]
pub(super) struct Tracker {
    pub origin: SourceLine,
    pub end: SourceLine,
    /// The command line, process name or file path.
    pub target: String,
    pub target_origin: SourceLine,
    pub process: ProcessMatch,
    pub user: Option<String>,
    pub weight: i64,
    pub reverse: bool,
    /// In milliseconds, like `timeout`.
    pub interval: u64,
    pub timeout: Option<u64>,
    pub rise: u64,
    pub fall: u64,
}

/// How a `vrrp_track_process` selects and counts processes.
#[derive(Clone, Debug, Default)]
pub(super) struct ProcessMatch {
    pub parameters: Vec<String>,
    /// The argument of `param_match`, which is empty for an exact match.
    pub mode: Option<String>,
    pub full_command: bool,
    pub quorum: Option<u64>,
    pub quorum_max: Option<u64>,
}

/// An entry in a `track_*` block of an instance or sync group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tracked {
    pub origin: SourceLine,
    pub kind: TrackerKind,
    pub name: String,
    /// Overrides the weight of the tracker.
    pub weight: Option<i64>,
    /// Overrides the direction of the tracker.
    pub reverse: Option<bool>,
}

impl Tracker {
    pub fn new(target: &str) -> Self {
        Self { target: target.to_owned(), interval: 1_000, rise: 1, fall: 1, ..Self::default() }
    }
}

/// Reads a statement's value in seconds, which may have a fraction, as milliseconds.
pub(super) fn read_milliseconds(statement: &Statement, report: &mut Report) -> Option<u64> {
    let seconds = statement.value::<f64>(report)?;
    // The clamp ensures that the cast does not truncate.
    Some((seconds.clamp(0.0, 1e9) * 1_000.0).round() as u64)
}

/// Parses the block that defines a tracker.
pub(super) fn read_tracker(block: &Statement, report: &mut Report) -> (TrackerKind, Tracker) {
    let kind = match block.keyword() {
        "vrrp_script" => TrackerKind::Script,
        "vrrp_track_process" => TrackerKind::Process,
        _ => TrackerKind::File,
    };
    // The default weight of a file is 1.
    let weight = i64::from(kind == TrackerKind::File);
    let mut tracker = Tracker { origin: block.origin, end: block.end, weight, ..Tracker::new("") };
    block.report_converted("health check", report);
    for line in block.children() {
        if read_setting(kind, line, &mut tracker, report) {
            line.report_converted("health check", report);
        } else {
            keywords::report_keyword(line, report);
        }
    }
    (kind, tracker)
}

/// Applies one line of a tracker's block. Returns `false` if the keyword is unknown there.
fn read_setting(kind: TrackerKind, line: &Statement, tracker: &mut Tracker, report: &mut Report) -> bool {
    use TrackerKind::{File, Process, Script};
    match (kind, line.keyword()) {
        (Script, "script") | (Process, "process") | (File, "file") => {
            (tracker.target, tracker.target_origin) = (line.word(1).to_owned(), line.origin);
            let rest: Vec<String> = line.words_from(2).map(str::to_owned).collect();
            if kind == Process {
                tracker.process.parameters = rest;
            } else if !rest.is_empty() {
                let text = format!(
                    "keepalived reads only \"{}\" and ignores the rest of this line, and so does Baton; put the whole \
                     command in quotes if it needs the arguments",
                    tracker.target
                );
                report.note(line.origin, Outcome::LeftOut, text);
            }
            if kind == Script {
                report_shell_syntax(line.origin, &tracker.target, report);
            }
        }
        (_, "weight") => {
            tracker.weight = line.value(report).unwrap_or(tracker.weight).clamp(-1_000_000, 1_000_000);
            tracker.reverse = line.has_word(2, "reverse");
        }
        (Script, "interval") => {
            tracker.interval = read_milliseconds(line, report).filter(|ms| *ms > 0).unwrap_or(1_000)
        }
        (Script, "timeout") => tracker.timeout = read_milliseconds(line, report).filter(|ms| *ms > 0),
        (Script, "fall") => tracker.fall = limit_count(line.value(report).unwrap_or(1), line, report),
        (Script, "rise") => tracker.rise = limit_count(line.value(report).unwrap_or(1), line, report),
        (Script, "user") => tracker.user = read_user(line, 1, report),
        (Script, "init_fail") => {
            report.note(
                line.origin,
                Outcome::Changed,
                "after a start, the check counts as passing until it has failed",
            );
        }
        (Process, "param_match") => tracker.process.mode = Some(line.word(1).to_owned()),
        (Process, "full_command") => tracker.process.full_command = true,
        (Process, "quorum") => tracker.process.quorum = line.value(report),
        (Process, "quorum_max") => tracker.process.quorum_max = line.value(report),
        (Process, keyword @ ("delay" | "fork_delay" | "terminate_delay")) => {
            // The check runs once per second, and the delay starts with the first changed result.
            let count = limit_count(read_milliseconds(line, report).unwrap_or(0).div_ceil(1_000) + 1, line, report);
            if keyword != "fork_delay" {
                tracker.fall = count;
            }
            if keyword != "terminate_delay" {
                tracker.rise = count;
            }
        }
        (File, "init_file") => {
            if line.words_from(1).any(|word| word != "0") {
                let text = "Baton does not write the file, and a missing file counts as 0; use tmpfiles.d(5)";
                report.note(line.origin, Outcome::LeftOut, text);
            }
        }
        _ => return false,
    }
    true
}

fn limit_count(count: u64, line: &Statement, report: &mut Report) -> u64 {
    if count > COUNT_MAX {
        report.note(line.origin, Outcome::Changed, format!("a check counts at most {COUNT_MAX} results"));
    }
    count.clamp(1, COUNT_MAX)
}

/// Reads a user name at `position`, and reports a group after it that is not the user's own.
pub(super) fn read_user(statement: &Statement, position: usize, report: &mut Report) -> Option<String> {
    let (user, group) = (statement.word(position), statement.word(position + 1));
    if !group.is_empty() && group != user {
        report.note(
            statement.origin,
            Outcome::Changed,
            format!("scripts run with the groups of {user}, not as {group}"),
        );
    }
    (!user.is_empty()).then(|| user.to_owned())
}

pub(super) fn report_shell_syntax(origin: SourceLine, line: &str, report: &mut Report) {
    if command::has_ignored_shell_syntax(line) {
        let text = "a shell now runs this command, as in keepalived 1; keepalived 2 passed its shell operators to the \
                    program as arguments";
        report.note(origin, Outcome::Changed, text);
    }
}

/// Parses a `track_*` block. Returns `false` for any other statement.
pub(super) fn read_tracked(block: &Statement, all: &mut Vec<Tracked>, report: &mut Report) -> bool {
    let kind = match block.keyword() {
        "track_script" => TrackerKind::Script,
        "track_process" => TrackerKind::Process,
        "track_file" => TrackerKind::File,
        "track_interface" => TrackerKind::Link,
        _ => return false,
    };
    block.report_converted("health checks", report);
    for line in block.children() {
        line.report_converted("health checks", report);
        let mut entries: Vec<Tracked> = Vec::new();
        let mut words = line.words_from(0);
        while let Some(word) = words.next() {
            match (word, entries.last_mut()) {
                ("weight", Some(last)) => {
                    let weight = words.next().and_then(|weight| weight.parse::<i64>().ok());
                    last.weight = weight.map(|weight| weight.clamp(-1_000_000, 1_000_000));
                    if weight.is_none() {
                        report.note(line.origin, Outcome::Changed, "invalid weight; the default weight is used");
                    }
                }
                ("reverse" | "noreverse" | "no_reverse", Some(last)) => last.reverse = Some(word == "reverse"),
                _ => {
                    entries.push(Tracked { origin: line.origin, kind, name: word.into(), weight: None, reverse: None })
                }
            }
        }
        if entries.len() > 1 {
            let text = "keepalived ignores a line with several names, but Baton checks them all";
            report.note(line.origin, Outcome::Changed, text);
        }
        for entry in entries {
            if all.iter().any(|known| known.kind == kind && known.name == entry.name) {
                report.note(line.origin, Outcome::NotNeeded, "duplicate entry, which keepalived ignores too");
            } else {
                all.push(entry);
            }
        }
    }
    true
}
