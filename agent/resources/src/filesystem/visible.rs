//! Whether the rest of the machine sees what the agent mounts: not from a mount namespace of its own, as the sandbox of a systemd
//! unit makes one.

use std::{collections::BTreeSet, fs, path::Path};

use super::mounting::Failure;

/// What a start and a readiness say where nobody else would see the mount.
///
/// # Errors
/// With what to do about it.
pub(super) fn to_all(folder: &Path) -> Result<(), Failure> {
    // /proc/1/ns/mnt would tell as well, but not to an agent in a sandbox.
    let table = |process: &str| fs::read_to_string(format!("/proc/{process}/mountinfo")).unwrap_or_default();
    share_a_mount(&table("1"), &table("self")).then_some(()).ok_or_else(|| {
        Failure::new(
            folder.display().to_string(),
            "the agent has a private mount namespace, so other processes would not see the filesystem",
            "remove PrivateTmp=, ProtectSystem= and similar settings from baton.service (see `systemctl cat baton`)",
        )
    })
}

/// Whether two tables (proc_pid_mountinfo(5)) are of one namespace: a mount's number is its own, and a copy in another namespace
/// has another one. Where a table cannot be read, the mount itself will show it.
fn share_a_mount(first: &str, own: &str) -> bool {
    let numbers =
        |table: &str| table.lines().filter_map(|l| l.split(' ').next()?.parse().ok()).collect::<BTreeSet<u64>>();
    let (first, own) = (numbers(first), numbers(own));
    first.is_empty() || own.is_empty() || !first.is_disjoint(&own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_namespace_is_told_from_the_own() {
        let table = |numbers: [u32; 2]| numbers.map(|n| format!("{n} 1 0:26 / / rw - ext4 /dev/vda rw\n")).concat();
        assert!(share_a_mount(&table([30, 31]), &table([31, 40])));
        assert!(!share_a_mount(&table([30, 31]), &table([40, 41])));
        assert!(share_a_mount("", &table([40, 41])) && share_a_mount(&table([30, 31]), ""));
    }
}
