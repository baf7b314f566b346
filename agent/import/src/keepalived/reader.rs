//! The lines that one machine reads: its own among those marked `@name`, those of included files, macros followed.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{
    super::{
        ledger::{Fate, Ledger, Place},
        source::{self, ImportError},
    },
    blocks::{self, Node},
    lines::{self, Token},
    macros::{self, Macros},
};

/// keepalived's own folder: what a file includes by its whole path is looked for beside the file first, as it may be a copy.
const HOME: &str = "/etc/keepalived/";
/// Files that include one another.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 2_000;
const LINES_MAX: usize = 500_000;
/// The limits for macros and sequences: how deeply they nest, and how much text they produce in all.
const NESTING_MAX: usize = 32;
const EXPANDED_BYTES_MAX: usize = 2 << 20;

/// A file as it was given.
#[derive(Debug)]
pub(super) struct Original {
    path: PathBuf,
    text: String,
    /// What stands for a value in it, and the value.
    replacements: Vec<(String, String)>,
}

/// A line of one machine.
#[derive(Debug)]
pub(super) struct Line {
    pub place: Place,
    pub tokens: Vec<Token>,
}

struct Reading<'r> {
    machine: Option<&'r str>,
    replacements: &'r [(String, String)],
    ledger: &'r mut Ledger,
    macros: Macros,
    lines: Vec<Line>,
    /// The lines of other machines, and whose they are.
    others: BTreeMap<Place, String>,
    /// All machines that lines are marked for, in the file's order.
    machines: Vec<String>,
    files: usize,
    nesting: usize,
    expanded_bytes: usize,
    /// The files that are being read, the innermost last.
    inside: Vec<PathBuf>,
}

/// Blocks, and the lines that other machines read.
#[derive(Debug)]
pub(super) struct Read {
    pub blocks: Vec<Node>,
    pub others: BTreeMap<Place, String>,
}

impl Original {
    pub fn new(path: &Path, text: String, replacements: &[(String, String)]) -> Self {
        Self { path: path.to_owned(), text, replacements: replacements.to_vec() }
    }

    /// The machines for which there are lines of their own.
    pub fn mentioned(&self) -> Result<Vec<String>, ImportError> {
        Ok(self.reading(None, &mut Ledger::default())?.machines)
    }

    /// What a machine reads.
    pub fn blocks(&self, machine: Option<&str>, ledger: &mut Ledger) -> Result<Read, ImportError> {
        let Reading { lines, others, .. } = self.reading(machine, ledger)?;
        Ok(Read { blocks: blocks::build(lines, ledger)?, others })
    }

    fn reading<'r>(&'r self, machine: Option<&'r str>, ledger: &'r mut Ledger) -> Result<Reading<'r>, ImportError> {
        let mut reading = Reading {
            machine,
            replacements: &self.replacements,
            ledger,
            macros: Macros::default(),
            lines: Vec::new(),
            others: BTreeMap::new(),
            machines: Vec::new(),
            files: 0,
            nesting: 0,
            expanded_bytes: 0,
            inside: Vec::new(),
        };
        reading.file(&self.path, &self.text)?;
        Ok(reading)
    }

    /// What to say of a file in which nothing is keepalived's.
    pub fn foreign(&self) -> ImportError {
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

impl Reading<'_> {
    fn file(&mut self, path: &Path, text: &str) -> Result<(), ImportError> {
        let file = self.ledger.file(&path.display().to_string());
        self.files += 1;
        self.inside.push(path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        let mut lines = text.lines().enumerate();
        while let Some((number, first)) = lines.next() {
            let (place, mut line) = (Place { file, line: number + 1 }, first.to_owned());
            let own = macros::definition(strip_mark(&line).1).is_some();
            while goes_on(&line)
                && let Some((next, more)) = lines.next()
            {
                line.truncate(line.trim_end().len() - 1);
                // The value of a macro keeps its lines.
                line.push(if own { '\n' } else { ' ' });
                line.push_str(more);
                self.ledger.note(Place { file, line: next + 1 }, Fate::Taken, "continuation of the previous line");
            }
            self.line(place, &line, path)?;
        }
        self.inside.pop();
        Ok(())
    }

    /// Reads a line that a macro or a sequence has produced.
    fn expanded_line(&mut self, place: Place, line: &str, path: &Path) -> Result<(), ImportError> {
        self.nesting += 1;
        self.count_expansion(line.len() + 8, place, path)?;
        self.line(place, line, path)?;
        self.nesting -= 1;
        Ok(())
    }

    fn count_expansion(&mut self, bytes: usize, place: Place, path: &Path) -> Result<(), ImportError> {
        self.expanded_bytes += bytes;
        if self.nesting > NESTING_MAX || self.expanded_bytes > EXPANDED_BYTES_MAX {
            let at = format!("{}:{}", path.display(), place.line);
            return Err(ImportError::Other(format!("{at}: the macros and sequences expand to too much text")));
        }
        Ok(())
    }

    fn line(&mut self, place: Place, line: &str, path: &Path) -> Result<(), ImportError> {
        let (mark, line) = strip_mark(line);
        if let Some(mark) = mark {
            let (name, not) = mark.strip_prefix('^').map_or((mark, false), |name| (name, true));
            if !self.machines.iter().any(|known| known == name) {
                self.machines.push(name.to_owned());
            }
            if self.machine.is_some_and(|machine| machine == name) == not {
                self.others.insert(place, name.to_owned());
                return Ok(());
            }
        }
        if let Some((name, value)) = macros::definition(line) {
            let (fate, text) = if self.macros.define(name, value.trim()) {
                (Fate::Taken, "macro, expanded where it is used")
            } else {
                (Fate::Left, "the macro refers to itself; replace it with its value")
            };
            self.ledger.note(place, fate, text);
            return Ok(());
        }
        let endless =
            || ImportError::Other(format!("{}:{}: the macro expansion does not terminate", path.display(), place.line));
        if line.trim_start().starts_with("~SEQ(") {
            // Its numbers may be macros; what is behind them has the sequence's own.
            let end = line.find(')').unwrap_or(line.len());
            let head = self.macros.follow(&line[..end]).ok_or_else(endless)?;
            let line = format!("{head}{}", &line[end..]);
            let mut repeated = macros::sequence(&line).ok_or_else(endless)?;
            return repeated.try_for_each(|line| self.expanded_line(place, &line, path));
        }
        let mut followed = self.macros.follow(line).ok_or_else(endless)?;
        for (text, value) in self.replacements {
            followed = macros::filled(&followed, text, value);
        }
        self.count_expansion(followed.len().saturating_sub(line.len()), place, path)?;
        let says_something = |line: &str| lines::tokens(line).iter().any(|token| matches!(token, Token::Word(_)));
        if !says_something(&followed) && says_something(line) {
            self.ledger.note(place, Fate::Taken, "the macro expands to nothing");
        }
        let changed = followed != line;
        for line in followed.lines() {
            // A macro of several lines may have some for certain machines, and others that repeat or define.
            if changed && line.trim_start().starts_with(['@', '$', '~']) {
                self.expanded_line(place, line, path)?;
                continue;
            }
            if line.trim_start().starts_with("{%") {
                self.ledger.note(place, Fate::Left, "template directive; import the rendered file instead");
                continue;
            }
            let tokens = lines::tokens(line);
            match tokens.as_slice() {
                [] => {}
                [Token::Word(word), Token::Word(pattern), ..] if word.text.starts_with("include") => {
                    self.include(place, &pattern.text, path)?;
                }
                _ => self.lines.push(Line { place, tokens }),
            }
            if self.lines.len() > LINES_MAX {
                return Err(ImportError::Other(format!("{} has more than {LINES_MAX} lines", path.display())));
            }
        }
        Ok(())
    }

    fn include(&mut self, place: Place, pattern: &str, from: &Path) -> Result<(), ImportError> {
        let files = find(pattern, from);
        if files.is_empty() {
            let text =
                format!("{pattern} was not found; copy it to the directory of {} and import again", from.display());
            self.ledger.note(place, Fate::Left, text);
            return Ok(());
        }
        self.ledger.note(place, Fate::Taken, "the included files were read");
        for file in files {
            let known = file.canonicalize().unwrap_or_else(|_| file.clone());
            if self.inside.contains(&known) {
                self.ledger.note(
                    place,
                    Fate::Left,
                    format!("{} includes itself and was read only once", file.display()),
                );
                continue;
            }
            if self.inside.len() >= DEPTH_MAX || self.files >= FILES_MAX {
                let text = format!("{}:{}: too many included files", from.display(), place.line);
                return Err(ImportError::Other(text));
            }
            match source::read_included(&file) {
                Ok(text) => self.file(&file, &text)?,
                Err(error) => self.ledger.note(place, Fate::Left, error.to_string()),
            }
        }
        Ok(())
    }
}

/// Whether a line goes on below: a backslash in a comment does not count, and may be half of a letter.
fn goes_on(line: &str) -> bool {
    let mut quoted = false;
    let comment = line.chars().any(|c| {
        quoted ^= c == '"';
        !quoted && matches!(c, '#' | '!')
    });
    !comment && line.trim_end().ends_with('\\')
}

/// The machine that a line is for, and the line.
fn strip_mark(line: &str) -> (Option<&str>, &str) {
    let Some(marked) = line.trim_start().strip_prefix('@') else { return (None, line) };
    let end = marked.find(char::is_whitespace).unwrap_or(marked.len());
    (Some(&marked[..end]), &marked[end..])
}

/// The files that a pattern means, in order. A file that was copied from its machine has its companions beside it, or in a folder of its
/// name.
fn find(pattern: &str, from: &Path) -> Vec<PathBuf> {
    let beside = from.parent().unwrap_or(Path::new("."));
    let own = beside.join(format!("{}.d", from.file_stem().unwrap_or_default().to_string_lossy()));
    let rest = pattern.strip_prefix(HOME).unwrap_or(pattern);
    let whole = Path::new(pattern).is_absolute().then(|| PathBuf::from(pattern));
    let places = if Path::new(rest).is_absolute() { Vec::new() } else { vec![beside.join(rest), own.join(rest)] };
    for place in places.into_iter().chain(whole) {
        let found: Vec<PathBuf> = glob::glob(&place.to_string_lossy())
            .map(|paths| paths.flatten().take(FILES_MAX).collect())
            .unwrap_or_default();
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}
