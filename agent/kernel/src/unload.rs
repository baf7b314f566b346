//! Removes everything that any agent has put into the kernel, for an uninstallation.

use std::{fs, io, path::Path};

use anyhow::{Context as _, Result};
use baton_netlink::nftables::{Family, Nftables, Transaction};

use crate::{attachments::clsact, nftables::NAME_PREFIX};

/// No agent may be running, and no VIP may be left that only a gate blocks.
pub fn unload(bpffs: &Path) -> Result<()> {
    clsact::remove_all()?;
    // All other attachments end with their pins.
    let pins = bpffs.join("baton");
    match fs::remove_dir_all(&pins) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => result.with_context(|| format!("cannot remove {}", pins.display()))?,
    }
    // A kernel without nftables has no tables.
    let Ok(mut socket) = Nftables::open() else { return Ok(()) };
    for family in [Family::Inet, Family::ARP] {
        for table in socket.tables(family).unwrap_or_default().iter().filter(|it| it.name.starts_with(NAME_PREFIX)) {
            let mut changes = Transaction::begin();
            changes.delete_table(table);
            socket.commit(changes).with_context(|| format!("cannot delete the nftables table {}", table.name))?;
        }
    }
    Ok(())
}
