//! `kind = "drbd"`: a replicated device that is primary on the owner alone.

use serde::Serialize;

use crate::{
    diagnostic::Mistakes,
    kinds::keys::Keys,
    reader::{At, Table},
};

/// The kernel's own bound (`ctx_resource_name` in linux/drbd_genl.h), the zero at the end included.
const NAME_BYTES_MAX: usize = 128;

/// The keys of a resource of DRBD.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Drbd {
    /// Its name in DRBD's own configuration.
    pub resource: String,
}

impl Keys for Drbd {
    fn read(t: &mut Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Self> {
        let resource =
            t.required(m, "resource", "set the resource name from drbd.conf(5), such as `resource = \"r0\"`")?;
        check(&resource, m).then_some(Self { resource: resource.value })
    }

    fn storage(&self) -> Option<String> {
        None
    }

    fn holds(&self) -> Option<String> {
        Some(self.resource.clone())
    }

    fn exclusive(&self, _local: bool) -> Option<String> {
        Some(format!("DRBD resource \"{}\"", self.resource))
    }

    fn replicates(&self) -> bool {
        true
    }
}

fn check(resource: &At<String>, m: &mut Mistakes<'_>) -> bool {
    let name = resource.value.as_str();
    // What drbdadm(8) takes for a name, and not for a list, a volume or an option.
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !name.is_empty()
        && name != "all"
        && !name.starts_with('-')
        && name.chars().all(plain)
        && name.len() < NAME_BYTES_MAX
    {
        return true;
    }
    let message = format!("invalid DRBD resource name \"{}\"", name.escape_debug());
    m.error(
        &resource.span,
        message,
        "use the name of one `resource` in /etc/drbd.d/*.res, such as `resource = \"r0\"`",
    );
    false
}
