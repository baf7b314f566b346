//! Checks that other processes see the agent's mounts. They do not if the agent has a private mount
//! namespace, as in a sandboxed systemd unit.

use std::{collections::BTreeSet, fs, path::Path};

use super::{mountinfo, mounting::Failure};

/// Checks that the agent shares its mount namespace with process 1.
///
/// # Errors
/// The agent has a private mount namespace.
pub(super) fn require_host_namespace(dir: &Path) -> Result<(), Failure> {
    // A sandboxed agent cannot read /proc/1/ns/mnt, so compare the mount tables instead.
    let table = |process: &str| fs::read(format!("/proc/{process}/mountinfo")).unwrap_or_default();
    share_a_mount(&table("1"), &table("self")).then_some(()).ok_or_else(|| {
        Failure::new(
            dir.display().to_string(),
            "the agent has a private mount namespace, so other processes would not see the filesystem",
            "remove PrivateTmp=, ProtectSystem= and similar settings from baton.service (see `systemctl cat baton`)",
        )
    })
}

/// Returns whether two mount tables belong to one namespace. A copy of a mount in another namespace
/// has a different mount ID. An unreadable table counts as a match, and the mount itself then
/// reveals any problem.
fn share_a_mount(first: &[u8], own: &[u8]) -> bool {
    let ids = |table| mountinfo::parse(table).iter().map(|mount| mount.id).collect::<BTreeSet<u64>>();
    let first = ids(first);
    let own = ids(own);
    first.is_empty() || own.is_empty() || !first.is_disjoint(&own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disjoint_mount_ids_mean_different_namespaces() {
        let table = |numbers: [u32; 2]| {
            numbers.map(|n| format!("{n} 1 0:26 / / rw - ext4 /dev/vda rw\n")).concat().into_bytes()
        };
        assert!(share_a_mount(&table([30, 31]), &table([31, 40])));
        assert!(!share_a_mount(&table([30, 31]), &table([40, 41])));
        assert!(share_a_mount(b"", &table([40, 41])) && share_a_mount(&table([30, 31]), b""));
    }
}
