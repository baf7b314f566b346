//! `kind = "systemd"`: a unit that systemd runs, started and stopped by Baton over D-Bus.

use serde::Serialize;

use crate::{
    diagnostic::Mistakes,
    kinds::keys::Keys,
    reader::{At, Table},
};

/// What can be started and stopped as a service is. Others (mounts, say) have a kind of their own, or none.
const ENDINGS: [&str; 4] = [".service", ".target", ".socket", ".timer"];
/// systemd's own bound (UNIT_NAME_MAX).
const NAME_BYTES_MAX: usize = 255;

/// The keys of a systemd unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Systemd {
    /// The unit's whole name.
    pub unit: String,
}

impl Keys for Systemd {
    fn read(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Self> {
        let unit = t.required(m, "unit", "set the unit, such as `unit = \"postgresql@15-main.service\"`")?;
        check(&unit, m).then_some(Self { unit: unit.value })
    }

    fn may_run_everywhere(&self) -> bool {
        true
    }

    fn storage(&self) -> Option<String> {
        None
    }

    fn holds(&self) -> Option<String> {
        Some(self.unit.clone())
    }

    fn exclusive(&self, _local: bool) -> Option<String> {
        None
    }

    fn writes_files(&self) -> bool {
        true
    }
}

fn check(unit: &At<String>, m: &mut Mistakes<'_>) -> bool {
    let name = unit.value.as_str();
    let plain = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    let ending = ENDINGS.iter().find_map(|ending| name.strip_suffix(ending));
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
