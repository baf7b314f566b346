//! Offers `[[group.haproxy]]` to the groups whose checks are about HAProxy.

use baton_joining::{
    draft::Haproxy,
    writer::{Group, Value},
};

/// Adds the section if the operator has asked for it, and otherwise returns the offer. The checks stay,
/// because they may test more than the process.
pub(super) fn add_or_offer(groups: &mut [Group], haproxy: Option<&Haproxy>) -> Option<String> {
    let names: Vec<String> = groups.iter().filter(|it| checks_haproxy(it)).map(|it| it.name().to_owned()).collect();
    if let Some(haproxy) = haproxy {
        let users = groups.iter_mut().filter(|group| names.is_empty() || checks_haproxy(group));
        users.for_each(|group| group.add("haproxy", haproxy.section()));
        return None;
    }
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "the checks of {} test HAProxy. With a [[group.haproxy]] section, Baton notices a crash immediately, detects \
         a hang, and validates new files. `--haproxy` writes the section into a new file; to add it to an existing \
         one, see docs/how-to/haproxy.md",
        names.join(", ")
    ))
}

fn checks_haproxy(group: &Group) -> bool {
    let required = group.sections("resource").filter(|resource| resource.text("kind") == Some("check"));
    required.chain(group.sections("track")).flat_map(|check| &check.keys).any(|(_, value)| mentions_haproxy(value))
}

fn mentions_haproxy(value: &Value) -> bool {
    let mentions = |text: &String| text.to_ascii_lowercase().contains("haproxy");
    match value {
        Value::Text(text) => mentions(text),
        Value::List(items) => items.iter().any(mentions),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::{Haproxy, ImportOptions, Imported, keepalived::import_text};

    fn import(script: &str, haproxy: Option<Haproxy>) -> Imported {
        let instance = |number, track| {
            format!(
                "vrrp_instance VI_{number} {{\ninterface eth0\nvirtual_router_id {number}\n\
                 virtual_ipaddress {{\n192.0.2.{number}/24\n}}\n{track}}}\n"
            )
        };
        let text = format!(
            "vrrp_script alive {{\n{script}\n}}\n{}{}",
            instance(1, "track_script {\nalive\n}\n"),
            instance(2, "")
        );
        import_text(&text, &ImportOptions { haproxy, ..ImportOptions::default() }).unwrap()
    }

    #[test]
    fn the_integration_is_offered_for_a_check_of_haproxy_and_added_on_request() {
        for script in [
            "script \"/usr/bin/killall -0 haproxy\"\nweight 2",
            "script \"/usr/bin/systemctl is-active haproxy\"",
            "script /etc/keepalived/check_HAProxy.sh",
        ] {
            let offered = import(script, None);
            assert!(offered.suggestions[0].starts_with("the checks of VI_1 test HAProxy"), "{script}");
            assert!(!offered.toml.contains("[[group.haproxy]]"));
            let added = import(script, Some(Haproxy { config: Haproxy::DEFAULT_CONFIG.to_owned(), has_unit: true }));
            assert_eq!((added.toml.matches("[[group.haproxy]]").count(), added.suggestions.len()), (1, 0));
        }
        assert!(import("script \"/usr/bin/killall -0 nginx\"", None).suggestions.is_empty());
    }
}
