//! Configurations of other programs, named by mistake.

/// Words that begin a line in them and in no TOML file, the program, and what to do.
const PROGRAMS: [(&[&str], &str, &str); 5] = [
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

/// The program that a text belongs to, and what to do, if it is known by its lines.
pub(super) fn program_of(text: &str) -> Option<(&'static str, &'static str)> {
    let lines = || text.lines().map(str::trim_start);
    // A key of TOML may begin like a keyword of others, and like no element of XML.
    let toml = |line: &str| !line.starts_with('<') && line.contains('=');
    let begins = |word: &str| lines().any(|line| line.starts_with(word) && !toml(line));
    // JSON begins with its bracket; in the others a word may come late.
    let first = lines().find(|line| !line.is_empty())?;
    let is =
        |words: &[&str]| if words == ["{"] { first.starts_with('{') } else { words.iter().any(|word| begins(word)) };
    PROGRAMS.iter().find(|(words, _, _)| is(words)).map(|(_, program, help)| (*program, *help))
}

#[cfg(test)]
mod tests {
    use super::program_of;

    #[test]
    fn files_of_other_programs_are_known() {
        let of = |text| program_of(text).map(|(program, _)| program);
        assert_eq!(of("! comment\nvrrp_instance web {\n  state MASTER\n}\n"), Some("keepalived"));
        assert_eq!(of("global\n  daemon\nfrontend web\n  bind :80\n"), Some("HAProxy"));
        assert_eq!(of("\n{ \"cluster\": 1 }"), Some("JSON"));
        assert_eq!(of("<?xml version=\"1.0\"?>\n<cib epoch=\"1\">\n"), Some("Pacemaker"));
        assert_eq!(of("[cluster]\nname = lb\n"), None);
    }
}
