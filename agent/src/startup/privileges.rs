//! Drops the capabilities that the agent does not need; see capabilities(7).
//!
//! Child processes regain them, because a binary that root executes gets the whole bounding set.

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use tracing::warn;

use baton_config::Config;

/// The capabilities for the VIPs, the gate and HAProxy. `SYS_PTRACE` is for reading a process's
/// namespace and libraries in /proc, and for ending HAProxy's idle connections.
const NEEDED: CapabilitySet = CapabilitySet::BPF
    .union(CapabilitySet::PERFMON)
    .union(CapabilitySet::NET_ADMIN)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::SYS_NICE)
    .union(CapabilitySet::IPC_LOCK)
    .union(CapabilitySet::SYS_ADMIN)
    .union(CapabilitySet::SYS_RESOURCE)
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SYS_CHROOT)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SYS_PTRACE)
    .union(CapabilitySet::CHOWN)
    .union(CapabilitySet::FOWNER);

/// Keeps only the [`NEEDED`] capabilities in the calling thread and its children, unless this node
/// runs services, which may need any. Returns whether it has dropped the others.
pub(super) fn drop_unneeded(config: &Config) -> bool {
    if config.shared.groups.values().any(|group| group.runs_services_on(config.this.id)) {
        return false;
    }
    if let Err(error) = keep(NEEDED) {
        warn!(%error, "cannot drop unneeded capabilities");
    }
    true
}

fn keep(kept: CapabilitySet) -> rustix::io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.permitted &= kept;
    sets.effective &= kept;
    sets.inheritable &= kept;
    set_capabilities(None, sets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_dropped_only_for_the_thread_and_its_children() {
        let before = capabilities(None).unwrap().permitted;
        let after = std::thread::spawn(|| {
            keep(CapabilitySet::NET_ADMIN).unwrap();
            std::thread::spawn(|| capabilities(None).unwrap()).join().unwrap()
        });
        let after = after.join().unwrap();
        assert_eq!(
            (after.permitted, after.effective),
            (before & CapabilitySet::NET_ADMIN, before & CapabilitySet::NET_ADMIN)
        );
        assert_eq!(capabilities(None).unwrap().permitted, before);
    }
}
