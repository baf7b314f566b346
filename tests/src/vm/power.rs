//! Power control for guests: a [`Bmc`] for each guest, and a fence agent that calls `ipmitool`.

use anyhow::Result;

use super::image::Image;
use crate::{
    ipmi::{Bmc, PASSWORD, USER},
    topology::Lab,
};

/// The file name of the fence agent in the lab's directory.
pub const AGENT: &str = "fence_ipmi";

/// The fence agent's script. Debian's fence agents need Python, which is too large for the guests.
pub const TEXT: &str = r#"#!/bin/sh
while IFS='=' read -r name value; do
    case "$name" in
    action) action=$value ;; ip) ip=$value ;; ipport) port=$value ;; username) user=$value ;;
    password) export IPMI_PASSWORD="$value" ;;
    esac
done
power() { ipmitool -I lanplus -C 3 -H "$ip" -p "$port" -U "$user" -E chassis power "$1"; }
case "$action" in
metadata)
    echo '<resource-agent name="fence_ipmi"><parameters>'
    for name in ip ipport username password; do echo "<parameter name=\"$name\"><content type=\"string\"/></parameter>"; done
    echo '</parameters><actions><action name="on"/><action name="off"/><action name="status"/></actions></resource-agent>' ;;
on|off) power "$action" >/dev/null ;;
*) case "$(power status)" in *"is off") echo "Status: OFF"; exit 2 ;; *"is on") echo "Status: ON" ;; *) exit 1 ;; esac ;;
esac
"#;

/// Starts a BMC for each node, which can cut the power of its guest. Returns the BMCs and their
/// `[[fence_device]]` sections.
pub fn start(lab: &Lab) -> Result<(Vec<Bmc>, String)> {
    let lab_dir = lab.dir().path();
    let password = lab_dir.join("password");
    let (mut controllers, mut sections) = (Vec::new(), String::new());
    for (number, node) in (0..).zip(&lab.nodes) {
        let controller = Bmc::start(lab.dir(), lab.client()?, &node.name, number)?;
        // The console path on the command line identifies the guest's QEMU process.
        let console = lab_dir.join(format!("{}.console", node.name));
        controller.on_power_change(&format!(
            "[ \"$1\" = 0 ] || exit 0\nfor file in $(grep -alsF -e '{}' /proc/[0-9]*/cmdline); do\n\
             pid=${{file#/proc/}}; pid=${{pid%/cmdline}}; [ \"$pid\" = $$ ] || kill -KILL \"$pid\"\ndone",
            console.display()
        ))?;
        let address = controller.address();
        sections.push_str(&format!(
            "\n[[fence_device]]\nname = \"ipmi-{0}\"\nnodes = [\"{0}\"]\nagent = \"{1}/{AGENT}\"\n\
             parameters = {{ ip = \"{2}\", ipport = {3}, username = \"{USER}\" }}\nsecrets = {{ password = \"{4}\" }}\n",
            node.name,
            lab_dir.display(),
            address.ip(),
            address.port(),
            password.display()
        ));
        controllers.push(controller);
    }
    Ok((controllers, sections))
}

/// Adds `ipmitool` to an image. Returns a shell script that writes the password file in a guest.
pub fn add(image: &mut Image, lab: &Lab) -> Result<String> {
    image.program("ipmitool")?;
    Ok(format!("umask 077; echo '{PASSWORD}' >{}/password; umask 022", lab.dir().path().display()))
}
