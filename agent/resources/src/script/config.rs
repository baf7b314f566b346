//! `kind = "script"`: a program that is called with `start`, `stop` or `monitor` as its last argument.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{diagnostic::Mistakes, kinds::keys::Keys, reader::Table, resources};

/// The keys of a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Script {
    /// The program by its whole path, and its arguments before the action; never empty.
    pub command: Vec<String>,
    /// What its environment has beside what Baton tells.
    pub environment: BTreeMap<String, String>,
    /// Whether it implements the action `reload`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reload: bool,
}

impl Keys for Script {
    fn read(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Self> {
        let environment = resources::environment(t, m);
        let reload = t.boolean(m, "reload").is_some_and(|reload| reload.value);
        let command = resources::command(t, "command", "/usr/local/sbin/service", m)?;
        Some(Self { command, environment, reload })
    }

    fn may_run_everywhere(&self) -> bool {
        true
    }

    fn storage(&self) -> Option<String> {
        None
    }

    fn holds(&self) -> Option<String> {
        None
    }

    fn exclusive(&self, _local: bool) -> Option<String> {
        None
    }

    fn writes_files(&self) -> bool {
        true
    }
}
