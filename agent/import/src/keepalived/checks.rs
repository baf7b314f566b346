//! Translates keepalived's trackers (scripts, processes, files and interfaces) into checks.

use baton_joining::writer::Section;

use super::{
    super::{
        names,
        report::{Outcome, Report, SourceLine},
    },
    blocks::Statement,
    command, keywords, report_converted,
    settings::Settings,
};

/// The kind of a tracker. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrackerKind {
    Script,
    Process,
    File,
    Link,
}

/// A `vrrp_script`, `vrrp_track_process` or `vrrp_track_file`.
#[derive(Clone, Debug, Default)]
pub(super) struct Tracker {
    pub origin: SourceLine,
    pub end: SourceLine,
    /// The command line, process name or file path.
    pub target: String,
    pub user: Option<String>,
    pub weight: i64,
    pub reverse: bool,
    /// In milliseconds.
    pub interval: u64,
    pub timeout: Option<u64>,
    pub rise: u64,
    pub fall: u64,
}

/// An entry in a `track_*` block of an instance or sync group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tracked {
    pub origin: SourceLine,
    pub kind: TrackerKind,
    pub name: String,
    /// Overrides the weight of the tracker.
    pub weight: Option<i64>,
    pub reverse: bool,
}

/// Converts seconds, which may have a fraction, to milliseconds.
pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let seconds: f64 = text.parse().ok().filter(|s| (0.0..1e9).contains(s))?;
    // The range check above ensures that the cast does not truncate.
    Some((seconds * 1_000.0).round() as u64)
}

/// Formats a duration, clamped to the range that checks accept.
pub(super) fn duration(ms: u64) -> String {
    let ms = ms.clamp(10, 3_600_000);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

/// Parses the block that defines a tracker.
pub(super) fn probe(statement: &Statement, report: &mut Report) -> (TrackerKind, Tracker) {
    let kind = match statement.keyword() {
        "vrrp_script" => TrackerKind::Script,
        "vrrp_track_process" => TrackerKind::Process,
        _ => TrackerKind::File,
    };
    // The default weight of a file is 1.
    let weight = i64::from(kind == TrackerKind::File);
    let mut probe = Tracker {
        origin: statement.origin,
        end: statement.end,
        weight,
        interval: 1_000,
        rise: 1,
        fall: 1,
        ..Tracker::default()
    };
    report_converted(report, statement, "health check");
    for line in statement.children() {
        report_converted(report, line, "health check");
        let number = || line.word(1).parse::<u64>().ok().filter(|n| *n > 0).unwrap_or(1);
        match line.keyword() {
            "script" | "process" | "file" => {
                let quoted = line.words.get(1).is_some_and(|word| word.quoted);
                let words: Vec<&str> = line.words.iter().skip(1).map(|word| word.text.as_str()).collect();
                // Without quotes, the rest of the line is the command.
                probe.target = if quoted { line.word(1).to_owned() } else { words.join(" ") };
            }
            "interval" => probe.interval = milliseconds(line.word(1)).filter(|ms| *ms > 0).unwrap_or(1_000),
            "timeout" => probe.timeout = milliseconds(line.word(1)).filter(|ms| *ms > 0),
            "weight" => {
                probe.weight = line.word(1).parse().unwrap_or(0);
                probe.reverse = line.word(2) == "reverse";
            }
            "fall" => probe.fall = number().min(100),
            "rise" => probe.rise = number().min(100),
            "user" => probe.user = Some(line.word(1).to_owned()),
            "quorum" if line.word(1) != "1" => {
                report.note(
                    line.origin,
                    Outcome::Changed,
                    "the check passes if at least one such process runs; use a `command` check to count processes",
                );
            }
            "quorum" | "param_match" | "init_fail" | "init_file" | "delay" | "fork_delay" | "terminate_delay"
            | "quorum_max" => {
                let text = "a check passes until it fails, and runs every `interval`";
                report.note(line.origin, Outcome::NotNeeded, text);
            }
            _ => keywords::report_keyword(line, report),
        }
    }
    (kind, probe)
}

/// Parses a line of a `track_*` block: one name with its weight, or several names.
pub(super) fn tracked(line: &Statement, kind: TrackerKind) -> Vec<Tracked> {
    let mut all: Vec<Tracked> = Vec::new();
    let mut words = line.words.iter().map(|word| word.text.as_str());
    while let Some(word) = words.next() {
        match (word, all.last_mut()) {
            ("weight", Some(last)) => last.weight = words.next().and_then(|weight| weight.parse().ok()),
            ("reverse", Some(last)) => last.reverse = true,
            ("noreverse", Some(_)) => {}
            _ => all.push(Tracked { origin: line.origin, kind, name: word.to_owned(), weight: None, reverse: false }),
        }
    }
    all
}

/// Returns what a passing check adds to keepalived's priority. Baton instead subtracts the weight
/// while the check fails.
pub(super) fn priority_bonus(tracked: &Tracked, settings: &Settings) -> i64 {
    let probe = settings.trackers.get(&(tracked.kind, tracked.name.clone()));
    if probe.is_none() && tracked.kind != TrackerKind::Link {
        return 0;
    }
    let weight = tracked.weight.or_else(|| probe.map(|probe| probe.weight)).unwrap_or(0);
    let reverse = tracked.reverse != probe.is_some_and(|probe| probe.reverse);
    if (weight > 0) != reverse { weight.abs() } else { 0 }
}

/// A translated check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// A `[[group.resource]]`: the group cannot run on a node where the check fails.
    Required(Section),
    /// A `[[group.track]]`: a failure lowers the node's score.
    Weighted(Section),
}

/// Translates a tracked entry. Reports the reason and returns `None` if no check is needed or
/// possible.
pub(super) fn translate(
    tracked: &Tracked,
    settings: &Settings,
    client_interfaces: &[String],
    report: &mut Report,
) -> Option<Check> {
    let device = Tracker { interval: 1_000, rise: 1, fall: 1, target: tracked.name.clone(), ..Tracker::default() };
    let probe = match tracked.kind {
        TrackerKind::Link => &device,
        kind => {
            let Some(probe) =
                settings.trackers.get(&(kind, tracked.name.clone())).filter(|probe| !probe.target.is_empty())
            else {
                let text = format!("\"{}\" is not defined, so keepalived does not run it either", tracked.name);
                report.note(tracked.origin, Outcome::LeftOut, text);
                return None;
            };
            probe
        }
    };
    let weight = tracked.weight.unwrap_or(probe.weight);
    let reverse = tracked.reverse != probe.reverse;
    if tracked.kind == TrackerKind::Link && weight == 0 && client_interfaces.contains(&tracked.name) {
        report.note(
            tracked.origin,
            Outcome::Converted,
            "a node releases its groups when one of its `interfaces` goes down",
        );
        return None;
    }
    let user = probe.user.as_ref().or(settings.script_user.as_ref()).filter(|user| *user != "root");
    if tracked.kind == TrackerKind::Link && !names::is_interface(&tracked.name) {
        report.note(
            tracked.origin,
            Outcome::LeftOut,
            format!("invalid interface name \"{}\"; add the check manually", tracked.name),
        );
        return None;
    }
    let (key, value) = check_key(tracked.kind, &probe.target, reverse, weight)?;
    let user = user.filter(|_| key == "command").map(|user| ("user", user.clone().into()));
    if key == "process" && value == "keepalived".into() {
        report.note(
            tracked.origin,
            Outcome::LeftOut,
            "this checks whether keepalived is running, which no longer applies",
        );
        return None;
    }
    let mut section = Section::default().with("name", tracked.name.as_str());
    let timeout = duration(probe.timeout.unwrap_or(probe.interval.max(1_000)));
    if weight != 0 {
        section = section.with(key, value);
        section.keys.extend(user);
        section = section.with("weight", weight.abs().min(1_000_000));
        section = section.with("interval", duration(probe.interval));
        if key == "command" {
            section = section.with("timeout", timeout);
        }
        section = section.with("fall", i64::try_from(probe.fall).unwrap_or(1));
        if probe.rise > 1 {
            section = section.with("rise", i64::try_from(probe.rise).unwrap_or(1));
        }
        return Some(Check::Weighted(section));
    }
    section = section.with("kind", "check").with(key, value);
    section.keys.extend(user);
    section = section.with("scope", "node").with("on_failure", "move");
    section = section.with("fall", i64::try_from(probe.fall).unwrap_or(1));
    if probe.rise > 1 {
        section = section.with("rise", i64::try_from(probe.rise).unwrap_or(1));
    }
    if probe.fall > 1 || probe.rise > 1 {
        section = section.with("interval", duration(probe.interval));
    }
    if key == "command" {
        section = section.with("timeout", timeout);
    }
    Some(Check::Required(section.with("monitor_interval", duration(probe.interval.max(100)))))
}

/// Returns the key that selects the type of check, and its value.
fn check_key(
    kind: TrackerKind,
    target: &str,
    reverse: bool,
    weight: i64,
) -> Option<(&'static str, baton_joining::writer::Value)> {
    let shell = |line: String| ("command", vec!["/bin/sh".to_owned(), "-c".to_owned(), line].into());
    match kind {
        TrackerKind::Link => Some(("link", target.into())),
        TrackerKind::Process => Some(("process", command::process_name(target.split_whitespace().next()?)?.into())),
        TrackerKind::File => {
            // keepalived multiplies the number in the file by the weight. A missing file counts as 0.
            let healthy_test = if (weight > 0) != reverse { "-ne" } else { "-eq" };
            let file = target.replace('\'', "'\\''");
            Some(shell(format!("n=$(cat '{file}' 2>/dev/null); [ \"${{n:-0}}\" {healthy_test} 0 ]")))
        }
        TrackerKind::Script if reverse => Some(shell(format!("! {target}"))),
        TrackerKind::Script => {
            Some(command::builtin_check(target).unwrap_or_else(|| ("command", command::to_argv(target).into())))
        }
    }
}
