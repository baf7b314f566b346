//! Simulated power control for lab machines: a fence agent that has the effect of a power cut on a
//! network namespace.

use std::fs;

use anyhow::Result;

use crate::{
    baton::Baton,
    topology::{Lab, Machine, VIP4, VIP6},
};

/// The file name of the fence agent in the lab's directory.
pub(crate) const AGENT: &str = "fence_lab";

/// Returns the fence agent's script. A power-off kills the machine's processes, and removes its
/// VIPs and its volatile state. The gates and maps stay in the kernel, but serve nothing without
/// them.
pub(crate) fn agent(lab: &Lab) -> String {
    let lab_dir = lab.dir().path().display();
    format!(
        r#"#!/bin/sh
[ "$2" != metadata ] || action=metadata
while IFS='=' read -r name value; do
    case "$name" in action) action=$value ;; plug) plug=$value ;; esac
done
machine={lab_dir}/$plug
if [ -e {lab_dir}/broken ]; then echo "the device does not answer" >&2; exit 1; fi
case "$action" in
off)
    [ -n "$DELAYED" ] || echo "$plug" >>{lab_dir}/fences
    if [ -e {lab_dir}/delay ] && [ -z "$DELAYED" ]; then
        # A real device has no connection to the process that made the request.
        printf 'action=off\nplug=%s\n' "$plug" | DELAYED=1 setsid -w sh -c 'sleep "$(cat {lab_dir}/delay)"; exec "$0"' "$0"
        exit
    fi
    nsenter --net={lab_dir}/$plug.net ip address flush dev front0 to {VIP4}/32
    nsenter --net={lab_dir}/$plug.net ip address flush dev front0 to {VIP6}/128
    # Kill the agent and its HAProxy, which have a file of the machine on their command line.
    for file in $(grep -alsF -e "$machine/" -e "{lab_dir}/haproxy-$plug.conf" /proc/[0-9]*/cmdline); do
        pid=${{file#/proc/}}
        kill -KILL "${{pid%/cmdline}}" 2>/dev/null
    done
    rm -f "$machine/run/may-fence"
    # Wait for the lease to expire. Unlike a machine without power, the gate serves until then.
    sleep 0.1
    touch "$machine/off" ;;
on) [ ! -e {lab_dir}/cannot-power-on ] && rm -f "$machine/off" ;;
metadata) echo '<resource-agent name="fence_lab"><parameters/><actions><action name="off"/><action name="status"/></actions></resource-agent>' ;;
*) if [ -e "$machine/off" ]; then echo "Status: OFF"; exit 2; fi; echo "Status: ON" ;;
esac
"#
    )
}

/// Sets whether all requests to the fence device fail.
///
/// # Errors
/// The lab's directory is not writable.
pub fn set_broken(lab: &Lab, broken: bool) -> Result<()> {
    let file = lab.dir().path().join("broken");
    if broken { Ok(fs::write(file, "")?) } else { Ok(fs::remove_file(file)?) }
}

/// Returns the names of the nodes that have been powered off, in order.
///
/// # Errors
/// The list cannot be read.
pub fn fenced_nodes(lab: &Lab) -> Result<Vec<String>> {
    let file = lab.dir().path().join("fences");
    let text = if file.exists() { fs::read_to_string(file)? } else { String::new() };
    Ok(text.lines().map(str::to_owned).collect())
}

/// Returns whether a machine has power.
pub fn is_on(lab: &Lab, machine: &Machine) -> bool {
    !Baton::dir(lab, machine).join("off").exists()
}

/// Records a power failure of a machine whose agent the caller has killed.
///
/// # Errors
/// The lab's directory is not writable.
pub fn record_power_failure(lab: &Lab, machine: &Machine) -> Result<()> {
    let dir = Baton::dir(lab, machine);
    // Only a node of a pair has this file.
    fs::remove_file(dir.join("run/may-fence")).ok();
    Ok(fs::write(dir.join("off"), "")?)
}

/// Makes the device cut the power only after a delay, even if the requesting node has died by then.
///
/// # Errors
/// The lab's directory is not writable.
pub fn set_delay(lab: &Lab, delay: std::time::Duration) -> Result<()> {
    Ok(fs::write(lab.dir().path().join("delay"), delay.as_secs_f64().to_string())?)
}

/// Restores a machine's power before its agent starts.
pub(crate) fn power_on(lab: &Lab, machine: &Machine) -> Result<()> {
    // Its partner may power it on at the same moment.
    match fs::remove_file(Baton::dir(lab, machine).join("off")) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the `[[fence_device]]` section for this fence agent.
pub(crate) fn devices(lab: &Lab) -> String {
    let plugs: Vec<String> = lab.nodes.iter().map(|node| format!("{0} = \"{0}\"", node.name)).collect();
    let agent = lab.dir().path().join(AGENT);
    format!(
        "\n[[fence_device]]\nname = \"power\"\nagent = \"{}\"\ntimeout = \"5s\"\nretries = 0\nplugs = {{ {} }}\n",
        agent.display(),
        plugs.join(", ")
    )
}
