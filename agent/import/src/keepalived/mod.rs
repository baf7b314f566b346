//! keepalived.conf, of one machine or of all.
//!
//! [`reader`] follows includes, macros and the lines that only some machines read; [`blocks`] makes blocks of what is left; [`settings`]
//! knows what they mean, and [`groups`] what they are in Baton.

mod address;
mod blocks;
mod checks;
mod command;
mod devices;
mod groups;
mod keywords;
mod lines;
mod macros;
mod matching;
mod programs;
mod reader;
mod settings;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::PathBuf};

use super::{
    Imported, Wishes,
    ledger::{Fate, Ledger},
    machines,
    source::{self, ImportError},
};
use reader::Original;
use settings::Settings;

/// As many as a cluster can have VIPs.
const ENTRIES_MAX: usize = 4096;

/// The file of one machine.
#[derive(Clone, Debug)]
pub struct Source {
    /// The machine's name, if it was given.
    pub machine: Option<String>,
    /// The file; `-` is standard input.
    pub path: PathBuf,
}

/// A machine, and what its file says.
struct Side {
    name: String,
    /// `None` for a machine whose file is not at hand.
    settings: Option<Settings>,
}

/// Translates the files of a pair, or of one machine of it.
pub fn import(sources: &[Source], wishes: &Wishes) -> Result<Imported, ImportError> {
    let originals =
        sources.iter().map(|source| Ok(Original::new(&source.path, source::read(&source.path)?, &wishes.replacements)));
    import_all(&originals.collect::<Result<Vec<_>, ImportError>>()?, sources, wishes)
}

/// Translates the text of one file that includes no other.
#[cfg(any(test, fuzzing))]
pub(crate) fn import_text(text: &str, wishes: &Wishes) -> Result<Imported, ImportError> {
    let source = Source { machine: None, path: PathBuf::from("/nonexistent/keepalived.conf") };
    let original = Original::new(&source.path, text.replace("include", "included"), &wishes.replacements);
    import_all(&[original], &[source], wishes)
}

fn import_all(originals: &[Original], sources: &[Source], wishes: &Wishes) -> Result<Imported, ImportError> {
    // One file for all machines names them, in the lines that only one of them reads.
    let marked = match originals {
        [only] => only.mentioned()?,
        _ => Vec::new(),
    };
    // How many machines there are, and who reads which lines, is known once all has been read.
    let mut spoken_of = 0;
    for (original, source) in originals.iter().zip(sources) {
        let machine = source.machine.as_deref().filter(|name| marked.is_empty() || marked.iter().any(|m| m == name));
        let machine = machine.or(marked.first().map(String::as_str));
        let mut trial = Ledger::default();
        let settings = settings::read(&original.blocks(machine, &mut trial)?.blocks, &mut trial);
        if !settings.any {
            return Err(original.foreign());
        }
        let entries = settings.instances.iter().map(|i| i.addresses.len().max(i.routes.len() + i.rules.len()));
        if settings.instances.len().max(entries.sum()) > ENTRIES_MAX {
            let file = source.path.display();
            return Err(ImportError::Other(format!(
                "{file} has more than {ENTRIES_MAX} instances, addresses or routes, which is Baton's limit; split the cluster"
            )));
        }
        spoken_of = spoken_of.max(settings.machines());
    }
    // Whoever names the nodes knows how many there shall be.
    let count = if wishes.nodes.is_empty() { spoken_of } else { 0 }.max(sources.len()).max(2);
    let names = machines::named(sources.iter().map(|s| s.machine.clone()).collect(), wishes, &marked, count);
    let marks = assigned(&names, &marked);
    let (mut ledger, mut others, mut sides) = (Ledger::default(), BTreeMap::new(), Vec::new());
    for (position, name) in names.iter().enumerate() {
        // Beside a file of its own, a machine reads the one for all, with the lines for it.
        let (original, mark) = match marks.get(position).copied().flatten() {
            Some(mark) => (originals.first(), mark),
            None => (originals.get(position), name.as_str()),
        };
        let mut settings = None;
        if let Some(original) = original {
            let read = original.blocks(Some(mark), &mut ledger)?;
            others.extend(read.others);
            settings = Some(settings::read(&read.blocks, &mut ledger));
        }
        sides.push(Side { name: name.clone(), settings });
    }
    for (place, mark) in others {
        match marks.iter().position(|known| *known == Some(mark.as_str())).map(|at| &names[at]) {
            Some(name) if *name != mark => ledger.note(place, Fate::Taken, format!("@{mark} is {name}")),
            _ if !ledger.knows(place) => {
                ledger.note(place, Fate::Left, format!("applies to {mark}, which is not one of the nodes"));
            }
            _ => {}
        }
    }
    Ok(groups::translate(&sides, wishes, ledger))
}

/// By which name the file calls each machine: by its own, or in the order in which both are named.
fn assigned<'m>(names: &[String], marked: &'m [String]) -> Vec<Option<&'m str>> {
    let mut spare = marked.iter().filter(|mark| !names.contains(mark));
    let own = |name: &String| marked.iter().find(|mark| *mark == name);
    names.iter().map(|name| own(name).or_else(|| spare.next()).map(String::as_str)).collect()
}

/// What is said of a line whose place in the translation is plain.
fn taken(ledger: &mut Ledger, node: &blocks::Node, text: &str) {
    ledger.note(node.place, Fate::Taken, text);
}
