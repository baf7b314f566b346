//! Whether DRBD's own configuration is what a group needs whose fence is DRBD, as `drbdadm dump-xml` has it.

use std::{path::Path, time::Duration};

use roxmltree::{Document, Node};

use super::DRBDADM;
use baton_config::{Config, Fence, Kind};
use baton_host::process;

/// For reading some files.
const LIMIT: Duration = Duration::from_secs(10);
/// What the handler must call.
const HANDLER: &str = "drbd-fence-peer";

/// Checks the resources that this machine may run: mistakes, and doubts, which are configurations that cannot be read here. Runs
/// `drbdadm`, and blocks until it answers.
pub fn check_here(config: &Config) -> (Vec<String>, Vec<String>) {
    let (mut mistakes, mut doubts) = (Vec::new(), Vec::new());
    let mut dump: Option<Result<String, String>> = None;
    let mine = |g: &&baton_config::Group| g.nodes.contains(&config.this.id) && g.fence.contains(&Fence::Drbd);
    for group in config.shared.groups.values().filter(mine) {
        for resource in &group.resources {
            let Kind::Drbd(spec) = &resource.kind else { continue };
            let name = format!("{}/{}", group.id, resource.name);
            match dump.get_or_insert_with(read) {
                Ok(text) => mistakes.extend(wrong(text, &spec.resource).into_iter().map(|m| format!("{name}: {m}"))),
                Err(why) => doubts.push(format!("{name}: could not check the DRBD configuration ({why})")),
            }
        }
    }
    (mistakes, doubts)
}

/// All of DRBD's configuration.
fn read() -> Result<String, String> {
    let done = process::run(Path::new(DRBDADM), &["dump-xml"], LIMIT).map_err(|e| format!("{DRBDADM}: {e}"))?;
    if done.success { Ok(done.output) } else { Err(format!("`{DRBDADM} dump-xml` failed: {}", done.output.trim())) }
}

/// What is wrong with a resource.
fn wrong(dump: &str, name: &str) -> Vec<String> {
    // Warnings come on the same output.
    let body = dump.find("<config").and_then(|at| dump.get(at..)).unwrap_or_default();
    let end = "</config>";
    let body = body.rfind(end).and_then(|at| body.get(..at + end.len())).unwrap_or_default();
    let Ok(document) = Document::parse(body) else {
        return vec!["cannot parse the output of `drbdadm dump-xml`; check the DRBD version".to_owned()];
    };
    let tagged = |tag: &'static str| document.root_element().children().filter(move |n| n.has_tag_name(tag));
    let Some(resource) = tagged("resource").find(|n| n.attribute("name") == Some(name)) else {
        return vec![format!("DRBD resource \"{name}\" is not configured on this node; see /etc/drbd.d")];
    };
    let common = tagged("common").next();
    let option = |key: &str| option(resource, key).or_else(|| option(common?, key));
    let mut wrong = Vec::new();
    if option("fencing") != Some("resource-and-stonith") {
        let now = option("fencing").unwrap_or("dont-care");
        wrong.push(format!(
            "the primary of \"{name}\" keeps writing after it loses its peer (`fencing {now};`); set `fencing \
             resource-and-stonith;`"
        ));
    }
    if !option("fence-peer").is_some_and(|handler| handler.contains(HANDLER)) {
        wrong.push(format!(
            "\"{name}\" does not consult the cluster when it loses its peer; set `fence-peer \"/usr/bin/baton \
             {HANDLER}\";`"
        ));
    }
    if let Some(protocol) = option("protocol").filter(|p| *p != "C") {
        wrong.push(format!(
            "\"{name}\" acknowledges writes before both nodes have stored them (`protocol {protocol};`); set \
             `protocol C;`"
        ));
    }
    for policy in ["after-sb-0pri", "after-sb-1pri", "after-sb-2pri"] {
        if let Some(value) = option(policy).filter(|value| *value != "disconnect") {
            wrong.push(format!(
                "\"{name}\" discards data automatically after a split brain (`{policy} {value};`); remove this setting"
            ));
        }
    }
    wrong
}

/// An option in any section.
fn option<'d>(of: Node<'d, 'd>, key: &str) -> Option<&'d str> {
    of.descendants().find(|n| n.has_tag_name("option") && n.attribute("name") == Some(key))?.attribute("value")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As drbdadm 9.22 prints it for DRBD 8.4.
    fn dump(common: &str, sections: &str) -> String {
        format!(
            "\n/etc/drbd.conf:3: a warning\n<config file=\"/etc/drbd.conf\">\n    <common>\n{common}    </common>\n    \
             <resource name=\"r0\" conf-file-line=\"/etc/drbd.conf:3\">\n        <host name=\"a\">\n        </host>\n{sections}    \
             </resource>\n</config>\n"
        )
    }

    #[test]
    fn what_a_fence_needs_is_found_in_the_resource_or_in_common() {
        let handlers = "<section name=\"handlers\"><option name=\"fence-peer\" value=\"/usr/bin/baton drbd-fence-peer\"/></section>";
        let disk = "<section name=\"disk\"><option name=\"fencing\" value=\"resource-and-stonith\"/></section>";
        assert_eq!(wrong(&dump(handlers, disk), "r0"), Vec::<String>::new());
        assert_eq!(wrong(&dump("", &format!("{handlers}{disk}")), "r0"), Vec::<String>::new());
        assert!(wrong(&dump(handlers, disk), "r1")[0].contains("resource \"r1\" is not configured"));
    }

    #[test]
    fn each_mistake_is_told_with_its_remedy() {
        let net = "<section name=\"net\"><option name=\"protocol\" value=\"A\"/><option name=\"after-sb-0pri\" value=\"discard-zero-changes\"/></section>";
        let found = wrong(&dump("", net), "r0");
        let expected = ["fencing resource-and-stonith", "baton drbd-fence-peer", "protocol C", "remove this setting"];
        assert_eq!(found.len(), expected.len(), "{found:?}");
        assert!(found.iter().zip(expected).all(|(said, part)| said.contains(part)), "{found:?}");
    }

    #[test]
    fn what_is_no_xml_is_told() {
        for text in ["", "<config>", "</config><config", "<config><config></config>"] {
            assert_eq!(wrong(text, "r0").len(), 1, "{text}");
        }
    }
}
