//! The output of `crm_mon`, which is always XML. OCF agents search it line by line, so the order of
//! the XML attributes must match Pacemaker's.

use std::fmt::Write as _;

use baton_resources::ocf::peers::Peers;

pub(super) fn monitor(peers: &Peers) -> String {
    let mut text =
        "<?xml version=\"1.0\"?>\n<pacemaker-result api-version=\"2.25\" request=\"crm_mon\">\n  <nodes>\n".to_owned();
    for (name, peer) in &peers.nodes {
        // Writing to a string cannot fail.
        writeln!(
            text,
            "    <node name=\"{name}\" id=\"{}\" online=\"{}\" standby=\"{}\" maintenance=\"false\" pending=\"false\" \
             unclean=\"false\" type=\"member\"/>",
            peer.id, peer.online, peer.standby
        )
        .unwrap_or_default();
    }
    text.push_str("  </nodes>\n  <resources>\n");
    for (node, peer) in &peers.nodes {
        for (instance, promoted) in &peer.instances {
            let role = if *promoted { "Promoted" } else { "Unpromoted" };
            writeln!(
                text,
                "    <resource id=\"{instance}\" resource_agent=\"ocf\" role=\"{role}\" active=\"true\" orphaned=\"false\" \
                 blocked=\"false\" managed=\"true\" failed=\"false\" nodes_running_on=\"1\"><node name=\"{node}\" id=\"{}\" \
                 cached=\"true\"/></resource>",
                peer.id
            )
            .unwrap_or_default();
        }
    }
    text.push_str("  </resources>\n</pacemaker-result>\n");
    text
}
