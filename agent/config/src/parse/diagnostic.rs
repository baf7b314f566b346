//! Errors and warnings about a configuration file. Each has a message, a location and a suggested
//! fix, and all are reported together.

use std::{
    collections::{BTreeSet, HashSet},
    fmt,
    ops::Range,
    path::{Path, PathBuf},
};

use baton_host::{sanitize, secrets};
use baton_types::health::Declaration;
use miette::{Diagnostic, GraphicalReportHandler, LabeledSpan, NamedSource, Severity, SourceCode};

/// Diagnostics beyond this number are counted but not shown.
const SHOWN_MAX: usize = 100;
/// No warning is recorded beyond this number of entries, and no error beyond twice as many.
const KEPT_MAX: usize = 1000;
/// A longer message is shortened, and a file with a longer line is not quoted.
const TEXT_BYTES_MAX: usize = 2000;

/// One error or warning.
#[derive(Clone, Debug)]
pub struct ConfigDiagnostic {
    pub message: String,
    /// How to fix the problem.
    pub help: String,
    /// The byte range in the file, or `None` if the problem has no location.
    pub span: Option<Range<usize>>,
    /// The line of `span`, counted from 1, or 0 without a span.
    pub line: usize,
    pub warning: bool,
    pub(crate) topic: Topic,
}

/// What a diagnostic is about, as far as other code must know that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Other,
    MissingKey,
    /// A warning that `accepted_risks` hides if it has this code.
    Risk(&'static str),
}

impl fmt::Display for ConfigDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ConfigDiagnostic {}

impl Diagnostic for ConfigDiagnostic {
    fn severity(&self) -> Option<Severity> {
        Some(if self.warning { Severity::Warning } else { Severity::Error })
    }

    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        (!self.help.is_empty()).then(|| Box::new(&self.help) as Box<dyn fmt::Display>)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        let span = self.span.clone()?;
        Some(Box::new(std::iter::once(LabeledSpan::underline(span))))
    }
}

/// All diagnostics of one file.
#[derive(Debug)]
pub struct ConfigError {
    file: PathBuf,
    source: Box<NamedSource<String>>,
    diagnostics: Vec<ConfigDiagnostic>,
}

impl ConfigError {
    /// Creates the error for a file with the given text. The diagnostics are sorted by location.
    pub(crate) fn new(file: &Path, text: &str, mut diagnostics: Vec<ConfigDiagnostic>) -> Box<Self> {
        diagnostics.sort_by_key(|m| m.span.as_ref().map_or(usize::MAX, |s| s.start));
        let quoted = sanitize::mask_controls(text).split('\n').map(hide_secrets).collect::<Vec<_>>().join("\n");
        let source = Box::new(NamedSource::new(file.display().to_string(), quoted).with_language("TOML"));
        Box::new(Self { file: file.to_owned(), source, diagnostics })
    }

    /// Returns the diagnostics in file order.
    pub fn diagnostics(&self) -> &[ConfigDiagnostic] {
        &self.diagnostics
    }

    /// Renders a human-readable report that quotes the affected lines.
    pub fn render(&self, color: bool) -> String {
        if self.source.inner().lines().any(|line| line.len() > TEXT_BYTES_MAX) {
            return format!("{self:#}\n");
        }
        let theme = if color { miette::GraphicalTheme::unicode() } else { miette::GraphicalTheme::none() };
        let mut out = String::new();
        let handler = GraphicalReportHandler::new_themed(theme).with_width(110).with_links(false).with_context_lines(1);
        match handler.render_report(&mut out, self) {
            Ok(()) => out,
            Err(fmt::Error) => self.to_string(),
        }
    }
}

impl fmt::Display for ConfigError {
    /// Writes a summary line. With `{:#}`, adds one `file:line: message; help` line per diagnostic.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors = self.diagnostics.iter().filter(|m| !m.warning).count();
        let warnings = self.diagnostics.len() - errors;
        let file = self.file.display();
        match (errors, warnings) {
            (0, n) => write!(f, "{file}: {n} {}", plural(n, "warning"))?,
            (n, _) => write!(f, "{file}: {n} {}", plural(n, "error"))?,
        }
        if f.alternate() {
            for m in self.diagnostics.iter().take(SHOWN_MAX) {
                write!(f, "\n{file}:{}: {}; {}", m.line, m.message, m.help)?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

impl Diagnostic for ConfigError {
    fn source_code(&self) -> Option<&dyn SourceCode> {
        Some(self.source.as_ref())
    }

    fn severity(&self) -> Option<Severity> {
        let only_warnings = self.diagnostics.iter().all(|m| m.warning);
        Some(if only_warnings { Severity::Warning } else { Severity::Error })
    }

    fn related<'a>(&'a self) -> Option<Box<dyn Iterator<Item = &'a dyn Diagnostic> + 'a>> {
        Some(Box::new(self.diagnostics.iter().take(SHOWN_MAX).map(|m| m as &dyn Diagnostic)))
    }
}

/// Masks the secrets in a line, because diagnostics end up in the journal.
fn hide_secrets(line: &str) -> String {
    // A file with an overlong line is not quoted at all.
    if line.len() > TEXT_BYTES_MAX { line.to_owned() } else { secrets::mask_line(line) }
}

fn plural(n: usize, word: &str) -> String {
    if n == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Collects the diagnostics of one text.
pub struct Diagnostics<'t> {
    text: &'t str,
    list: Vec<ConfigDiagnostic>,
    /// The byte offset of each line except the first.
    lines: Vec<usize>,
    /// The span, help text and severity of each entry, to find duplicates quickly among thousands
    /// of entries.
    seen: HashSet<(Range<usize>, String, bool)>,
    reported_lines: BTreeSet<usize>,
    /// Whether an error was not recorded because the list was full.
    overflowed: bool,
}

impl<'t> Diagnostics<'t> {
    /// Gives a topic to the diagnostics that `report` adds.
    pub(crate) fn about(&mut self, topic: Topic, report: impl FnOnce(&mut Self)) {
        let before = self.list.len();
        report(self);
        self.list.iter_mut().skip(before).for_each(|diagnostic| diagnostic.topic = topic);
    }

    pub(crate) fn new(text: &'t str) -> Self {
        let lines = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at + 1).collect();
        Self { text, list: Vec::new(), lines, seen: HashSet::new(), reported_lines: BTreeSet::new(), overflowed: false }
    }

    pub fn error(&mut self, span: &Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        let mut message = message.into();
        if let Some(character) = super::pasted::describe_near(self.text, span.start) {
            message = format!("{message}; the line contains {character}");
        }
        self.push(Some(span.clone()), message, help.into(), false);
    }

    pub fn warning(&mut self, span: &Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Some(span.clone()), message.into(), help.into(), true);
    }

    /// Adds a warning that an operator can accept.
    pub(crate) fn risk(
        &mut self,
        what: &Declaration,
        span: &Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) {
        self.about(Topic::Risk(what.code), |m| m.warning(span, message, help));
    }

    pub(crate) fn warning_without_span(&mut self, message: impl Into<String>, help: impl Into<String>) {
        self.push(None, message.into(), help.into(), true);
    }

    pub(crate) fn error_without_span(&mut self, message: impl Into<String>, help: impl Into<String>) {
        self.push(None, message.into(), help.into(), false);
    }

    fn push(&mut self, span: Option<Range<usize>>, message: String, help: String, warning: bool) {
        if self.list.len() >= KEPT_MAX && (warning || self.overflowed) {
            return;
        }
        self.overflowed |= self.list.len() >= 2 * KEPT_MAX;
        // A span can end past the text when the parser reports an error at the end of the file.
        let span = span.map(|s| s.start.min(self.text.len())..s.end.min(self.text.len()));
        // A section that expands to several groups is checked once per group. Report the same
        // advice for the same span only once.
        if let Some(span) = &span
            && !self.seen.insert((span.clone(), help.clone(), warning))
        {
            return;
        }
        let line = span.as_ref().map_or(0, |s| self.line_of(s.start));
        self.reported_lines.insert(line);
        let (message, help) =
            (sanitize::strip_controls(&abbreviate(message)), sanitize::strip_controls(&abbreviate(help)));
        self.list.push(ConfigDiagnostic { topic: Topic::Other, message, help, span, line, warning });
    }

    /// Calls [`did_you_mean`] only while new diagnostics are still shown. Otherwise, thousands of
    /// errors would each be compared with thousands of names.
    pub(crate) fn hint<'a>(&self, given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
        if self.list.len() < SHOWN_MAX { did_you_mean(given, known) } else { String::new() }
    }

    /// Joins names for a help text, with the same cutoff as [`Self::hint`].
    pub(crate) fn join_names<'a>(&self, names: impl Iterator<Item = &'a str>) -> String {
        if self.list.len() < SHOWN_MAX { names.collect::<Vec<_>>().join(", ") } else { String::new() }
    }

    pub(crate) fn any_error(&self) -> bool {
        self.overflowed || self.list.iter().any(|m| !m.warning)
    }

    /// Returns the lines that already have a diagnostic.
    pub(crate) fn lines(&self) -> BTreeSet<usize> {
        self.reported_lines.clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns the line of a byte offset, counted from 1.
    fn line_of(&self, at: usize) -> usize {
        1 + self.lines.partition_point(|begin| *begin <= at)
    }

    /// Returns whether the line on which `span` starts already has a diagnostic.
    pub(crate) fn has_entry_on_line_of(&self, span: &Range<usize>) -> bool {
        self.reported_lines.contains(&self.line_of(span.start))
    }

    /// Drops the entries from index `from` onward for which `keep` returns false.
    pub(crate) fn retain_since(&mut self, from: usize, keep: impl Fn(&ConfigDiagnostic) -> bool) {
        let mut at = 0;
        self.list.retain(|m| {
            at += 1;
            at <= from || keep(m)
        });
    }

    pub(crate) fn into_list(mut self) -> Vec<ConfigDiagnostic> {
        let (message, help) =
            ("too many errors to count".to_owned(), "fix the first errors and check again".to_owned());
        self.list.extend(self.overflowed.then_some(ConfigDiagnostic {
            topic: Topic::Other,
            message,
            help,
            span: None,
            line: 0,
            warning: false,
        }));
        self.list
    }
}

/// Keeps the beginning and the end of a text that quotes a huge value.
fn abbreviate(text: String) -> String {
    const KEPT_CHARACTERS: usize = 100;
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let end = text.char_indices().rev().nth(KEPT_CHARACTERS).map_or(0, |(at, _)| at);
    format!("{}…{}", text.chars().take(KEPT_CHARACTERS).collect::<String>(), &text[end..])
}

/// Returns ` (did you mean "x"?)` if a known name is similar to `given`, and an empty string
/// otherwise.
pub fn did_you_mean<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    closest(given, known).map_or_else(String::new, |k| format!(" (did you mean \"{k}\"?)"))
}

/// Key names of other programs, each with its equivalent in Baton.
const SYNONYMS: [(&str, &str); 10] = [
    ("fronts", "interfaces"),
    ("interface", "device"),
    ("iface", "device"),
    ("nic", "device"),
    ("ip", "address"),
    ("priority", "prefer"),
    ("virtual_ipaddress", "vip"),
    ("preempt", "failback"),
    ("preempt_delay", "failback_delay"),
    ("script", "command"),
];

/// Returns the known name that is most similar to `given`. A name is similar if at most a third of
/// its letters differ, if `given` is a prefix of it, or if `given` is one of its [`SYNONYMS`].
fn closest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = given.chars().count();
    let known: Vec<&str> = known.into_iter().collect();
    let near = nearest(given, length, &known);
    let short = |k: &&&str| length >= 3 && k.starts_with(given) && **k != given;
    let synonym = || SYNONYMS.iter().find(|(word, _)| *word == given).map(|(_, here)| *here);
    near.or_else(|| known.iter().find(short).copied())
        .or_else(|| known.iter().find(|k| Some(**k) == synonym()).copied())
}

fn nearest<'a>(given: &str, length: usize, known: &[&'a str]) -> Option<&'a str> {
    known
        .iter()
        .copied()
        .map(|k| (distance(given, k), k))
        .filter(|(d, k)| *d > 0 && *d * 3 <= length.max(k.chars().count()).max(3))
        .min()
        .map(|(_, k)| k)
}

/// Returns the edit distance, ignoring case and counting a swap of adjacent letters as one edit.
fn distance(a: &str, b: &str) -> usize {
    let normalized = |text: &str| text.chars().take(64).flat_map(char::to_lowercase).collect::<String>();
    strsim::osa_distance(&normalized(a), &normalized(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_similar_names() {
        let known = ["interval", "lease", "port"];
        assert_eq!(did_you_mean("intervall", known), " (did you mean \"interval\"?)");
        assert_eq!(did_you_mean("laese", known), " (did you mean \"lease\"?)");
        assert_eq!(did_you_mean("colour", known), "");
        let known = ["address", "device", "label"];
        assert_eq!(
            ["dev", "interface", "addr"].map(|word| closest(word, known)),
            [Some("device"), Some("device"), Some("address")]
        );
    }

    #[test]
    fn lines_count_from_one() {
        let diagnostics = Diagnostics::new("a\nb\nc");
        assert_eq!([0, 1, 2, 4, 99].map(|at| diagnostics.line_of(at)), [1, 1, 2, 3, 3]);
    }

    #[test]
    fn control_characters_are_masked_in_reports() {
        let text = "a = \u{1b}[2J\n";
        let mut m = Diagnostics::new(text);
        m.error(&(4..8), "it is \u{1b}[2J", "write \u{7}less");
        let shown = ConfigError::new(Path::new("x.toml"), text, m.into_list()).render(false);
        assert!(shown.contains("a = ?[2J") && !shown.contains(['\u{1b}', '\u{7}']), "{shown}");
    }

    #[test]
    fn the_report_of_a_huge_file_is_short() {
        let text = "x".repeat(600_000);
        let mut m = Diagnostics::new(&text);
        m.warning(&(0..1), text.clone(), "shorten it");
        (0..100_000).for_each(|n| m.warning(&(n * 6..n * 6 + 1), "no", "maybe"));
        assert!(!m.any_error());
        (0..100_000).for_each(|n| m.error(&(n * 6..n * 6 + 1), "no", "yes"));
        assert!(m.any_error() && m.count() < 3 * KEPT_MAX);
        let shown = ConfigError::new(Path::new("x.toml"), &text, m.into_list()).render(false);
        assert!(shown.len() < 10_000, "{} bytes", shown.len());
    }
}
