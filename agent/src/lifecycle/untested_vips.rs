//! Withholds a VIP that was added while the agent was stopped for as long as another machine has it.
//!
//! A reload or a revision tests its new VIPs before it changes anything.

use std::{collections::BTreeSet, net::IpAddr};

use baton_cluster::health::catalog;
use baton_serving::{configuration::withheld::Release, node::Snapshot, reachability::test_vips};
use tracing::{error, warn};

#[derive(Debug)]
pub struct UntestedVips {
    vips: BTreeSet<IpAddr>,
    /// Those for which a machine answered in the last test.
    answered: BTreeSet<IpAddr>,
}

impl UntestedVips {
    pub const fn new(vips: BTreeSet<IpAddr>) -> Self {
        Self { vips, answered: BTreeSet::new() }
    }

    /// Tests the VIPs that `release` would enable, and takes those out of it that are in use.
    pub async fn restrict(&mut self, snapshot: &Snapshot, release: &mut Release) {
        let is_due = |vip: &IpAddr| self.vips.contains(vip) && !release.withheld.has(vip);
        let mut test = test_vips(snapshot.config(), is_due).await;
        test.warnings.iter().for_each(|problem| warn!(problem, "a new VIP may be in use"));
        // The answer may come from the owner, which has had the time of one more test to report a conflict.
        test.in_use.retain(|it| !(self.answered.contains(&it.vip) && is_served_by_other_node(snapshot, it.vip)));
        for found in &test.in_use {
            if !self.answered.contains(&found.vip) && !is_served_by_other_node(snapshot, found.vip) {
                error!(vip = %found.vip, mac = found.mac, "a new VIP is in use; it is not served until it is free");
            }
            release.withheld.new.insert(found.vip);
            release.withheld.in_use.insert(found.vip, found.mac.clone());
            release.all_agree = false;
        }
        self.answered = test.in_use.iter().map(|found| found.vip).collect();
        self.vips.retain(|vip| release.withheld.has(vip));
    }
}

fn is_served_by_other_node(snapshot: &Snapshot, vip: IpAddr) -> bool {
    let group = snapshot.config().shared.groups.values().find(|group| group.addresses().any(|it| it == vip));
    let owner = group.and_then(|group| snapshot.core.state().groups.get(&group.id)?.owner);
    let Some(owner) = owner.filter(|owner| *owner != snapshot.me()) else { return false };
    let objections = [catalog::ADDRESS_CONFLICT.code, catalog::VIP_WITHHELD.code];
    !snapshot.core.conditions_of(owner).iter().any(|(held, _)| objections.contains(&&*held.condition.code))
}
