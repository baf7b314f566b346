//! Mistakes in a configuration file: what is wrong, where, and what would be right; all of them shown at once.

use std::{
    collections::{BTreeSet, HashSet},
    fmt,
    ops::Range,
    path::{Path, PathBuf},
};

use baton_host::{secrets, shown};
use miette::{Diagnostic, GraphicalReportHandler, LabeledSpan, NamedSource, Severity, SourceCode};

/// More mistakes than this are counted, not shown.
const SHOWN_MAX: usize = 100;
/// No warning is recorded beyond this number of entries, and no error beyond twice as many.
const KEPT_MAX: usize = 1000;
/// A longer message is shortened, and a file with a longer line is not quoted.
const TEXT_BYTES_MAX: usize = 2000;

/// One mistake (or, in a list of warnings, one doubt).
#[derive(Clone, Debug)]
pub struct Mistake {
    /// What is wrong.
    pub message: String,
    /// What would be right.
    pub help: String,
    /// Where: bytes of the file. `None` when no place in the file is to blame.
    pub span: Option<Range<usize>>,
    /// The line of `span`, from 1; 0 without a span.
    pub line: usize,
    /// Whether this is only a warning.
    pub warning: bool,
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Mistake {}

impl Diagnostic for Mistake {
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

/// All mistakes of one file.
#[derive(Debug)]
pub struct ConfigError {
    file: PathBuf,
    source: Box<NamedSource<String>>,
    mistakes: Vec<Mistake>,
}

impl ConfigError {
    /// The error of a file with this text. The mistakes are sorted by place.
    pub(super) fn new(file: &Path, text: &str, mut mistakes: Vec<Mistake>) -> Box<Self> {
        mistakes.sort_by_key(|m| m.span.as_ref().map_or(usize::MAX, |s| s.start));
        let quoted = shown::masked(text).split('\n').map(hide_secrets).collect::<Vec<_>>().join("\n");
        let source = Box::new(NamedSource::new(file.display().to_string(), quoted).with_language("TOML"));
        Box::new(Self { file: file.to_owned(), source, mistakes })
    }

    /// The mistakes, in the order of the file.
    pub fn mistakes(&self) -> &[Mistake] {
        &self.mistakes
    }

    /// A report for people, with the lines of the file; colours only if asked for.
    pub fn render(&self, colour: bool) -> String {
        if self.source.inner().lines().any(|line| line.len() > TEXT_BYTES_MAX) {
            return format!("{self:#}\n");
        }
        let theme = if colour { miette::GraphicalTheme::unicode() } else { miette::GraphicalTheme::none() };
        let mut out = String::new();
        let handler = GraphicalReportHandler::new_themed(theme).with_width(110).with_links(false).with_context_lines(1);
        match handler.render_report(&mut out, self) {
            Ok(()) => out,
            Err(fmt::Error) => self.to_string(),
        }
    }
}

impl fmt::Display for ConfigError {
    /// A head line; then one line a mistake, `file:line: what is wrong; what would be right`, when asked for by `{:#}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors = self.mistakes.iter().filter(|m| !m.warning).count();
        let warnings = self.mistakes.len() - errors;
        let file = self.file.display();
        match (errors, warnings) {
            (0, n) => write!(f, "{file}: {n} {}", plural(n, "warning"))?,
            (n, _) => write!(f, "{file}: {n} {}", plural(n, "error"))?,
        }
        if f.alternate() {
            for m in self.mistakes.iter().take(SHOWN_MAX) {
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
        let only_warnings = self.mistakes.iter().all(|m| m.warning);
        Some(if only_warnings { Severity::Warning } else { Severity::Error })
    }

    fn related<'a>(&'a self) -> Option<Box<dyn Iterator<Item = &'a dyn Diagnostic> + 'a>> {
        Some(Box::new(self.mistakes.iter().take(SHOWN_MAX).map(|m| m as &dyn Diagnostic)))
    }
}

/// Masks a line from its first password, token or URL path onward, because diagnostics end up in the journal.
/// The length in bytes stays the same, so that the spans remain valid.
fn hide_secrets(line: &str) -> String {
    // A file with such a line is not quoted at all.
    if line.len() > TEXT_BYTES_MAX {
        return line.to_owned();
    }
    let cleaned = secrets::clean(line);
    let secret = line.char_indices().zip(cleaned.chars()).find(|((_, old), new)| old != new).map(|((at, _), _)| at);
    let url_path = line.find("://").and_then(|at| Some(at + 4 + line[at + 3..].find(['/', '?'])?));
    let shown = secret.into_iter().chain(url_path).min().unwrap_or(line.len());
    let end = line.trim_end().trim_end_matches(['"', '\'', ']', '}', ',', ' ']).len().max(shown);
    format!("{}{}{}", &line[..shown], "*".repeat(end - shown), &line[end..])
}

fn plural(n: usize, word: &str) -> String {
    if n == 1 { word.to_owned() } else { format!("{word}s") }
}

/// The mistakes found so far in one text.
pub(super) struct Mistakes<'t> {
    text: &'t str,
    list: Vec<Mistake>,
    /// Where the lines begin, but for the first.
    lines: Vec<usize>,
    /// The places in the list, each with its advice: files with thousands of mistakes are checked too.
    advised: HashSet<(Range<usize>, String, bool)>,
    /// The lines in the list.
    blamed: BTreeSet<usize>,
    /// Whether an error was not recorded because the list was full.
    overflowed: bool,
}

impl<'t> Mistakes<'t> {
    /// None yet.
    pub(super) fn new(text: &'t str) -> Self {
        let lines = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at + 1).collect();
        Self { text, list: Vec::new(), lines, advised: HashSet::new(), blamed: BTreeSet::new(), overflowed: false }
    }

    /// An error at a place.
    pub(super) fn error(&mut self, span: &Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Some(span.clone()), message.into(), help.into(), false);
    }

    /// A warning at a place.
    pub(super) fn warning(&mut self, span: &Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Some(span.clone()), message.into(), help.into(), true);
    }

    /// A warning that no place in the file is to blame for.
    pub(super) fn warning_nowhere(&mut self, message: impl Into<String>, help: impl Into<String>) {
        self.push(None, message.into(), help.into(), true);
    }

    /// An error that no place in the file is to blame for.
    pub(super) fn error_nowhere(&mut self, message: impl Into<String>, help: impl Into<String>) {
        self.push(None, message.into(), help.into(), false);
    }

    fn push(&mut self, span: Option<Range<usize>>, message: String, help: String, warning: bool) {
        if self.list.len() >= KEPT_MAX && (warning || self.overflowed) {
            return;
        }
        self.overflowed |= self.list.len() >= 2 * KEPT_MAX;
        // A span may end past the text when the parser blames the end of the file.
        let span = span.map(|s| s.start.min(self.text.len())..s.end.min(self.text.len()));
        // A section that stands for several groups is checked for each: the same advice for the same place is given once.
        if let Some(span) = &span
            && !self.advised.insert((span.clone(), help.clone(), warning))
        {
            return;
        }
        let line = span.as_ref().map_or(0, |s| self.line_of(s.start));
        self.blamed.insert(line);
        let (message, help) = (shown::plain(&shortened(message)), shown::plain(&shortened(help)));
        self.list.push(Mistake { message, help, span, line, warning });
    }

    /// [`did_you_mean`], while mistakes are still shown: each of thousands would be held against thousands of names.
    pub(super) fn hint<'a>(&self, given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
        if self.list.len() < SHOWN_MAX { did_you_mean(given, known) } else { String::new() }
    }

    /// Names for advice, likewise.
    pub(super) fn listed<'a>(&self, names: impl Iterator<Item = &'a str>) -> String {
        if self.list.len() < SHOWN_MAX { names.collect::<Vec<_>>().join(", ") } else { String::new() }
    }

    /// Whether any of them is more than a warning.
    pub(super) fn any_error(&self) -> bool {
        self.overflowed || self.list.iter().any(|m| !m.warning)
    }

    /// The lines that are blamed already.
    pub(super) fn lines(&self) -> BTreeSet<usize> {
        self.blamed.clone()
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// The line of a byte, from 1.
    fn line_of(&self, at: usize) -> usize {
        1 + self.lines.partition_point(|begin| *begin <= at)
    }

    /// Whether the line in which a span starts is blamed already.
    pub(super) fn blames_line_of(&self, span: &Range<usize>) -> bool {
        self.blamed.contains(&self.line_of(span.start))
    }

    /// Drops what was found since `from`, keeping what `keep` says.
    pub(super) fn retain_since(&mut self, from: usize, keep: impl Fn(&Mistake) -> bool) {
        let mut at = 0;
        self.list.retain(|m| {
            at += 1;
            at <= from || keep(m)
        });
    }

    /// The list.
    pub(super) fn into_list(mut self) -> Vec<Mistake> {
        let (message, help) =
            ("too many errors to count".to_owned(), "fix the first errors and check again".to_owned());
        self.list.extend(self.overflowed.then_some(Mistake { message, help, span: None, line: 0, warning: false }));
        self.list
    }
}

/// Keeps the beginning and the end of a text that quotes a huge value.
fn shortened(text: String) -> String {
    const KEPT_CHARACTERS: usize = 100;
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let end = text.char_indices().rev().nth(KEPT_CHARACTERS).map_or(0, |(at, _)| at);
    format!("{}…{}", text.chars().take(KEPT_CHARACTERS).collect::<String>(), &text[end..])
}

/// ` (did you mean "x"?)` when a known name is close to the given one, else nothing.
pub fn did_you_mean<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    closest(given, known).map_or_else(String::new, |k| format!(" (did you mean \"{k}\"?)"))
}

/// What other programs call it, and the name here.
const ELSEWHERE: [(&str, &str); 10] = [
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

/// The known name that is closest to the given one, if any is close: at most a third of the letters differ, one is a short form of the
/// other, or other programs call it so.
fn closest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let letters = given.chars().count();
    let known: Vec<&str> = known.into_iter().collect();
    let near = nearest(given, letters, &known);
    let short = |k: &&&str| letters >= 3 && k.starts_with(given) && **k != given;
    let elsewhere = || ELSEWHERE.iter().find(|(word, _)| *word == given).map(|(_, here)| *here);
    near.or_else(|| known.iter().find(short).copied())
        .or_else(|| known.iter().find(|k| Some(**k) == elsewhere()).copied())
}

fn nearest<'a>(given: &str, letters: usize, known: &[&'a str]) -> Option<&'a str> {
    known
        .iter()
        .copied()
        .map(|k| (distance(given, k), k))
        .filter(|(d, k)| *d > 0 && *d * 3 <= letters.max(k.chars().count()).max(3))
        .min()
        .map(|(_, k)| k)
}

/// Edit distance with swaps of neighbours (optimal string alignment); both words are short.
fn distance(a: &str, b: &str) -> usize {
    let a: Vec<char> = a.chars().take(64).flat_map(char::to_lowercase).collect();
    let b: Vec<char> = b.chars().take(64).flat_map(char::to_lowercase).collect();
    let mut rows: [Vec<usize>; 3] = [vec![0; b.len() + 1], (0..=b.len()).collect(), vec![0; b.len() + 1]];
    for i in 1..=a.len() {
        rows[2][0] = i;
        for j in 1..=b.len() {
            let cost = usize::from(a[i - 1] != b[j - 1]);
            let mut best = (rows[1][j] + 1).min(rows[2][j - 1] + 1).min(rows[1][j - 1] + cost);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(rows[0][j - 2] + 1);
            }
            rows[2][j] = best;
        }
        rows.rotate_left(1);
    }
    rows[1][b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_name_is_proposed_and_a_far_one_is_not() {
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
        let mistakes = Mistakes::new("a\nb\nc");
        assert_eq!([0, 1, 2, 4, 99].map(|at| mistakes.line_of(at)), [1, 1, 2, 3, 3]);
    }

    #[test]
    fn what_a_file_says_moves_no_cursor() {
        let text = "a = \u{1b}[2J\n";
        let mut m = Mistakes::new(text);
        m.error(&(4..8), "it is \u{1b}[2J", "write \u{7}less");
        let shown = ConfigError::new(Path::new("x.toml"), text, m.into_list()).render(false);
        assert!(shown.contains("a = ?[2J") && !shown.contains(['\u{1b}', '\u{7}']), "{shown}");
    }

    #[test]
    fn the_report_of_a_huge_file_is_short() {
        let text = "x".repeat(600_000);
        let mut m = Mistakes::new(&text);
        m.warning(&(0..1), text.clone(), "shorten it");
        (0..100_000).for_each(|n| m.warning(&(n * 6..n * 6 + 1), "no", "maybe"));
        assert!(!m.any_error());
        (0..100_000).for_each(|n| m.error(&(n * 6..n * 6 + 1), "no", "yes"));
        assert!(m.any_error() && m.count() < 3 * KEPT_MAX);
        let shown = ConfigError::new(Path::new("x.toml"), &text, m.into_list()).render(false);
        assert!(shown.len() < 10_000, "{} bytes", shown.len());
    }
}
