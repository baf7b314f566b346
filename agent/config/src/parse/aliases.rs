//! Keys that have two names.
//!
//! Both names produce the same model, and therefore the same digests. The model's serialized fields
//! keep the old names, so agents that only know those names still agree with newer agents.

/// The two names of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Alias {
    /// The name that the manual and all suggestions use.
    pub name: &'static str,
    /// The name in earlier releases, which is still accepted.
    pub old_name: &'static str,
}

pub(crate) const INTERFACES: Alias = Alias { name: "interfaces", old_name: "front" };
pub(crate) const PROBE_INTERFACE: Alias = Alias { name: "probe_interface", old_name: "asks" };
pub(crate) const MAX_CONCURRENT_STARTS: Alias = Alias { name: "max_concurrent_starts", old_name: "starts_at_once" };
pub(crate) const MIN_INTERVAL: Alias = Alias { name: "min_interval", old_name: "pause" };
pub(crate) const FALL: Alias = Alias { name: "fall", old_name: "attempts" };

const ALL: [Alias; 5] = [INTERFACES, PROBE_INTERFACE, MAX_CONCURRENT_STARTS, MIN_INTERVAL, FALL];

/// Returns whether `key` is the old name of a key.
pub(crate) fn is_old_name(key: &str) -> bool {
    ALL.iter().any(|alias| alias.old_name == key)
}

/// Returns the new name for an old name, and the old name for a new name.
pub(crate) fn other_name(key: &str) -> Option<&'static str> {
    let alias = ALL.iter().find(|alias| alias.name == key || alias.old_name == key)?;
    Some(if alias.name == key { alias.old_name } else { alias.name })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{ClusterKey, Config, ConfigError, check_text, sections, with_local_section};

    const FILE: &str = r#"
[cluster]
name = "c"
key_file = "cluster.key"
[this]
name = "a"
max_concurrent_starts = 4
[[this.alert]]
command = ["/bin/true"]
min_interval = "5m"
[[voter]]
id = 1
name = "a"
role = "node"
backplane = ["10.0.0.1"]
interfaces = ["eth0"]
[[voter]]
id = 2
name = "b"
role = "node"
backplane = ["10.0.0.2"]
interfaces = ["eth1"]
[[voter]]
id = 3
name = "c"
role = "arbiter"
backplane = ["10.0.0.3"]
probe_interface = "eth2"
[[group]]
name = "g"
[[group.resource]]
name = "up"
kind = "check"
ping = "192.0.2.1"
fall = 5
"#;

    fn load(text: &str) -> Result<Config, Box<ConfigError>> {
        check_text(Path::new("x.toml"), text, None, &ClusterKey::from_bytes([7; 32]), crate::tests::KINDS)
            .map(|loaded| loaded.config)
    }

    #[test]
    fn both_names_give_the_same_model_and_digests() {
        let new = load(FILE).unwrap();
        assert_eq!((new.this.max_concurrent_starts, new.this.alerts[0].min_interval_ns), (4, 300_000_000_000));
        for Alias { name, old_name } in ALL {
            let text = FILE.replace(&format!("\n{name} ="), &format!("\n{old_name} ="));
            assert_ne!(text, FILE);
            let old = load(&text).unwrap();
            assert_eq!(format!("{old:?}"), format!("{new:?}"));
            assert_eq!((old.digest, sections(&old.shared)), (new.digest, sections(&new.shared)));
        }
    }

    #[test]
    fn members_can_be_listed_under_either_header() {
        for count in [1, 3] {
            let renamed = load(&FILE.replacen("[[voter]]", "[[member]]", count)).unwrap();
            assert_eq!(renamed.digest, load(FILE).unwrap().digest);
        }
    }

    #[test]
    fn digests_are_exchanged_under_the_old_names() {
        let sections = sections(&load(FILE).unwrap().shared);
        assert!(sections.contains_key("voter a: front") && sections.contains_key("voter c: asks"), "{sections:?}");
    }

    #[test]
    fn setting_both_names_is_an_error_that_names_both() {
        for Alias { name, old_name } in ALL {
            let line = FILE.lines().find(|line| line.starts_with(name)).unwrap();
            let error =
                load(&FILE.replacen(line, &format!("{line}\n{}", line.replace(name, old_name)), 1)).unwrap_err();
            let messages: Vec<&str> = error.diagnostics().iter().map(|m| m.message.as_str()).collect();
            assert_eq!(messages, [format!("`{old_name}` is another name for `{name}`, and both are set")]);
        }
    }

    #[test]
    fn suggestions_use_only_the_new_names() {
        let error = load(&FILE.replace("probe_interface", "interface")).unwrap_err();
        let [unknown] = error.diagnostics() else { panic!("{error:#}") };
        assert!(unknown.message.ends_with("(did you mean \"interfaces\"?)"), "{error:#}");
        assert!(unknown.help.contains("probe_interface"), "{error:#}");
        assert!(!unknown.help.contains("front") && !unknown.help.contains("asks"), "{error:#}");
    }

    #[test]
    fn a_local_setting_replaces_the_value_under_either_name() {
        let Alias { name, old_name } = MAX_CONCURRENT_STARTS;
        for (in_file, given) in [(name, old_name), (old_name, name)] {
            let text = with_local_section(&FILE.replace(name, in_file), "a", &[(given.to_owned(), "9".to_owned())]);
            assert_eq!(load(&text).unwrap().this.max_concurrent_starts, 9);
        }
    }
}
