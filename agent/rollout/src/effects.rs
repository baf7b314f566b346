//! Predicts what clients will notice of a change, apart from the placement of groups.

use std::collections::BTreeSet;

use baton_types::ids::GroupId;
use serde::{Deserialize, Serialize};

use baton_config::{ClusterConfig, Group};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    pub text: String,
    pub breaks_connections: bool,
}

impl Effect {
    pub const fn harmless(text: String) -> Self {
        Self { text, breaks_connections: false }
    }

    pub const fn breaking(text: String) -> Self {
        Self { text, breaks_connections: true }
    }
}

/// Returns the effects on members, groups and VIPs.
pub fn between(old: &ClusterConfig, new: &ClusterConfig) -> Vec<Effect> {
    let mut effects = Vec::new();
    for (from, to, verb) in [(new, old, "added to"), (old, new, "removed from")] {
        let members = from.voters.values().filter(|member| !to.voters.contains_key(&member.id));
        effects.extend(members.map(|member| Effect::harmless(format!("{} is {verb} the configuration", member.name))));
    }
    for group in old.groups.values() {
        match new.groups.get(&group.id) {
            Some(after) => effects.extend(of_group(group, after, old, new)),
            None => effects.push(Effect::breaking(format!("group {} is removed and stops", group.id))),
        }
    }
    for group in new.groups.values() {
        let added = group.addresses().filter(|vip| !old.vip_addresses().any(|known| known == *vip));
        effects.extend(added.map(|vip| Effect::harmless(format!("VIP {vip} is added to {}", group.id))));
    }
    let starts = |service| Effect::harmless(format!("{service} is added; its group is affected if it fails to start"));
    effects.extend(added_services(old, new).into_iter().map(starts));
    effects
}

/// Returns the services of `new`, as GROUP/NAME, that an agent with `old` could not stop.
fn added_services(old: &ClusterConfig, new: &ClusterConfig) -> Vec<String> {
    let mut added = Vec::new();
    for group in new.groups.values() {
        for service in group.resources.iter().filter(|resource| !resource.is_health_check()) {
            let (kind, holds) = (service.kind.name(), service.kind.properties().holds.as_deref());
            if !old.groups.get(&group.id).is_some_and(|before| before.can_stop(kind, &service.name, holds)) {
                added.push(format!("{}/{}", group.id, service.name));
            }
        }
    }
    added
}

/// Returns the groups of `old` that `new` changes or removes.
pub fn changed_groups(old: &ClusterConfig, new: &ClusterConfig) -> BTreeSet<GroupId> {
    let settings = |config: &ClusterConfig, id| serde_json::to_vec(&config.groups.get(id)).ok();
    old.groups.keys().filter(|id| settings(old, *id) != settings(new, *id)).cloned().collect()
}

fn of_group(before: &Group, after: &Group, old: &ClusterConfig, new: &ClusterConfig) -> Vec<Effect> {
    let (id, mut breaking) = (&before.id, Vec::new());
    for vip in &before.vips {
        let address = vip.address;
        match after.vips.iter().find(|kept| kept.address == address) {
            Some(kept) => {
                let moves =
                    vip.interface.iter().any(|(node, name)| kept.interface.get(node).is_some_and(|it| it != name));
                breaking.extend(moves.then(|| format!("VIP {address} changes its interface")));
            }
            None if new.vip_addresses().any(|kept| kept == address) => {
                breaking.push(format!("VIP {address} leaves {id}, and is down until all nodes have the change"));
            }
            None => breaking.push(format!("VIP {address} is removed from {id}")),
        }
    }
    let interfaces = |config: &ClusterConfig, node| config.voters.get(node).map(|member| member.interfaces.clone());
    let mut kept_nodes = before.nodes.iter().filter(|node| after.nodes.contains(node));
    if before.virtual_mac != after.virtual_mac || kept_nodes.any(|node| interfaces(old, node) != interfaces(new, node))
    {
        breaking.push(format!("{id} may fail over, because its interfaces or its virtual MAC address change"));
    }
    if before.announce != after.announce {
        breaking.push(format!("{id} is announced differently, and may be unreachable meanwhile"));
    }
    if after.haproxies.len() < before.haproxies.len() {
        breaking.push(format!("{id} no longer runs one of its proxies"));
    }
    breaking.into_iter().map(Effect::breaking).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_config::ClusterKey;

    fn effects(old: &str, new: &str) -> Vec<(String, bool)> {
        let load = |groups: &str| {
            let voters = (1..=3).map(|id| {
                format!("[[voter]]\nid = {id}\nname = \"n{id}\"\nrole = \"node\"\nbackplane = [\"10.0.0.{id}\"]\ninterfaces = [\"eth0\"]\n")
            });
            let text = format!("[cluster]\nname = \"c\"\nkey_file = \"k\"\n{}{groups}", voters.collect::<String>());
            let key = ClusterKey::from_bytes([1; 32]);
            baton_config::check_text("baton.toml".as_ref(), &text, Some("n1"), &key, &[]).unwrap().config.shared
        };
        between(&load(old), &load(new)).into_iter().map(|effect| (effect.text, effect.breaks_connections)).collect()
    }

    fn group(name: &str, hosts: &[u8]) -> String {
        let vips = hosts.iter().map(|host| format!("[[group.vip]]\naddress = \"192.0.2.{host}/24\"\n"));
        format!("[[group]]\nname = \"{name}\"\n{}", vips.collect::<String>())
    }

    #[test]
    fn only_what_is_taken_away_breaks_connections() {
        let (one, two) = (group("web", &[1]), group("web", &[1, 2]));
        assert_eq!(effects(&one, &one), []);
        assert_eq!(effects(&one, &two), [("VIP 192.0.2.2 is added to web".to_owned(), false)]);
        assert_eq!(effects(&two, &one), [("VIP 192.0.2.2 is removed from web".to_owned(), true)]);
        let split = one.clone() + &group("db", &[2]);
        assert_eq!(effects(&split, &one), [("group db is removed and stops".to_owned(), true)]);
        assert!(matches!(&effects(&two, &split)[..], [(text, true)] if text.contains("leaves web")));
    }
}
