//! `kind = "script"`: a command that is run with `start`, `stop` or `monitor` as its last argument.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{diagnostic::Diagnostics, kinds::keys::Keys, reader::Table, resources};

/// The configuration keys of a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Script {
    /// The absolute path of the executable, followed by the arguments that precede the action.
    /// Never empty.
    pub command: Vec<String>,
    /// Environment variables in addition to those that Baton sets.
    pub environment: BTreeMap<String, String>,
    /// Whether the script implements the `reload` action.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reload: bool,
}

impl Keys for Script {
    fn read(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let environment = resources::environment(t, m);
        let reload = t.boolean(m, "reload").is_some_and(|reload| reload.value);
        let command = resources::command(t, "command", "/usr/local/sbin/service", m)?;
        Some(Self { command, environment, reload })
    }

    fn may_run_everywhere(&self) -> bool {
        true
    }

    fn exclusive_storage(&self) -> Option<String> {
        None
    }

    fn holds(&self) -> Option<String> {
        None
    }

    fn exclusive_object(&self, _local: bool) -> Option<String> {
        None
    }

    fn writes_files(&self) -> bool {
        true
    }
}
