//! LVM support for guests.

use std::path::Path;

use anyhow::Result;

use super::image::Image;

const MODULES: [&str; 2] = ["dm_mod", "dm_thin_pool"];
/// The path at which Baton expects each tool, and its path on a Debian host.
const PROGRAMS: [(&str, &str); 3] = [
    ("/sbin/lvm", "/usr/sbin/lvm"),
    ("/sbin/dmsetup", "/usr/sbin/dmsetup"),
    ("/usr/sbin/thin_check", "/usr/sbin/pdata_tools"),
];

/// A shell script that configures LVM after each boot. A guest has no udev, so LVM creates the
/// device nodes itself.
pub const SETUP: &str = "mkdir -p /etc/lvm /run/lock/lvm
cat >/etc/lvm/lvm.conf <<'END'
devices { obtain_device_list_from_udev=0 }
activation { udev_sync=0 udev_rules=0 monitoring=0 }
END
";

/// Adds the LVM tools and drivers to an image.
pub fn add(image: &mut Image) -> Result<()> {
    image.modules(&MODULES);
    PROGRAMS.iter().try_for_each(|(path, program)| image.binary(path, Path::new(program)).map(drop))
}
