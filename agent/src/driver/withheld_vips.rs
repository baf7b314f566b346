//! VIPs that have come to their group by a new configuration. A node with another one may serve them by another group, or come to: until all
//! nodes have the same, nobody is served by them here.

use std::{net::IpAddr, thread};

use tracing::{error, info, warn};

use super::Driver;
use crate::{
    stacks,
    vip_history::{VipHistory, Withheld, format_list},
};
use baton_cluster::ids::{MILLISECOND, Nanos, Role, VoterId};
use baton_host::causes::causes;

/// Between two attempts to have the gate let them pass.
const AGAIN: Nanos = 10_000 * MILLISECOND;

/// What the driver knows of them.
#[derive(Debug)]
pub struct WithheldVips {
    history: VipHistory,
    withheld: Withheld,
    /// All nodes have had this configuration since this start.
    agreed: bool,
    /// Not before this instant.
    next: Nanos,
}

impl WithheldVips {
    /// That of a start.
    pub fn new(history: VipHistory, withheld: Withheld) -> Self {
        Self { history, withheld, agreed: false, next: 0 }
    }

    /// Whether every VIP that is not withheld here has been in the same group on all nodes.
    pub fn covers_disputed(&self) -> bool {
        self.history.is_confirmed()
    }

    /// The VIPs that are held whoever owns their group.
    pub fn withheld(&self) -> &Withheld {
        &self.withheld
    }
}

impl Driver {
    /// Lets them be served once no other node can serve them by another group, and remembers when all have the same configuration.
    pub(super) fn release_withheld_vips(&mut self, now: Nanos) {
        if self.gate.withheld_vips.agreed || now < self.gate.withheld_vips.next || !self.core.is_started() {
            return;
        }
        let others = self.nodes_with_other_config();
        let not_removed = self.gate.withheld_vips.withheld.not_removed.clone();
        let withheld = if others.is_empty() {
            Withheld { not_removed, ..Withheld::default() }
        } else if others.iter().all(|node| self.is_out_of_it(*node)) && !self.configuration_differs(now) {
            // Unreachable nodes that own nothing do not block a new VIP. If one returns with that VIP in another
            // group, it either withholds the VIP or, if it cannot tell, is not eligible.
            Withheld { not_removed, moved: self.gate.withheld_vips.withheld.moved.clone(), ..Withheld::default() }
        } else {
            return;
        };
        if withheld == self.gate.withheld_vips.withheld && !others.is_empty() {
            return;
        }
        if withheld != self.gate.withheld_vips.withheld
            && let Err(error) = self.free(withheld)
        {
            error!(error, "cannot enable new VIPs; retrying");
            self.gate.withheld_vips.next = now + AGAIN;
            return;
        }
        self.gate.withheld_vips.agreed = others.is_empty();
        let agreed = self.gate.withheld_vips.agreed;
        let write = self.gate.withheld_vips.history.update(
            &self.facts.config,
            self.gate.slots.rows(),
            &self.gate.withheld_vips.withheld,
            agreed,
        );
        // A disk may hang. What is not written is held again at the next start.
        if let Err(error) = thread::Builder::new().name("vips".into()).spawn(write) {
            warn!(%error, "cannot save the VIP history; after the next start, new VIPs wait for all nodes");
        }
    }

    /// First the gate, then the addresses.
    fn free(&mut self, withheld: Withheld) -> Result<(), String> {
        let config = &self.facts.config;
        let free = |vip: &IpAddr| self.gate.withheld_vips.withheld.has(vip) && !withheld.has(vip);
        let rows = stacks::vips(config, &self.gate.slots, &self.gate.fronts, &withheld);
        self.gate.kernel.set_vips(&rows).map_err(|error| causes(&error))?;
        for group in config.shared.groups.values().filter(|group| group.nodes.contains(&self.me)) {
            let vips: Vec<IpAddr> = group.vips.iter().map(|vip| vip.address).filter(free).collect();
            if vips.is_empty() {
                continue;
            }
            info!(group = %group.id, vips = format_list(&vips), "enabling new VIPs");
            let still_withheld = group.vips.iter().map(|vip| vip.address).filter(|vip| withheld.has(vip)).collect();
            self.executor.publish(&group.id, |wanted| {
                wanted.withheld = Some(still_withheld);
                true
            });
        }
        self.gate.withheld_vips.withheld = withheld;
        Ok(())
    }

    /// The other nodes that had another configuration when they were last heard, or were not heard yet.
    fn nodes_with_other_config(&self) -> Vec<VoterId> {
        let (mine, tables) = (self.facts.config.digest as u32, self.gate.kernel.tables());
        let differs = |node: &VoterId| {
            let row = tables.peer_view(*node);
            row.last_seen == 0 || row.digest != mine
        };
        let nodes =
            self.core.state().voters.iter().filter(|(_, voter)| voter.role == Role::Node).map(|(node, _)| *node);
        nodes.filter(|node| *node != self.me).filter(differs).collect()
    }

    /// Whether a node is silent, and serves nothing by the log.
    fn is_out_of_it(&self, node: VoterId) -> bool {
        let mut groups = self.core.state().groups.values();
        let has_part = |g: &baton_cluster::state::GroupState| {
            g.owner == Some(node) || g.drain == Some(node) || g.movement.is_some_and(|m| m.involves(node))
        };
        self.core.unreachable_mask() & node.bit() != 0 && !groups.any(has_part)
    }

    /// Whether a VIP is held here: another machine may well answer for it.
    pub(super) fn waits(&self, vip: &IpAddr) -> bool {
        self.gate.withheld_vips.withheld.has(vip)
    }

    /// For whom a VIP waits, if it does; for nobody: for the next start.
    pub(crate) fn waits_for(&self, vip: &IpAddr) -> Option<Vec<String>> {
        let names = || {
            self.nodes_with_other_config().into_iter().map(|node| self.facts.config.shared.name_of(node).to_string())
        };
        self.waits(vip).then(|| {
            if self.gate.withheld_vips.withheld.not_removed.contains(vip) { Vec::new() } else { names().collect() }
        })
    }
}
