//! Validates DRBD's configuration, as `drbdadm dump-xml` prints it, for groups that use DRBD as
//! their fence.

use std::{collections::BTreeSet, net::IpAddr, path::Path, time::Duration};

use roxmltree::{Document, Node};

use super::DRBDADM;
use baton_config::{Config, Fence};
use baton_host::process;

/// `drbdadm dump-xml` only reads a few files.
const DUMP_TIMEOUT: Duration = Duration::from_secs(10);
/// The subcommand that the `fence-peer` handler must run.
const HANDLER: &str = "drbd-fence-peer";

/// Validates the DRBD resources that this machine may run, and returns errors and warnings. A
/// configuration that cannot be read causes a warning. Blocks while `drbdadm` runs.
pub fn validate_local(config: &Config) -> (Vec<String>, Vec<String>) {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    let mut dump: Option<Result<String, String>> = None;
    let is_local = |g: &&baton_config::Group| g.nodes.contains(&config.this.id) && g.fence.contains(&Fence::Drbd);
    for group in config.shared.groups.values().filter(is_local) {
        for resource in &group.resources {
            let Some(spec) = resource.kind.get::<super::config::Drbd>() else { continue };
            let name = format!("{}/{}", group.id, resource.name);
            match dump.get_or_insert_with(dump_config) {
                Ok(text) => {
                    let members = group.nodes.iter().filter_map(|node| config.shared.voters.get(node));
                    let nodes: Vec<Vec<IpAddr>> =
                        members.map(|node| node.links.iter().map(|link| link.address).collect()).collect();
                    let found = findings(text, &spec.resource, &nodes);
                    errors.extend(found.0.into_iter().map(|error| format!("{name}: {error}")));
                    warnings.extend(found.1.into_iter().map(|warning| format!("{name}: {warning}")));
                }
                Err(reason) => warnings.push(format!("{name}: could not check the DRBD configuration ({reason})")),
            }
        }
    }
    (errors, warnings)
}

/// Returns the complete DRBD configuration as XML.
fn dump_config() -> Result<String, String> {
    let done = process::run(Path::new(DRBDADM), &["dump-xml"], DUMP_TIMEOUT).map_err(|e| format!("{DRBDADM}: {e}"))?;
    if done.success { Ok(done.output) } else { Err(format!("`{DRBDADM} dump-xml` failed: {}", done.output.trim())) }
}

/// The output may also contain warnings.
fn parse(dump: &str) -> Option<Document<'_>> {
    const END: &str = "</config>";
    Document::parse(dump.get(dump.find("<config")?..dump.rfind(END)? + END.len())?).ok()
}

/// Returns the TCP ports of a resource. [`validate_local`] reports a configuration that cannot be read.
pub fn ports(name: &str) -> BTreeSet<u16> {
    ports_in(&dump_config().unwrap_or_default(), name)
}

fn ports_in(dump: &str, name: &str) -> BTreeSet<u16> {
    let Some(document) = parse(dump) else { return BTreeSet::new() };
    let resources = document.descendants().filter(|n| n.has_tag_name("resource") && n.attribute("name") == Some(name));
    let addresses = resources.flat_map(|resource| resource.descendants()).filter(|n| n.has_tag_name("address"));
    addresses.filter_map(|address| address.attribute("port")?.parse().ok()).collect()
}

/// Returns the errors and the warnings for the named resource. `nodes` has the backplane addresses
/// of each node of its group.
fn findings(dump: &str, name: &str, nodes: &[Vec<IpAddr>]) -> (Vec<String>, Vec<String>) {
    let Some(document) = parse(dump) else {
        return (vec!["cannot parse the output of `drbdadm dump-xml`; check the DRBD version".to_owned()], Vec::new());
    };
    let tagged = |tag: &'static str| document.root_element().children().filter(move |n| n.has_tag_name(tag));
    let Some(resource) = tagged("resource").find(|n| n.attribute("name") == Some(name)) else {
        return (vec![format!("DRBD resource \"{name}\" is not configured on this node; see /etc/drbd.d")], Vec::new());
    };
    let common = tagged("common").next();
    let general = |key: &str| option(resource, key).or_else(|| option(common?, key));
    // Only the tools for DRBD 9 print connections.
    let mut connections: Vec<Node<'_, '_>> = resource.children().filter(|n| n.has_tag_name("connection")).collect();
    if connections.is_empty() {
        return (connection_errors(name, general), Vec::new());
    }
    let hosts = resource.children().filter(|n| n.has_tag_name("host")).count();
    let mut errors = Vec::new();
    if hosts > nodes.len() {
        connections.retain(|connection| {
            let ends = || {
                connection.descendants().filter(|n| n.has_tag_name("address")).filter_map(|n| n.text()?.parse().ok())
            };
            nodes.iter().filter(|addresses| ends().any(|end| addresses.contains(&end))).count() == 2
        });
        if connections.len() < nodes.len() * nodes.len().saturating_sub(1) / 2 {
            errors.push(format!("\"{name}\" has hosts outside the group, which Baton cannot tell from its nodes; connect the nodes through their backplane addresses"));
        }
    }
    errors.extend(
        connections
            .iter()
            .flat_map(|connection| connection_errors(name, |key| option(*connection, key).or_else(|| general(key)))),
    );
    errors.sort();
    errors.dedup();
    let mut warnings = vec!["Baton has not been tested with DRBD 9; test a failover before you rely on it".to_owned()];
    if general("auto-promote") != Some("no") {
        warnings.push(format!("any program that opens \"{name}\" on a standby can make it primary and block a failover; set `options {{ auto-promote no; }}`"));
    }
    if hosts < 3 && general("quorum").is_some_and(|quorum| !["off", "1"].contains(&quorum)) {
        warnings
            .push(format!("\"{name}\" loses its own quorum when either node fails; set `options {{ quorum off; }}`"));
    }
    (errors, warnings)
}

/// Returns the errors in the options of a connection between two nodes.
fn connection_errors<'d>(name: &str, option: impl Fn(&str) -> Option<&'d str>) -> Vec<String> {
    let mut errors = Vec::new();
    if option("fencing") != Some("resource-and-stonith") {
        let now = option("fencing").unwrap_or("dont-care");
        errors.push(format!(
            "the primary of \"{name}\" keeps writing after it loses its peer (`fencing {now};`); set `fencing \
             resource-and-stonith;`"
        ));
    }
    if !option("fence-peer").is_some_and(|handler| handler.contains(HANDLER)) {
        errors.push(format!(
            "\"{name}\" does not consult the cluster when it loses its peer; set `fence-peer \"/usr/bin/baton \
             {HANDLER}\";`"
        ));
    }
    if let Some(protocol) = option("protocol").filter(|p| *p != "C") {
        errors.push(format!(
            "\"{name}\" acknowledges writes before both nodes have stored them (`protocol {protocol};`); set \
             `protocol C;`"
        ));
    }
    for policy in ["after-sb-0pri", "after-sb-1pri", "after-sb-2pri"] {
        if let Some(value) = option(policy).filter(|value| *value != "disconnect") {
            errors.push(format!(
                "\"{name}\" discards data automatically after a split brain (`{policy} {value};`); remove this setting"
            ));
        }
    }
    errors
}

/// Finds an option in any section below a node, except in its connections.
fn option<'d>(section: Node<'d, 'd>, key: &str) -> Option<&'d str> {
    section
        .children()
        .filter(|n| !n.has_tag_name("connection"))
        .flat_map(|n| n.descendants())
        .find(|n| n.has_tag_name("option") && n.attribute("name") == Some(key))?
        .attribute("value")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_errors(dump: &str, name: &str) -> Vec<String> {
        findings(dump, name, &[]).0
    }

    #[test]
    fn only_the_connection_between_the_nodes_is_judged() {
        let net = |protocol| format!("<section name='net'><option name='protocol' value='{protocol}'/></section>");
        let link = |to, protocol| {
            format!(
                "<connection><host><address>10.0.0.1</address></host><host><address>10.0.0.{to}</address></host>{}</connection>",
                net(protocol)
            )
        };
        let common = "<section><option name='fencing' value='resource-and-stonith'/><option name='fence-peer' value='drbd-fence-peer'/></section>";
        let judge = |remote, between, node| {
            let nodes = [1, node].map(|host| vec![IpAddr::from([10, 0, 0, host])]);
            findings(&dump(common, &format!("<host/><host/>{}{}", link(9, remote), link(2, between))), "r0", &nodes)
        };
        let (errors, warnings) = judge("A", "C", 2);
        assert!(errors.is_empty() && warnings[0].contains("DRBD 9") && warnings[1].contains("auto-promote"));
        assert!(judge("C", "A", 2).0[0].contains("protocol A"));
        assert!(judge("C", "C", 3).0[0].contains("backplane addresses"));
    }

    /// Builds a dump in the format that drbdadm 9.22 prints for DRBD 8.4.
    fn dump(common: &str, sections: &str) -> String {
        format!(
            "\n/etc/drbd.conf:3: a warning\n<config file=\"/etc/drbd.conf\">\n    <common>\n{common}    </common>\n    \
             <resource name=\"r0\" conf-file-line=\"/etc/drbd.conf:3\">\n        <host name=\"a\">\n        </host>\n{sections}    \
             </resource>\n</config>\n"
        )
    }

    #[test]
    fn fencing_options_are_accepted_in_the_resource_or_common_section() {
        let handlers = "<section name=\"handlers\"><option name=\"fence-peer\" value=\"/usr/bin/baton drbd-fence-peer\"/></section>";
        let disk = "<section name=\"disk\"><option name=\"fencing\" value=\"resource-and-stonith\"/></section>";
        assert_eq!(config_errors(&dump(handlers, disk), "r0"), Vec::<String>::new());
        assert_eq!(config_errors(&dump("", &format!("{handlers}{disk}")), "r0"), Vec::<String>::new());
        assert!(config_errors(&dump(handlers, disk), "r1")[0].contains("resource \"r1\" is not configured"));
    }

    #[test]
    fn the_ports_are_those_of_the_named_resource() {
        let dump = dump("", "<host name=\"b\"><address family=\"ipv4\" port=\"7789\">10.0.0.2</address></host>");
        assert_eq!((ports_in(&dump, "r0"), ports_in(&dump, "r1")), ([7789].into(), [].into()));
    }

    #[test]
    fn each_error_includes_its_remedy() {
        let net = "<section name=\"net\"><option name=\"protocol\" value=\"A\"/><option name=\"after-sb-0pri\" value=\"discard-zero-changes\"/></section>";
        let found = config_errors(&dump("", net), "r0");
        let expected = ["fencing resource-and-stonith", "baton drbd-fence-peer", "protocol C", "remove this setting"];
        assert_eq!(found.len(), expected.len(), "{found:?}");
        assert!(found.iter().zip(expected).all(|(error, part)| error.contains(part)), "{found:?}");
    }

    #[test]
    fn invalid_xml_is_reported() {
        for text in ["", "<config>", "</config><config", "<config><config></config>"] {
            assert_eq!(config_errors(text, "r0").len(), 1, "{text}");
        }
    }
}
