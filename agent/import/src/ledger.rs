//! What became of every line of an original.

use std::{collections::BTreeMap, fmt::Write as _};

/// A line of one of the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The file, by its number in the ledger.
    pub file: usize,
    /// The line, from 1 on.
    pub line: usize,
}

/// What became of a line; the later ones matter more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// The configuration says the same.
    Taken,
    /// Baton needs nothing of the kind.
    Needless,
    /// The configuration says something else.
    Changed,
    /// The configuration does not have it, and somebody may miss it.
    Left,
}

impl Fate {
    /// How the report says it.
    const fn word(self) -> &'static str {
        match self {
            Self::Taken => "converted",
            Self::Needless => "not needed",
            Self::Changed => "changed",
            Self::Left => "left out",
        }
    }
}

/// What became of every line.
#[derive(Debug, Default)]
pub struct Ledger {
    files: Vec<String>,
    notes: BTreeMap<Place, Vec<(Fate, String)>>,
}

impl Ledger {
    /// Opens a file, and gives its number; the same one for the same name.
    pub fn file(&mut self, name: &str) -> usize {
        if let Some(known) = self.files.iter().position(|file| file == name) {
            return known;
        }
        self.files.push(name.to_owned());
        self.files.len() - 1
    }

    /// Notes what became of a line. Lines that say it in the same words are told together.
    pub fn note(&mut self, place: Place, fate: Fate, text: impl Into<String>) {
        let (text, notes) = (text.into(), self.notes.entry(place).or_default());
        if !notes.iter().any(|(_, known)| *known == text) {
            notes.push((fate, text));
        }
    }

    /// Notes the same of all lines between two of a file of which something was noted.
    pub fn overrule(&mut self, from: Place, to: Place, fate: Fate, text: &str) {
        for notes in self.notes.range_mut(from..=to.max(from)).map(|(_, notes)| notes) {
            notes.push((fate, text.to_owned()));
        }
    }

    /// The name of a file.
    pub fn name(&self, file: usize) -> &str {
        &self.files[file]
    }

    /// Whether anything was noted of a line.
    pub fn knows(&self, place: Place) -> bool {
        self.notes.contains_key(&place)
    }

    /// What counts of a line: all that matters as much as the worst of it.
    fn verdict(notes: &[(Fate, String)]) -> Option<(Fate, String)> {
        let worst = notes.iter().map(|(fate, _)| *fate).max()?;
        let texts: Vec<&str> = notes
            .iter()
            .filter(|(fate, text)| *fate == worst && !text.is_empty())
            .map(|(_, text)| text.as_str())
            .collect();
        Some((worst, texts.join("; ")))
    }

    /// One line for each that follow one another with the same fate in the same words.
    fn told(&self) -> Vec<(Place, usize, Fate, String)> {
        let mut told: Vec<(Place, usize, Fate, String)> = Vec::new();
        for (place, notes) in &self.notes {
            let Some((fate, text)) = Self::verdict(notes) else { continue };
            match told.last_mut() {
                Some((first, last, f, t)) if first.file == place.file && *f == fate && *t == text => *last = place.line,
                _ => told.push((*place, place.line, fate, text)),
            }
        }
        told
    }

    /// The report for people, a line for each line of the original that has something in it, and the sums.
    pub fn report(&self) -> String {
        let mut report = String::new();
        for (place, last, fate, text) in self.told() {
            let lines = if last == place.line { last.to_string() } else { format!("{}-{last}", place.line) };
            let colon = if text.is_empty() { "" } else { ": " };
            let file = &self.files[place.file];
            writeln!(report, "{file}:{lines}: {}{colon}{text}", fate.word()).unwrap_or_default();
        }
        let count = |of: Fate| self.notes.values().filter(|n| Self::verdict(n).is_some_and(|(f, _)| f == of)).count();
        writeln!(
            report,
            "{} lines: {} converted, {} changed, {} left out, {} not needed",
            self.notes.len(),
            count(Fate::Taken),
            count(Fate::Changed),
            count(Fate::Left),
            count(Fate::Needless)
        )
        .unwrap_or_default();
        report
    }

    /// What was changed or left out between two lines of a file, for a comment in the configuration.
    pub fn remarks(&self, from: Place, to: Place) -> Vec<String> {
        let inside = |place: &Place| (from..=to).contains(place);
        let mut remarks = Vec::new();
        for (place, last, fate, text) in self.told() {
            if inside(&place) && matches!(fate, Fate::Changed | Fate::Left) {
                let lines =
                    if last == place.line { format!("line {last}") } else { format!("lines {}-{last}", place.line) };
                remarks.push(format!("{} ({lines}): {text}", fate.word()));
            }
        }
        remarks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_one_fate_are_told_together_and_the_worst_counts() {
        let mut ledger = Ledger::default();
        let file = ledger.file("a.conf");
        assert_eq!(ledger.file("a.conf"), file);
        for line in [3, 4, 6] {
            ledger.note(Place { file, line }, Fate::Taken, "a VIP of web");
        }
        ledger.note(Place { file, line: 7 }, Fate::Taken, "a check");
        ledger.note(Place { file, line: 7 }, Fate::Left, "no counterpart");
        assert_eq!(
            ledger.report(),
            "a.conf:3-6: converted: a VIP of web\na.conf:7: left out: no counterpart\n4 lines: 3 converted, 0 \
             changed, 1 left out, 0 not needed\n"
        );
        let place = |line| Place { file, line };
        assert_eq!(ledger.remarks(place(1), place(7)), ["left out (line 7): no counterpart"]);
        assert!(ledger.remarks(place(1), place(6)).is_empty());
    }
}
