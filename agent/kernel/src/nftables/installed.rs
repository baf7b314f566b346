//! What the agent has put into nftables.

use std::{collections::BTreeMap, io, sync::Arc};

use baton_netlink::nftables::Key;
use baton_types::gate::GateRole;

use super::{
    commands::Commander,
    protocol::Protocol,
    ruleset::{Command, Ruleset},
};
use crate::VipRow;

#[derive(Clone, Debug)]
pub(super) struct Installed {
    pub ruleset: Ruleset,
    pub fingerprint: Arc<[u8]>,
    pub vips: Arc<[VipRow]>,
    /// The roles of the slots whose gates are not closed.
    pub roles: BTreeMap<u32, GateRole>,
    /// Counts the changes of the roles.
    pub changes: u64,
    /// Whether a change has failed. The kernel may have other roles until the gate is written again.
    pub is_uncertain: bool,
}

impl Installed {
    fn role(&self, slot: u32) -> GateRole {
        self.roles.get(&slot).copied().unwrap_or(GateRole::Closed)
    }

    /// Returns the names of a protocol's sets, with their elements.
    pub fn sets(&self, protocol: Protocol) -> [(&'static str, Vec<Key>); 2] {
        let open = self.vips.iter().filter(|vip| protocol.is_open_for(self.role(vip.slot)));
        [
            (protocol.vips(), protocol.keys(self.vips.iter().map(|vip| vip.address))),
            (protocol.open(), protocol.keys(open.map(|vip| vip.address))),
        ]
    }

    pub fn set_role(&mut self, commander: &mut Commander, slot: u32, role: GateRole) {
        let before = self.role(slot);
        if before == role {
            return;
        }
        self.changes += 1;
        if role == GateRole::Closed {
            self.roles.remove(&slot);
        } else {
            self.roles.insert(slot, role);
        }
        let mut changed = Protocol::ALL.into_iter().filter(|it| it.is_open_for(before) != it.is_open_for(role));
        let result: io::Result<()> = changed.try_for_each(|protocol| {
            let command = if protocol.is_open_for(role) { Command::Open } else { Command::Close };
            let keys = protocol.keys(self.vips.iter().filter(|vip| vip.slot == slot).map(|vip| vip.address));
            commander.run(&self.ruleset, protocol, command, &keys)
        });
        self.is_uncertain |= result.is_err();
    }
}
