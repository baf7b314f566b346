//! What keepalived tracks: scripts, processes, files and devices.

use super::{
    super::{
        draft::Section,
        ledger::{Fate, Ledger, Place},
        names,
    },
    blocks::Node,
    command, keywords,
    settings::Settings,
    taken,
};

/// What is asked; a name belongs to one of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asked {
    Script,
    Process,
    File,
    Link,
}

/// A `vrrp_script`, `vrrp_track_process` or `vrrp_track_file`.
#[derive(Clone, Debug, Default)]
pub(super) struct Probe {
    pub place: Place,
    pub end: Place,
    /// The command line, the process, the file.
    pub what: String,
    pub user: Option<String>,
    pub weight: i64,
    pub reverse: bool,
    /// Milliseconds.
    pub interval: u64,
    pub timeout: Option<u64>,
    pub rise: u64,
    pub fall: u64,
}

/// What an instance tracks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tracked {
    pub place: Place,
    pub asked: Asked,
    pub name: String,
    /// Where it says another one than the script.
    pub weight: Option<i64>,
    pub reverse: bool,
}

/// keepalived's seconds, with decimals.
pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let seconds: f64 = text.parse().ok().filter(|s| (0.0..1e9).contains(s))?;
    // Whole milliseconds: nothing is lost.
    Some((seconds * 1_000.0).round() as u64)
}

/// A duration of Baton's, as far as checks take them.
pub(super) fn duration(ms: u64) -> String {
    let ms = ms.clamp(10, 3_600_000);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

/// Reads a block that defines what is asked.
pub(super) fn probe(node: &Node, ledger: &mut Ledger) -> (Asked, Probe) {
    let asked = match node.keyword() {
        "vrrp_script" => Asked::Script,
        "vrrp_track_process" => Asked::Process,
        _ => Asked::File,
    };
    // A file's number counts once by default.
    let weight = i64::from(asked == Asked::File);
    let mut probe =
        Probe { place: node.place, end: node.end, weight, interval: 1_000, rise: 1, fall: 1, ..Probe::default() };
    taken(ledger, node, "health check");
    for line in node.inner() {
        taken(ledger, line, "health check");
        let number = || line.word(1).parse::<u64>().ok().filter(|n| *n > 0).unwrap_or(1);
        match line.keyword() {
            "script" | "process" | "file" => {
                let quoted = line.words.get(1).is_some_and(|word| word.quoted);
                let words: Vec<&str> = line.words.iter().skip(1).map(|word| word.text.as_str()).collect();
                // Without quotes all that follows is the command.
                probe.what = if quoted { line.word(1).to_owned() } else { words.join(" ") };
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
                ledger.note(
                    line.place,
                    Fate::Changed,
                    "the check passes if at least one such process runs; use a `command` check to count processes",
                );
            }
            "quorum" | "param_match" | "init_fail" | "init_file" | "delay" | "fork_delay" | "terminate_delay"
            | "quorum_max" => {
                let text = "a check passes until it fails, and runs every `interval`";
                ledger.note(line.place, Fate::Needless, text);
            }
            _ => keywords::note(line, ledger),
        }
    }
    (asked, probe)
}

/// What a line of a `track_…` block names: one name with its weight, or several names.
pub(super) fn tracked(line: &Node, asked: Asked) -> Vec<Tracked> {
    let mut all: Vec<Tracked> = Vec::new();
    let mut words = line.words.iter().map(|word| word.text.as_str());
    while let Some(word) = words.next() {
        match (word, all.last_mut()) {
            ("weight", Some(last)) => last.weight = words.next().and_then(|weight| weight.parse().ok()),
            ("reverse", Some(last)) => last.reverse = true,
            ("noreverse", Some(_)) => {}
            _ => all.push(Tracked { place: line.place, asked, name: word.to_owned(), weight: None, reverse: false }),
        }
    }
    all
}

/// What a check adds to keepalived's priority while it holds. Baton takes its weight while it does not.
pub(super) fn head_start(tracked: &Tracked, settings: &Settings) -> i64 {
    let probe = settings.probes.get(&(tracked.asked, tracked.name.clone()));
    if probe.is_none() && tracked.asked != Asked::Link {
        return 0;
    }
    let weight = tracked.weight.or_else(|| probe.map(|probe| probe.weight)).unwrap_or(0);
    let reverse = tracked.reverse != probe.is_some_and(|probe| probe.reverse);
    if (weight > 0) != reverse { weight.abs() } else { 0 }
}

/// Where a check belongs in a group.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// It vetoes: `[[group.resource]]`.
    Vetoes(Section),
    /// It weighs: `[[group.track]]`.
    Weighs(Section),
}

/// The check that follows from what is tracked. `None`, with a note, where none is needed or possible.
pub(super) fn translate(
    tracked: &Tracked,
    settings: &Settings,
    fronts: &[String],
    ledger: &mut Ledger,
) -> Option<Check> {
    let device = Probe { interval: 1_000, rise: 1, fall: 1, what: tracked.name.clone(), ..Probe::default() };
    let probe = match tracked.asked {
        Asked::Link => &device,
        asked => {
            let Some(probe) =
                settings.probes.get(&(asked, tracked.name.clone())).filter(|probe| !probe.what.is_empty())
            else {
                let text = format!("\"{}\" is not defined, so keepalived does not run it either", tracked.name);
                ledger.note(tracked.place, Fate::Left, text);
                return None;
            };
            probe
        }
    };
    let weight = tracked.weight.unwrap_or(probe.weight);
    let reverse = tracked.reverse != probe.reverse;
    if tracked.asked == Asked::Link && weight == 0 && fronts.contains(&tracked.name) {
        ledger.note(tracked.place, Fate::Taken, "a node releases its groups when one of its `interfaces` goes down");
        return None;
    }
    let user = probe.user.as_ref().or(settings.script_user.as_ref()).filter(|user| *user != "root");
    if tracked.asked == Asked::Link && !names::is_device(&tracked.name) {
        ledger.note(
            tracked.place,
            Fate::Left,
            format!("invalid interface name \"{}\"; add the check manually", tracked.name),
        );
        return None;
    }
    let (key, value) = question(tracked.asked, &probe.what, reverse, weight)?;
    let user = user.filter(|_| key == "command").map(|user| ("user", user.clone().into()));
    if key == "process" && value == "keepalived".into() {
        ledger.note(tracked.place, Fate::Left, "this checks whether keepalived is running, which no longer applies");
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
        return Some(Check::Weighs(section));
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
    Some(Check::Vetoes(section.with("monitor_interval", duration(probe.interval.max(100)))))
}

/// What is asked, as a key of a check and its value.
fn question(
    asked: Asked,
    what: &str,
    reverse: bool,
    weight: i64,
) -> Option<(&'static str, super::super::draft::Value)> {
    let shell = |line: String| ("command", vec!["/bin/sh".to_owned(), "-c".to_owned(), line].into());
    match asked {
        Asked::Link => Some(("link", what.into())),
        Asked::Process => Some(("process", command::process_name(what.split_whitespace().next()?)?.into())),
        Asked::File => {
            // The number in the file, times the weight: what is not there counts as 0.
            let well = if (weight > 0) != reverse { "-ne" } else { "-eq" };
            let file = what.replace('\'', "'\\''");
            Some(shell(format!("n=$(cat '{file}' 2>/dev/null); [ \"${{n:-0}}\" {well} 0 ]")))
        }
        Asked::Script if reverse => Some(shell(format!("! {what}"))),
        Asked::Script => Some(command::question(what).unwrap_or_else(|| ("command", command::program(what).into()))),
    }
}
