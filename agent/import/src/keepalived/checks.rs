//! Translates one tracked script, process, file or interface into a check.

use baton_joining::writer::Section;

use super::{
    command::{self, COMM_MAX, Probe},
    settings::Settings,
    trackers::{Tracked, Tracker, TrackerKind},
};
use crate::{
    Check, names,
    report::{Outcome, Report},
    shell,
};

/// A tracked file puts an instance into the FAULT state if it lowers the priority by this much.
const FILE_FAULT: i64 = 254;
/// The timeout of a command that replaces one of keepalived's built-in trackers, in milliseconds.
/// Those cannot time out, so a busy machine must not fail the check.
const HELPER_TIMEOUT: u64 = 30_000;
/// Succeeds if the number of processes that `pgrep` finds with the remaining arguments is between
/// the first two.
const COUNT_PROCESSES: &str = "min=$0 max=$1; shift; n=$(pgrep -c \"$@\"); [ $n -ge $min ] && [ $n -le $max ]";

/// Formats a duration, clamped to the range that checks accept.
pub(super) fn duration(ms: u64) -> String {
    baton_config::duration::setting(ms, (10, 3_600_000))
}

/// Returns what a passing check adds to keepalived's priority. Baton instead subtracts the weight
/// while the check fails.
pub(super) fn priority_bonus(tracked: &Tracked, settings: &Settings) -> i64 {
    let (weight, reverse) = settings.weight_of(tracked);
    if (weight > 0) != reverse && tracked.kind != TrackerKind::File { weight.abs() } else { 0 }
}

/// Translates a tracked entry. `nodes` restricts the check to some nodes. Reports the reason and
/// returns `None` if no check is possible.
pub(super) fn translate(
    tracked: &Tracked,
    settings: &Settings,
    nodes: &[String],
    report: &mut Report,
) -> Option<Check> {
    let interface = Tracker::new(&tracked.name);
    let tracker = settings.tracker(tracked).unwrap_or(&interface);
    let (weight, reverse) = settings.weight_of(tracked);
    let directed = |probe: Probe| (if reverse { probe.negate() } else { probe }, weight.abs());
    let (mut probe, weight) = match tracked.kind {
        TrackerKind::Link if !names::is_interface(&tracked.name) => {
            let text = format!("invalid interface name \"{}\"; add the check manually", tracked.name);
            report.note(tracked.origin, Outcome::LeftOut, text);
            return None;
        }
        _ if command::checks_keepalived(&tracker.target) || tracker.target == "keepalived" => {
            let text = "this checks whether keepalived is running, which no longer applies";
            report.note(tracked.origin, Outcome::LeftOut, text);
            return None;
        }
        TrackerKind::Link => directed(Probe::Builtin("link", tracked.name.clone())),
        TrackerKind::Script => directed(command::to_probe(&tracker.target)),
        TrackerKind::Process => directed(process_probe(tracker, report)),
        TrackerKind::File if (1..FILE_FAULT).contains(&weight.abs()) => {
            return Some(score_file(tracked, tracker, if reverse { -weight } else { weight }, nodes, report));
        }
        TrackerKind::File => (file_probe(tracker, weight, reverse, report), 0),
    };
    if !nodes.is_empty() {
        probe = Probe::Command(shell::only_on(nodes, probe.into_command()));
    }
    let mut section = Section::default().with("name", tracked.name.as_str());
    if weight == 0 {
        section.set("kind", "check");
    }
    let can_time_out = matches!(probe, Probe::Command(_) | Probe::Builtin("ping", _));
    match probe {
        Probe::Builtin(key, value) => section.set(key, value),
        Probe::Command(argv) => {
            section.set("command", argv);
            let user = tracker.user.as_ref().or(settings.script_user.as_ref());
            let user = user.filter(|user| tracked.kind == TrackerKind::Script && *user != "root");
            section.keys.extend(user.map(|user| ("user", user.as_str().into())));
        }
    }
    section.set("fall", i64::try_from(tracker.fall).unwrap_or(1));
    if tracker.rise > 1 {
        section.set("rise", i64::try_from(tracker.rise).unwrap_or(1));
    }
    section.set("interval", duration(tracker.interval));
    if can_time_out {
        let default = if tracked.kind == TrackerKind::Script { tracker.interval.max(1_000) } else { HELPER_TIMEOUT };
        section.set("timeout", duration(tracker.timeout.unwrap_or(default)));
    }
    if weight != 0 {
        return Some(Check::Weighted(section.with("weight", weight)));
    }
    let section = section.with("monitor_interval", duration(tracker.interval.max(100)));
    Some(Check::Required(section.with("scope", "node").with("on_failure", "move")))
}

fn process_probe(tracker: &Tracker, report: &mut Report) -> Probe {
    let process = &tracker.process;
    let escape = |text: &str| -> String {
        text.chars().flat_map(|c| "\\.^$*+?()[]{}|".contains(c).then_some('\\').into_iter().chain([c])).collect()
    };
    let has_parameters = !process.parameters.is_empty() || process.mode.is_some();
    let (option, pattern) = if has_parameters || process.full_command {
        let words: Vec<String> = [&tracker.target].into_iter().chain(&process.parameters).map(|w| escape(w)).collect();
        let end = match process.mode.as_deref() {
            Some("initial") if !process.parameters.is_empty() => "",
            None | Some("") if has_parameters => "$",
            _ => "( |$)",
        };
        ("-f", format!("^{}{end}", words.join(" ")))
    } else {
        let name: String = tracker.target.rsplit('/').next().unwrap_or_default().chars().take(COMM_MAX).collect();
        if name != tracker.target {
            let text = format!(
                "without `full_command`, keepalived never finds a path or a name this long; Baton looks for \"{name}\""
            );
            report.note(tracker.target_origin, Outcome::Changed, text);
        }
        if process.quorum.unwrap_or(1) == 1 && process.quorum_max.is_none() && command::is_process_name(&name) {
            return Probe::Builtin("process", name);
        }
        ("-x", escape(&name))
    };
    let max = process.quorum_max.unwrap_or(u32::MAX.into());
    Probe::Command(match process.quorum.unwrap_or(1).min(max) {
        1 if process.quorum_max.is_none() => command::in_path(&["pgrep", option, &pattern]),
        min => {
            let (min, max) = (min.to_string(), max.to_string());
            ["/bin/sh", "-c", COUNT_PROCESSES, &min, &max, option, &pattern].map(str::to_owned).into()
        }
    })
}

/// Translates a file whose number, multiplied by `factor`, is added to the priority.
fn score_file(tracked: &Tracked, tracker: &Tracker, factor: i64, nodes: &[String], report: &mut Report) -> Check {
    let text = format!(
        "the score is not limited to the range of priorities, and a node whose file subtracts {FILE_FAULT} or more \
         stays eligible as a last resort"
    );
    report.note(tracker.target_origin, Outcome::Changed, text);
    let mut section =
        Section::default().with("name", tracked.name.as_str()).with("score_file", tracker.target.as_str());
    if !nodes.is_empty() {
        section.set("nodes", nodes.to_vec());
    }
    Check::Weighted(section.with("weight", factor))
}

/// Returns the probe for a file that can put an instance into the FAULT state.
fn file_probe(tracker: &Tracker, weight: i64, reverse: bool, report: &mut Report) -> Probe {
    let passes = if weight == 0 {
        format!("n {} 0", if reverse { "!=" } else { "==" })
    } else {
        let text = "the number in the file makes a node ineligible if it lowers the priority, but no longer raises it";
        report.note(tracker.target_origin, Outcome::Changed, text);
        format!("n * {} >= 0", if reverse { -weight } else { weight })
    };
    // A missing or non-numeric file counts as 0, as in keepalived.
    let program = format!("BEGIN {{ getline n < ARGV[1]; n = int(n); exit !({passes}) }}");
    Probe::Command(command::in_path(&["awk", &program, &tracker.target]))
}
