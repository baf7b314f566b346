//! Removes the tables of Baton that no agent maintains.
//!
//! An earlier agent leaves them behind, and a saved ruleset brings them back, also from another member. Nothing
//! renews their lease, so they would block an owner.

use std::collections::BTreeSet;

use baton_host::lock;
use baton_netlink::{
    NetlinkError,
    nftables::{Key, Nftables, Table, Transaction},
};
use tracing::{info, warn};

use super::{
    NftablesGate,
    protocol::Protocol,
    ruleset::{NAME_PREFIX, Ruleset},
};
use crate::VipRow;

impl NftablesGate {
    /// The member's own gate must already protect its VIPs. The tables of other clusters stay.
    pub(crate) fn remove_copies(&self, socket: &mut Nftables) -> Result<(), NetlinkError> {
        let own = Ruleset::of(self.tables.control());
        let vips = lock(&self.vips).clone();
        for own in [&own.ip, &own.arp] {
            for table in socket.tables(own.family)? {
                let is_copy = if table.name == own.name {
                    !self.is_installed()
                } else {
                    table.name.starts_with(NAME_PREFIX) && guards_any(socket, &table, &vips)?
                };
                if is_copy {
                    if table.name == own.name {
                        info!(table = table.name, "removing an earlier gate of this member from nftables");
                    } else {
                        warn!(
                            table = table.name,
                            "removing another member's gate from nftables; leave it out of saved rulesets"
                        );
                    }
                    let mut changes = Transaction::begin();
                    changes.delete_table(&table);
                    socket.commit(changes)?;
                }
            }
        }
        Ok(())
    }
}

fn guards_any(socket: &mut Nftables, table: &Table, vips: &[VipRow]) -> Result<bool, NetlinkError> {
    for protocol in [Protocol::Ipv4, Protocol::Ipv6] {
        let guarded: BTreeSet<Key> = socket.keys(table, protocol.vips())?;
        if protocol.keys(vips.iter().map(|vip| vip.address)).iter().any(|key| guarded.contains(key)) {
            return Ok(true);
        }
    }
    Ok(false)
}
