//! `kind = "script"`: a command that is run with `start`, `stop` or `monitor` as its last argument.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::kind::{Diagnostics, KindConfig, Properties, Table, values};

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

impl KindConfig for Script {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let environment = values::environment(t, m);
        let reload = t.boolean(m, "reload").is_some_and(|reload| reload.value);
        let command = values::command(t, "command", "/usr/local/sbin/service", m)?;
        Some(Self { command, environment, reload })
    }

    fn properties(&self) -> Properties {
        Properties::service(None)
    }
}

impl Kind for Script {
    fn build(&self, info: &ResourceInfo, _context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Script::new(info, self.clone()))
    }

    fn requirements(&self) -> Vec<Requirement> {
        Requirement::command(&self.command, None)
    }
}
