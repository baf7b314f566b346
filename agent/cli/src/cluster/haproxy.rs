//! `baton cluster init --haproxy`: sets up the integration for the HAProxy that is installed.

use std::path::Path;

use crate::exit::CliError;
use baton_config::Config;
use baton_joining::draft::Haproxy;

const UNIT_DIRECTORIES: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// Describes the HAProxy with this file, assuming that all nodes are set up like this machine.
pub(super) fn installed(config: &str) -> Haproxy {
    let has_systemd = Path::new("/run/systemd/system").exists();
    let has_unit = UNIT_DIRECTORIES.iter().any(|directory| Path::new(directory).join("haproxy.service").exists());
    Haproxy { config: config.to_owned(), has_unit: has_systemd && has_unit }
}

/// Returns whether a group has a section for the HAProxy with this file.
pub(super) fn is_configured(config: &Config, file: &str) -> bool {
    let sections = config.shared.groups.values().flat_map(|group| &group.haproxies);
    sections.flat_map(|section| section.config.values()).any(|path| path == Path::new(file))
}

/// Fails unless the agent could adopt or start HAProxy on this machine.
pub(super) fn check(config: &Config) -> Result<(), CliError> {
    let problems = baton_resources::haproxy::problems(config);
    if problems.is_empty() {
        return Ok(());
    }
    Err(CliError::Usage(format!("nothing was written; fix HAProxy, or omit `--haproxy`:\n{}", problems.join("\n"))))
}

/// Returns a hint for an operator who has HAProxy, but has not asked for the integration.
pub(super) fn offer() -> Option<&'static str> {
    Path::new(Haproxy::DEFAULT_CONFIG).exists().then_some(
        "note: HAProxy is installed. With `--haproxy`, Baton monitors it and validates its files; see \
         docs/how-to/haproxy.md",
    )
}
