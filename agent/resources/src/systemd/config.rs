//! `kind = "systemd"`: a unit that systemd runs, started and stopped by Baton over D-Bus.

use serde::Serialize;

use crate::{
    diagnostic::Diagnostics,
    kinds::keys::Keys,
    reader::{Located, Table},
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

impl Keys for Systemd {
    fn read(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let unit = t.required(m, "unit", "set the unit, such as `unit = \"postgresql@15-main.service\"`")?;
        check(&unit, m).then_some(Self { unit: unit.value })
    }

    fn may_run_everywhere(&self) -> bool {
        true
    }

    fn exclusive_storage(&self) -> Option<String> {
        None
    }

    fn holds(&self) -> Option<String> {
        Some(self.unit.clone())
    }

    fn exclusive_object(&self, _local: bool) -> Option<String> {
        None
    }

    fn writes_files(&self) -> bool {
        true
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
