//! How a resource takes part in `baton config apply --file`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use serde_json::Value;

use baton_config::Resource;
use baton_types::ids::GroupId;

/// What happens to a resource when one of its files changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileEffect {
    /// The resource is [reloaded](crate::Reloadable), and the change fails if that fails.
    Reload,
    /// The resource is reloaded if it supports that, and otherwise reads the file at its next start.
    ReloadIfSupported,
    /// The resource reads the file each time that it needs it.
    Immediate,
}

/// The methods run on each node of the resource, and may block. While a change is validated, they
/// and the programs that they run see the new files at their final paths.
pub trait FileHooks {
    /// Returns the files that the resource reads, and the directories whose entries it reads.
    fn files(&self) -> Vec<PathBuf>;

    /// Checks that the resource would accept its files.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    fn effect(&self) -> FileEffect;
}

/// A resource that may run on this node.
pub struct FileUser {
    pub group: GroupId,
    pub resource: String,
    pub hooks: Box<dyn FileHooks>,
}

impl FileUser {
    pub fn uses_any(&self, paths: &[PathBuf]) -> bool {
        self.unused(paths.to_vec()).len() < paths.len()
    }

    /// Returns those of the files that the resource does not read.
    pub fn unused(&self, mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let declared: BTreeSet<PathBuf> = self.hooks.files().iter().map(|path| resolve(path)).collect();
        paths.retain(|path| !path.ancestors().take(2).any(|path| declared.contains(&resolve(path))));
        paths
    }
}

/// The hooks of a kind that has none: the resource uses the files that its settings name.
pub(crate) struct NamedInSettings(pub Resource);

impl FileHooks for NamedInSettings {
    fn files(&self) -> Vec<PathBuf> {
        let mut values = Vec::from_iter(serde_json::to_value(&self.0.kind));
        let mut paths = Vec::new();
        while let Some(value) = values.pop() {
            match value {
                Value::Array(items) => values.extend(items),
                Value::Object(fields) => values.extend(fields.into_values()),
                // A path may be the whole value, follow an option, or be a word of a shell command.
                Value::String(text) => {
                    let words = text.split([' ', '=', ',', ';', '"', '\'']).chain([&*text]);
                    paths.extend(words.filter_map(|word| word.get(word.find('/')?..)).map(PathBuf::from));
                }
                _ => {}
            }
        }
        // A service does not read every file in its working directory.
        paths.retain(|path| !path.is_dir());
        paths
    }

    fn effect(&self) -> FileEffect {
        if self.0.is_health_check() { FileEffect::Immediate } else { FileEffect::ReloadIfSupported }
    }
}
