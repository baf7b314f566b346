//! Finds missing redundancy, and recommends only what the cluster does not have yet.

use baton_config::{Config, Voter};
use baton_kernel::interfaces::Interfaces;
use baton_netlink::address::share_network;
use baton_types::{health::catalog::SINGLE_LINK, ids::Role};

use super::Finding;

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let mut found = Vec::new();
    let members = &config.shared.voters;
    if members.len() > 1
        && members.values().all(|member| member.links.len() < 2)
        && let Some(advice) = second_link_advice(config)
    {
        let cause = "only one link; if its switch fails, all nodes lose their leases and stop serving";
        found.push(Finding::doubtful("backplane links", cause, advice));
    }
    found.extend(third_prober(config));
    found
}

/// Returns how the nodes that have a single link can get a second one, or `None` if the operator
/// has accepted that risk.
pub fn second_link_advice(config: &Config) -> Option<String> {
    if config.shared.accepted_risks.contains(SINGLE_LINK.code) {
        return None;
    }
    let mut nodes = config.shared.voters.values().filter(|member| member.role == Role::Node);
    let remedy = if nodes.any(|node| node.links.len() == 1 && has_link_on_client_network(config, node)) {
        "connect the members through another interface, with a direct cable or a separate switch, and append each \
         member's address there to its `backplane`"
    } else {
        "append each member's address on a second network, such as the client network, to its `backplane`"
    };
    Some(format!("{remedy}; or add \"{}\" to `accepted_risks` in [cluster]", SINGLE_LINK.code))
}

fn has_link_on_client_network(config: &Config, member: &Voter) -> bool {
    // A VIP with a host prefix or of the other address family reveals no subnet, but this machine
    // knows its own interfaces.
    if member.id == config.this.id
        && let Ok(interfaces) = Interfaces::find(config)
        && interfaces.present_links().any(|link| interfaces.client_interfaces.contains(link))
    {
        return true;
    }
    let mut vips = config.shared.groups.values().flat_map(|group| &group.vips);
    vips.any(|vip| member.links.iter().any(|link| share_network(link.address, vip.address, vip.prefix)))
}

/// Reports that no third member can probe the VIPs.
fn third_prober(config: &Config) -> Option<Finding> {
    let members = || config.shared.voters.values();
    let probers = members().filter(|member| !member.interfaces.is_empty() || member.probe_interface.is_some());
    if probers.count() != 2 || config.shared.groups.is_empty() {
        return None;
    }
    // Guess the arbiter's interface name from the name that the nodes use.
    let interface = members().find_map(|member| member.interfaces.first()).map_or("eth0", String::as_str);
    let setting = format!("set `probe_interface = \"{interface}\"` in its [[voter]] section");
    let remedy = match members().find(|member| member.role == Role::Arbiter && member.probe_interface.is_none()) {
        Some(arbiter) if has_link_on_client_network(config, arbiter) => {
            format!("to let {} probe, {setting}", arbiter.name)
        }
        Some(arbiter) => {
            format!("to let {} probe, connect it to the client-facing network and {setting}", arbiter.name)
        }
        None => format!("add an arbiter on the client-facing network, and {setting}"),
    };
    let cause = "the two nodes probe each other; while one is down, VIP reachability is not verified";
    Some(Finding::note("VIP reachability probe", cause, remedy))
}

#[cfg(test)]
mod tests {
    use baton_config::{ClusterKey, check_text};

    use super::*;

    /// Returns the advice for two nodes and an arbiter whose only link is in this network.
    fn advice(network: &str, settings: &str) -> String {
        let member = |id: u8, role: &str| {
            format!("[[voter]]\nid = {id}\nname = 'm{id}'\nrole = '{role}'\nbackplane = ['{network}.{id}']\n")
        };
        let text = format!(
            "[cluster]\nname = 'c'\nkey_file = '/key'\n{settings}\n\
             {}interfaces = ['front9']\n{}interfaces = ['front9']\n{}\
             [[group]]\nname = 'web'\n[[group.vip]]\naddress = '192.0.2.10/24'\n",
            member(1, "node"),
            member(2, "node"),
            member(3, "arbiter")
        );
        let key = ClusterKey::from_bytes([1; 32]);
        let loaded = check_text("baton.toml".as_ref(), &text, Some("m1"), &key, baton_resources::parsers()).unwrap();
        findings(&loaded.config).into_iter().map(|finding| finding.remedy).collect()
    }

    #[test]
    fn an_accepted_single_link_gets_no_advice() {
        assert!(advice("10.0.0", "").contains("`accepted_risks`"));
        assert!(!advice("10.0.0", "accepted_risks = ['single_link']").contains("`backplane`"));
    }

    #[test]
    fn the_client_network_is_recommended_only_to_members_that_do_not_use_it() {
        let separate = advice("10.0.0", "");
        assert!(separate.contains("such as the client network") && separate.contains("connect it to"), "{separate}");
        let shared = advice("192.0.2", "");
        assert!(!shared.contains("client"), "{shared}");
        assert!(shared.contains("another interface") && shared.contains("probe_interface"), "{shared}");
    }
}
