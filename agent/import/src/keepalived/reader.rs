//! Produces the lines that one node reads, after resolving `@name` conditions, includes and macros.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{
    super::{
        report::{Outcome, Report, SourceLine},
        source::{self, ImportError},
    },
    blocks::{self, Statement},
    lines::{self, Token},
    macros::{self, Macros},
};

/// keepalived's configuration directory. An include below it is looked up next to the including
/// file first, because the files may be copies.
const CONFIG_DIR: &str = "/etc/keepalived/";
const INCLUDES: [&str; 6] = ["include", "includer", "includem", "includew", "includeb", "includea"];
/// The maximum nesting of includes.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 2_000;
const LINES_MAX: usize = 500_000;
/// The limits for macros and sequences: how deeply they nest, and how much text they produce in
/// all.
const NESTING_MAX: usize = 32;
const EXPANDED_BYTES_MAX: usize = 2 << 20;

/// A file named on the command line.
#[derive(Debug)]
pub(super) struct SourceFile {
    path: PathBuf,
    text: String,
    /// The placeholders to replace, and their values.
    replacements: Vec<(String, String)>,
}

/// A line after preprocessing.
#[derive(Debug)]
pub(super) struct Line {
    pub origin: SourceLine,
    pub tokens: Vec<Token>,
}

struct Reader<'r> {
    machine: Option<&'r str>,
    replacements: &'r [(String, String)],
    report: &'r mut Report,
    macros: Macros,
    lines: Vec<Line>,
    /// The lines that apply to other nodes, with their configuration IDs.
    others: BTreeMap<SourceLine, String>,
    /// All configuration IDs, in order of appearance.
    machines: Vec<String>,
    files: usize,
    nesting: usize,
    expanded_bytes: usize,
    /// The files being read, innermost last.
    include_stack: Vec<PathBuf>,
}

/// The statements that a node reads, and the lines that apply to other nodes.
#[derive(Debug)]
pub(super) struct ParsedFile {
    pub blocks: Vec<Statement>,
    pub others: BTreeMap<SourceLine, String>,
}

impl SourceFile {
    pub fn new(path: &Path, text: String, replacements: &[(String, String)]) -> Self {
        Self { path: path.to_owned(), text, replacements: replacements.to_vec() }
    }

    /// Returns the configuration IDs that conditional lines refer to.
    pub fn config_ids(&self) -> Result<Vec<String>, ImportError> {
        Ok(self.reading(None, &mut Report::default())?.machines)
    }

    /// Parses the file as `machine` would read it.
    pub fn blocks(&self, machine: Option<&str>, report: &mut Report) -> Result<ParsedFile, ImportError> {
        let Reader { lines, others, .. } = self.reading(machine, report)?;
        Ok(ParsedFile { blocks: blocks::build(lines, report)?, others })
    }

    fn reading<'r>(&'r self, machine: Option<&'r str>, report: &'r mut Report) -> Result<Reader<'r>, ImportError> {
        let mut reading = Reader {
            machine,
            replacements: &self.replacements,
            report,
            macros: Macros::default(),
            lines: Vec::new(),
            others: BTreeMap::new(),
            machines: Vec::new(),
            files: 0,
            nesting: 0,
            expanded_bytes: 0,
            include_stack: Vec::new(),
        };
        reading.file(&self.path, &self.text)?;
        Ok(reading)
    }

    /// Returns the error for a file without any keepalived section.
    pub fn not_keepalived_error(&self) -> ImportError {
        let (file, text) = (self.path.display(), self.text.trim_start());
        ImportError::Other(match text.chars().next() {
            None => format!("{file} is empty"),
            Some('<') => format!(
                "{file} is XML, not a keepalived.conf; to import a Pacemaker CIB, run `baton import pacemaker {file}`"
            ),
            Some(_) => {
                format!("{file} has no keepalived section such as `vrrp_instance`; check the file name")
            }
        })
    }
}

impl Reader<'_> {
    fn file(&mut self, path: &Path, text: &str) -> Result<(), ImportError> {
        let file = self.report.add_file(&path.display().to_string());
        self.files += 1;
        self.include_stack.push(path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        let mut lines = text.lines().enumerate();
        while let Some((number, first)) = lines.next() {
            let (origin, mut line) = (SourceLine { file, line: number + 1 }, first.to_owned());
            let own = macros::definition(split_config_id(&line).1).is_some();
            let mut last = first;
            while let Some(kept) = before_backslash(last, own)
                && let Some((next, more)) = lines.next()
            {
                line.truncate(line.len() - last.len() + kept.len());
                // A macro's value keeps its line breaks.
                line.push(if own { '\n' } else { ' ' });
                line.push_str(more);
                last = more;
                // A comment does not end a macro.
                if own && more.trim_start().starts_with(['#', '!']) {
                    line.truncate(line.len() - more.len());
                    line.push('\\');
                    last = "\\";
                }
                let continuation = SourceLine { file, line: next + 1 };
                self.report.note(continuation, Outcome::Converted, "continuation of the previous line");
            }
            self.line(origin, &line, path)?;
        }
        self.include_stack.pop();
        Ok(())
    }

    /// Reads a line that a macro or a sequence has produced.
    fn expanded_line(&mut self, origin: SourceLine, line: &str, path: &Path) -> Result<(), ImportError> {
        self.nesting += 1;
        self.count_expansion(line.len() + 8, origin, path)?;
        self.line(origin, line, path)?;
        self.nesting -= 1;
        Ok(())
    }

    fn count_expansion(&mut self, bytes: usize, origin: SourceLine, path: &Path) -> Result<(), ImportError> {
        self.expanded_bytes += bytes;
        if self.nesting > NESTING_MAX || self.expanded_bytes > EXPANDED_BYTES_MAX {
            let at = format!("{}:{}", path.display(), origin.line);
            return Err(ImportError::Other(format!("{at}: the macros and sequences expand to too much text")));
        }
        Ok(())
    }

    fn line(&mut self, origin: SourceLine, line: &str, path: &Path) -> Result<(), ImportError> {
        let (config_id, line) = split_config_id(line);
        if let Some(config_id) = config_id {
            let (name, not) = config_id.strip_prefix('^').map_or((config_id, false), |name| (name, true));
            if !self.machines.iter().any(|known| known == name) {
                self.machines.push(name.to_owned());
            }
            if self.machine.is_some_and(|machine| machine == name) == not {
                self.others.insert(origin, name.to_owned());
                return Ok(());
            }
        }
        if let Some((name, value)) = macros::definition(line) {
            let (outcome, text) = if self.macros.define(name, value_of(value)) {
                (Outcome::Converted, "macro, expanded where it is used")
            } else {
                (Outcome::LeftOut, "the macro refers to itself; replace it with its value")
            };
            self.report.note(origin, outcome, text);
            return Ok(());
        }
        let endless = || {
            ImportError::Other(format!("{}:{}: the macro expansion does not terminate", path.display(), origin.line))
        };
        if macros::is_repetition(line) {
            // The bounds may be macros. The rest of the line uses the variables, so it is expanded later.
            let (head, body) = line.split_once(')').ok_or_else(endless)?;
            let rounds = self.macros.expand(head).and_then(|head| macros::rounds(&head)).ok_or_else(endless)?;
            self.report.note(origin, Outcome::Converted, "");
            for bindings in rounds {
                self.count_expansion(
                    bindings.iter().map(|(name, value)| name.len() + value.len()).sum(),
                    origin,
                    path,
                )?;
                for (name, value) in &bindings {
                    self.macros.define(name, value);
                }
                self.expanded_line(origin, body, path)?;
            }
            return Ok(());
        }
        let mut expanded = self.macros.expand(line).ok_or_else(endless)?;
        if expanded.contains('\n') {
            self.report.note(origin, Outcome::Converted, "");
            return expanded.lines().try_for_each(|line| self.expanded_line(origin, line, path));
        }
        expanded = self.expand_predefined(expanded, origin, path);
        for (text, value) in self.replacements {
            expanded = macros::replace_placeholder(&expanded, text, value);
        }
        self.count_expansion(expanded.len().saturating_sub(line.len()), origin, path)?;
        let has_words = |line: &str| lines::tokens(line).iter().any(|token| matches!(token, Token::Word(_)));
        if !has_words(&expanded) && has_words(line) {
            self.report.note(origin, Outcome::Converted, "the macro expands to nothing");
        }
        // A macro can expand to a condition, a repetition or a definition.
        if expanded != line && expanded.trim_start().starts_with(['@', '$', '~']) {
            return self.expanded_line(origin, &expanded, path);
        }
        if expanded.trim_start().starts_with("{%") {
            self.report.note(origin, Outcome::LeftOut, "template directive; import the rendered file instead");
            return Ok(());
        }
        let tokens = lines::tokens(&expanded);
        match tokens.as_slice() {
            [] => {}
            [Token::Word(word), ..] if word.text == "include_check" => {
                self.report.note(origin, Outcome::NotNeeded, "a missing include is always reported");
            }
            [Token::Word(word), Token::Word(pattern), ..] if INCLUDES.contains(&word.text.as_str()) => {
                self.include(origin, &pattern.text, path)?;
            }
            _ => self.lines.push(Line { origin, tokens }),
        }
        if self.lines.len() > LINES_MAX {
            return Err(ImportError::Other(format!("{} has more than {LINES_MAX} lines", path.display())));
        }
        Ok(())
    }

    /// Expands the predefined macros whose values keepalived determines when it starts.
    fn expand_predefined(&mut self, mut line: String, origin: SourceLine, path: &Path) -> String {
        for name in ["${_PWD}", "$_PWD", "${_INSTANCE}", "$_INSTANCE", "${_RANDOM"] {
            let Some((before, after)) = line.split_once(name) else { continue };
            if before.trim_start().starts_with(['#', '!']) {
                break;
            }
            let (name, value, caveat) = if name.contains("_PWD") {
                // The file may be a copy, so its own directory counts only if it has the named file.
                let dir = std::path::absolute(path).ok().and_then(|path| Some(path.parent()?.display().to_string()));
                let rest = after.split([' ', '\t', '"', '\'']).next().unwrap_or_default();
                let dir = dir.filter(|dir| Path::new(&format!("{dir}{rest}")).exists());
                let dir = dir.unwrap_or_else(|| CONFIG_DIR.trim_end_matches('/').to_owned());
                (name.to_owned(), dir, "the file is in another directory on the nodes")
            } else if name.contains("_INSTANCE") {
                (name.to_owned(), self.machine.unwrap_or_default().to_owned(), "it must differ on other nodes")
            } else {
                let Some((range, _)) = after.split_once('}') else { continue };
                let minimum = range.split_whitespace().next().unwrap_or("0").to_owned();
                (format!("{name}{range}}}"), minimum, "you need another number")
            };
            let text = format!("{name} is replaced with {value}; correct the result if {caveat}");
            self.report.note(origin, Outcome::Changed, text);
            line = line.replacen(&name, &value, NESTING_MAX);
        }
        line
    }

    fn include(&mut self, origin: SourceLine, pattern: &str, from: &Path) -> Result<(), ImportError> {
        let files = find_included_files(pattern, from);
        if files.is_empty() {
            let text =
                format!("{pattern} was not found; copy it to the directory of {} and import again", from.display());
            self.report.note(origin, Outcome::LeftOut, text);
            return Ok(());
        }
        self.report.note(origin, Outcome::Converted, "the included files were read");
        for file in files {
            let known = file.canonicalize().unwrap_or_else(|_| file.clone());
            if self.include_stack.contains(&known) {
                self.report.note(
                    origin,
                    Outcome::LeftOut,
                    format!("{} includes itself and was read only once", file.display()),
                );
                continue;
            }
            if self.include_stack.len() >= DEPTH_MAX || self.files >= FILES_MAX {
                let text = format!("{}:{}: too many included files", from.display(), origin.line);
                return Err(ImportError::Other(text));
            }
            match source::read_included(&file) {
                Ok(text) => self.file(&file, &text)?,
                Err(error) => self.report.note(origin, Outcome::LeftOut, error.to_string()),
            }
        }
        Ok(())
    }
}

/// Returns a line without its comment.
fn without_comment(line: &str) -> &str {
    let mut quote = None;
    let starts_comment = |c: char| {
        match quote {
            Some(open) if c == open => quote = None,
            None if matches!(c, '"' | '\'') => quote = Some(c),
            _ => {}
        }
        quote.is_none() && matches!(c, '#' | '!')
    };
    &line[..line.find(starts_comment).unwrap_or(line.len())]
}

/// Returns the text before the backslash that continues a line. Outside a macro, a backslash in a
/// comment does not count; it may be part of a multibyte character.
fn before_backslash(line: &str, in_macro: bool) -> Option<&str> {
    let code = without_comment(line);
    code.trim_end().strip_suffix('\\').or_else(|| (in_macro && line.trim_end().ends_with('\\')).then_some(code))
}

/// Returns the value of a macro without a trailing comment, which would hide the rest of any line
/// that uses it.
fn value_of(text: &str) -> &str {
    if text.contains('\n') { text.trim() } else { without_comment(text).trim() }
}

/// Splits a line into its `@name` condition and the rest.
fn split_config_id(line: &str) -> (Option<&str>, &str) {
    let Some(marked) = line.trim_start().strip_prefix('@') else { return (None, line) };
    let end = marked.find(char::is_whitespace).unwrap_or(marked.len());
    (Some(&marked[..end]), &marked[end..])
}

/// Returns the files that match an include pattern, in order. If the including file is a copy, they
/// are next to it or in a `.d` directory named after it.
fn find_included_files(pattern: &str, from: &Path) -> Vec<PathBuf> {
    let beside = from.parent().unwrap_or(Path::new("."));
    let own = beside.join(format!("{}.d", from.file_stem().unwrap_or_default().to_string_lossy()));
    let rest = pattern.strip_prefix(CONFIG_DIR).unwrap_or(pattern);
    let whole = Path::new(pattern).is_absolute().then(|| PathBuf::from(pattern));
    let places = if Path::new(rest).is_absolute() { Vec::new() } else { vec![beside.join(rest), own.join(rest)] };
    for origin in places.into_iter().chain(whole) {
        let found: Vec<PathBuf> = glob::glob(&origin.to_string_lossy())
            .map(|paths| paths.flatten().take(FILES_MAX).collect())
            .unwrap_or_default();
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}
