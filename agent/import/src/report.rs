//! The import report, which records the outcome of every input line.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    ops::RangeBounds,
};

/// The number of notes that are kept for one line.
const NOTES_MAX: usize = 256;

/// A line in one of the input files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLine {
    /// The index of the file in the report.
    pub file: usize,
    /// The line number, starting at 1.
    pub line: usize,
}

/// The outcome of a line, in increasing order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The generated configuration has the same effect.
    Converted,
    /// Baton does not need the setting.
    NotNeeded,
    /// The generated configuration behaves differently.
    Changed,
    /// The setting is missing from the generated configuration, which may matter.
    LeftOut,
}

impl Outcome {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Converted => "converted",
            Self::NotNeeded => "not needed",
            Self::Changed => "changed",
            Self::LeftOut => "left out",
        }
    }
}

/// The outcome of every input line.
#[derive(Debug, Default)]
pub struct Report {
    files: Vec<String>,
    notes: BTreeMap<SourceLine, Vec<(Outcome, String)>>,
    /// The source tool's defaults that apply to the input, and that Baton does not reproduce.
    defaults: Vec<&'static str>,
}

impl Report {
    /// Registers a file and returns its index. The same name always gets the same index.
    pub fn add_file(&mut self, name: &str) -> usize {
        if let Some(known) = self.files.iter().position(|file| file == name) {
            return known;
        }
        self.files.push(name.to_owned());
        self.files.len() - 1
    }

    /// Records an outcome for a line. Consecutive lines with the same text are rendered as one
    /// entry.
    pub fn note(&mut self, origin: SourceLine, outcome: Outcome, text: impl Into<String>) {
        let (text, notes) = (text.into(), self.notes.entry(origin).or_default());
        // One line can hold a whole file, so only notes that raise its outcome are unlimited.
        let has_room = notes.len() < NOTES_MAX || notes.iter().all(|(known, _)| *known < outcome);
        if has_room && !notes.iter().any(|(known, known_text)| (*known, known_text) == (outcome, &text)) {
            notes.push((outcome, text));
        }
    }

    /// Adds a note to every line in a range that already has one.
    pub fn note_range(&mut self, from: SourceLine, to: SourceLine, outcome: Outcome, text: &str) {
        for notes in self.notes.range_mut(from..=to.max(from)).map(|(_, notes)| notes) {
            notes.push((outcome, text.to_owned()));
        }
    }

    /// Records the differing defaults whose condition is true.
    pub fn note_defaults(&mut self, defaults: &[(bool, &'static str)]) {
        self.defaults.extend(defaults.iter().filter(|(applies, _)| *applies).map(|(_, text)| text));
    }

    pub fn file_name(&self, file: usize) -> &str {
        &self.files[file]
    }

    /// Returns whether the line has any note.
    pub fn contains(&self, origin: SourceLine) -> bool {
        self.notes.contains_key(&origin)
    }

    /// Returns the worst outcome of a line, with the texts of all notes that have this outcome. A line
    /// that is partly left out also keeps the texts about its changes.
    fn worst_outcome(notes: &[(Outcome, String)]) -> Option<(Outcome, String)> {
        let worst = notes.iter().map(|(outcome, _)| *outcome).max()?;
        let shown = notes.iter().filter(|(outcome, text)| *outcome >= worst.min(Outcome::Changed) && !text.is_empty());
        Some((worst, shown.map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("; ")))
    }

    /// Merges consecutive lines that have the same outcome and text.
    fn merged_entries(&self, range: impl RangeBounds<SourceLine>) -> Vec<(SourceLine, usize, Outcome, String)> {
        let mut entries: Vec<(SourceLine, usize, Outcome, String)> = Vec::new();
        for (origin, notes) in self.notes.range(range) {
            let Some((outcome, text)) = Self::worst_outcome(notes) else { continue };
            match entries.last_mut() {
                Some((first, last, f, t)) if first.file == origin.file && *f == outcome && *t == text => {
                    *last = origin.line
                }
                _ => entries.push((*origin, origin.line, outcome, text)),
            }
        }
        entries
    }

    /// Renders the report: the entries, followed by the totals.
    pub fn render(&self) -> String {
        let mut report = String::new();
        for (origin, last, outcome, text) in self.merged_entries(..) {
            let lines = if last == origin.line { last.to_string() } else { format!("{}-{last}", origin.line) };
            let colon = if text.is_empty() { "" } else { ": " };
            let file = &self.files[origin.file];
            writeln!(report, "{file}:{lines}: {}{colon}{text}", outcome.as_str()).unwrap_or_default();
        }
        for text in &self.defaults {
            writeln!(report, "different default: {text}").unwrap_or_default();
        }
        let count =
            |of: Outcome| self.notes.values().filter(|n| Self::worst_outcome(n).is_some_and(|(f, _)| f == of)).count();
        writeln!(
            report,
            "{} lines: {} converted, {} changed, {} left out, {} not needed",
            self.notes.len(),
            count(Outcome::Converted),
            count(Outcome::Changed),
            count(Outcome::LeftOut),
            count(Outcome::NotNeeded)
        )
        .unwrap_or_default();
        report
    }

    /// Returns the entries in these ranges that were changed or left out, as comments for the
    /// configuration.
    pub fn comments(&self, spans: &[(SourceLine, SourceLine)]) -> Vec<String> {
        let entries = spans.iter().flat_map(|(from, to)| self.merged_entries(*from..=*to.max(from)));
        let comment = |(origin, last, outcome, text): (SourceLine, usize, Outcome, String)| {
            let lines =
                if last == origin.line { format!("line {last}") } else { format!("lines {}-{last}", origin.line) };
            format!("{} ({lines}): {text}", outcome.as_str())
        };
        let mut seen = BTreeSet::new();
        let comments = entries.filter(|(_, _, outcome, _)| *outcome >= Outcome::Changed).map(comment);
        comments.filter(|comment| seen.insert(comment.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_notes_are_merged_and_the_worst_outcome_wins() {
        let mut report = Report::default();
        let file = report.add_file("a.conf");
        assert_eq!(report.add_file("a.conf"), file);
        for line in [3, 4, 6] {
            report.note(SourceLine { file, line }, Outcome::Converted, "a VIP of web");
        }
        report.note(SourceLine { file, line: 7 }, Outcome::Converted, "a check");
        report.note(SourceLine { file, line: 7 }, Outcome::LeftOut, "no counterpart");
        assert_eq!(
            report.render(),
            "a.conf:3-6: converted: a VIP of web\na.conf:7: left out: no counterpart\n4 lines: 3 converted, 0 \
             changed, 1 left out, 0 not needed\n"
        );
        let origin = |line| SourceLine { file, line };
        assert_eq!(report.comments(&[(origin(1), origin(7))]), ["left out (line 7): no counterpart"]);
        assert!(report.comments(&[(origin(1), origin(6))]).is_empty());
    }
}
