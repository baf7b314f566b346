//! `kind = "systemd"`: a unit that systemd runs, started and stopped by Baton over D-Bus.

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Probe,
    kind::{Diagnostics, KindConfig, Located, Properties, Table},
};

/// The supported unit types. Others, such as mounts, have their own resource kind or are
/// unsupported.
const UNIT_SUFFIXES: [&str; 4] = [".service", ".target", ".socket", ".timer"];
/// systemd's limit (`UNIT_NAME_MAX`).
const NAME_BYTES_MAX: usize = 255;

/// The configuration keys of a systemd unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Systemd {
    /// The full name of the unit, including its suffix.
    pub unit: String,
}

impl KindConfig for Systemd {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let unit = t.required(m, "unit", "set the unit, such as `unit = \"postgresql@15-main.service\"`")?;
        check(&unit, m).then_some(Self { unit: unit.value })
    }

    fn properties(&self) -> Properties {
        Properties::service(Some(self.unit.clone()))
    }

    fn is_target_of(&self, probe: &Probe) -> bool {
        let Probe::Command(argv) = probe else { return false };
        let is_unit =
            |argument: &String| *argument == self.unit || self.unit.strip_suffix(".service") == Some(argument);
        argv.iter().any(|argument| argument == "is-active") && argv.iter().any(is_unit)
    }
}

impl Kind for Systemd {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        let unit = super::Systemd::new(info, self.clone(), context.notifier);
        let runs_everywhere = context.group.resources.iter().any(|it| it.name == info.name && it.everywhere);
        Box::new(if runs_everywhere { unit.on_every_node() } else { unit })
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::Unit(self.unit.clone())]
    }
}

fn check(unit: &Located<String>, m: &mut Diagnostics<'_>) -> bool {
    let name = unit.value.as_str();
    let plain = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    let ending = UNIT_SUFFIXES.iter().find_map(|ending| name.strip_suffix(ending));
    let help = if ending.is_some_and(|stem| stem.ends_with('@')) {
        "specify an instance of the template, such as `unit = \"postgresql@15-main.service\"`"
    } else if ending.is_some_and(|stem| !stem.is_empty()) && name.chars().all(plain) && name.len() <= NAME_BYTES_MAX {
        return true;
    } else {
        "use the full unit name, ending in .service, .target, .socket or .timer, such as `unit = \"nginx.service\"`"
    };
    m.error(&unit.span, format!("invalid unit name \"{}\"", name.escape_debug()), help);
    false
}
