//! `kind = "lvm"`: a volume group, or some of its volumes, that is active only on the owner.

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::kind::{Diagnostics, Exclusive, KindConfig, Located, Properties, Storage, Table, values::choice};

/// The longest name of a volume group or a volume (lvm(8)).
const NAME_BYTES_MAX: usize = 127;

/// The configuration keys of an LVM resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lvm {
    /// The volume group.
    pub vg: String,
    /// The volumes to activate. An empty list means all of them.
    pub volumes: Vec<String>,
    pub mark: Mark,
    /// The only devices that LVM may scan. An empty list allows all.
    pub devices: Vec<String>,
    /// The volumes of the same volume group that belong to other resources of the group.
    #[serde(skip)]
    pub sibling_volumes: Vec<String>,
}

/// How the owner marks a volume group, so that no other machine activates it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mark {
    /// The system ID, which makes other machines ignore the volume group (lvmsystemid(7)).
    #[default]
    SystemId,
    /// A tag. This relies on `volume_list` in lvm.conf(5) to prevent automatic activation.
    Tag,
}

impl KindConfig for Lvm {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let vg = t.required(m, "vg", "set the volume group, such as `vg = \"data\"`");
        let volumes = t.strings(m, "volumes", "[\"db\"]");
        let mark = t.string(m, "mark");
        let devices = t.strings(m, "devices", "[\"/dev/drbd0\"]");
        let mark = choice(&mark, "mark", &[("system_id", Mark::SystemId), ("tag", Mark::Tag)], m);
        if let Some(empty) = volumes.as_ref().filter(|v| v.value.is_empty()) {
            m.error(
                &empty.span,
                "`volumes` is empty",
                "list the volumes, or omit the key to activate the whole volume group",
            );
        }
        let volumes = volumes.map(|v| v.value).unwrap_or_default();
        let volumes: Vec<String> =
            volumes.into_iter().filter(|v| check_name("volumes", v, m)).map(|v| v.value).collect();
        let devices = devices.map(|v| v.value).unwrap_or_default();
        for device in devices.iter().filter(|d| !d.value.starts_with('/') || d.value.contains([',', '\0', '\n'])) {
            let message = format!("invalid device path \"{}\" in `devices`", device.value.escape_debug());
            m.error(&device.span, message, "use absolute paths, such as `devices = [\"/dev/drbd0\"]`");
        }
        let vg = vg.filter(|vg| check_name("vg", vg, m))?.value;
        Some(Self {
            vg,
            volumes,
            mark,
            devices: devices.into_iter().map(|d| d.value).collect(),
            sibling_volumes: Vec::new(),
        })
    }

    fn properties(&self) -> Properties {
        // The text is "data" for a whole volume group, or "data/db,log" for some of its volumes.
        let holds =
            if self.volumes.is_empty() { self.vg.clone() } else { format!("{}/{}", self.vg, self.volumes.join(",")) };
        let storage = Storage::Exclusive(format!("activates the volume group {}", self.vg));
        // On local disks, the volumes are independent. A shared volume group belongs to one node.
        let exclusive = Exclusive::UnlessLocal(format!("the volume group {}", self.vg));
        Properties {
            device_prefix: Some(format!("/dev/{}/", self.vg)),
            ..Properties::new(storage, exclusive, Some(holds))
        }
    }

    fn guess_storage(_t: &Table<'_, '_>) -> Option<String> {
        Some("activates volumes".to_owned())
    }

    /// Stopping a whole volume group also stops any subset of its volumes.
    fn releases(&self, held: &str) -> bool {
        match held.split_once('/') {
            None => self.volumes.is_empty() && held == self.vg,
            Some((vg, volumes)) => {
                let ours = |volume: &str| self.volumes.iter().any(|one| one == volume);
                vg == self.vg && (self.volumes.is_empty() || volumes.split(',').all(ours))
            }
        }
    }
}

impl Kind for Lvm {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        // A thin pool may have to stay active for the volumes of the group's other resources.
        let others = context.group.resources.iter().filter(|other| other.name != info.name);
        let siblings = others.filter_map(|other| other.kind.get::<Self>()).filter(|other| other.vg == self.vg);
        let sibling_volumes = siblings.flat_map(|sibling| sibling.volumes.clone()).collect();
        Box::new(super::Lvm::new(info, &Self { sibling_volumes, ..self.clone() }))
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::Executable(super::tools::LVM.into())]
    }
}

fn check_name(key: &str, name: &Located<String>, m: &mut Diagnostics<'_>) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "+_.-".contains(c);
    let text = name.value.as_str();
    let good =
        !text.is_empty() && !text.starts_with(['-', '.']) && text.len() <= NAME_BYTES_MAX && text.chars().all(plain);
    if !good {
        let help = match text.trim_start_matches("/dev/").split_once('/') {
            Some((group, volume)) if !volume.is_empty() => {
                format!(
                    "set the volume group and the volume separately: `vg = \"{group}\"`, `volumes = \
                         [\"{volume}\"]`"
                )
            }
            _ => "use the name that `lvs` shows, without a path".to_owned(),
        };
        m.error(&name.span, format!("invalid LVM name \"{}\" in `{key}`", text.escape_debug()), help);
    }
    good
}
