//! Recognizes a configuration file of another program that was passed by mistake.

/// For each format: keywords that start a line in it but never in TOML, its name, and a help text.
const FORMATS: [(&[&str], &str, &str); 5] = [
    (
        &["vrrp_instance ", "vrrp_script ", "virtual_ipaddress", "global_defs"],
        "keepalived",
        "convert it with `baton import keepalived FILE`; see docs/how-to/migrate-from-keepalived.md",
    ),
    (
        &["totem {", "quorum {", "nodelist {"],
        "Corosync",
        "specify Baton's configuration file, usually /etc/baton/baton.toml",
    ),
    (
        &["<cib ", "<?xml"],
        "Pacemaker",
        "convert it with `baton import pacemaker FILE`; see docs/how-to/migrate-from-pacemaker.md",
    ),
    (
        &["frontend ", "backend ", "defaults", "listen "],
        "HAProxy",
        "specify Baton's configuration file, and refer to this file there with `config = \"…\"` in `[[group.haproxy]]`",
    ),
    (&["{"], "JSON", "Baton's configuration is TOML; see config/lb-pair.toml for an example"),
];

/// Returns the name of the format and a help text, if the text has a known foreign format.
pub(crate) fn detect(text: &str) -> Option<(&'static str, &'static str)> {
    let lines = || text.lines().map(str::trim_start);
    // A TOML key can start like a keyword of another format, but never like an XML element.
    let toml = |line: &str| !line.starts_with('<') && line.contains('=');
    let begins = |word: &str| lines().any(|line| line.starts_with(word) && !toml(line));
    // JSON starts with a brace. In the other formats, the keyword can be on any line.
    let first = lines().find(|line| !line.is_empty())?;
    let is =
        |words: &[&str]| if words == ["{"] { first.starts_with('{') } else { words.iter().any(|word| begins(word)) };
    FORMATS.iter().find(|(words, _, _)| is(words)).map(|(_, program, help)| (*program, *help))
}

#[cfg(test)]
mod tests {
    use super::detect;

    #[test]
    fn detects_configuration_files_of_other_programs() {
        let of = |text| detect(text).map(|(program, _)| program);
        assert_eq!(of("! comment\nvrrp_instance web {\n  state MASTER\n}\n"), Some("keepalived"));
        assert_eq!(of("global\n  daemon\nfrontend web\n  bind :80\n"), Some("HAProxy"));
        assert_eq!(of("\n{ \"cluster\": 1 }"), Some("JSON"));
        assert_eq!(of("<?xml version=\"1.0\"?>\n<cib epoch=\"1\">\n"), Some("Pacemaker"));
        assert_eq!(of("[cluster]\nname = lb\n"), None);
    }
}
