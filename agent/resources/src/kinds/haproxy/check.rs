//! Validates an HAProxy configuration with `haproxy -c`.

use std::{io, path::Path};

use super::{
    Setup,
    invocation::{self, Invocation},
    launch,
    loading::LOAD_TIMEOUT,
};
use baton_host::{
    process::{self, Process},
    sanitize, secrets,
};

/// The maximum number of HAProxy's output lines in an error.
const LINES_MAX: usize = 8;

/// Validates the files as HAProxy would load them at its next reload or start.
///
/// # Errors
/// Returns HAProxy's own message, or the reason why it could not be run.
pub fn check(setup: &Setup) -> Result<(), String> {
    let (invocation, master) = launch::invocation(setup);
    run(&setup.spec.binary, &setup.config, &invocation, master.as_ref())
}

pub fn run(binary: &Path, config: &Path, invocation: &Invocation, master: Option<&Process>) -> Result<(), String> {
    let environment = master.map(invocation::environment).unwrap_or_default();
    let arguments = [vec!["-c".as_ref()], invocation.arguments()].concat();
    match process::run_with_environment(binary, &arguments, &environment, LOAD_TIMEOUT) {
        Ok(done) if done.success => Ok(()),
        Ok(done) => {
            Err(format!("HAProxy rejected {}: {}", config.display(), message(&done.output, &done.status.to_string())))
        }
        Err(e) if e.kind() == io::ErrorKind::TimedOut => {
            Err(format!("the HAProxy configuration check of {} timed out after {LOAD_TIMEOUT:?}", config.display()))
        }
        Err(e) => Err(format!("cannot run {}: {e}", binary.display())),
    }
}

/// Returns the alert lines of HAProxy's output without their prefixes, or all lines if there are no
/// alerts.
pub fn message(output: &str, otherwise: &str) -> String {
    let output = secrets::redact_text(&sanitize::strip_controls(output));
    let alerts: Vec<&str> = output.lines().filter_map(|l| l.strip_prefix("[ALERT]")).map(strip_log_prefix).collect();
    let lines = if alerts.is_empty() { output.lines().map(str::trim).collect() } else { alerts };
    let lines: Vec<&str> = lines.into_iter().filter(|l| !l.is_empty()).take(LINES_MAX).collect();
    if lines.is_empty() { otherwise.to_owned() } else { lines.join("; ") }
}

/// Strips a prefix such as `    (1234) : `, or ` 327/132239 (1234) : ` in earlier versions.
fn strip_log_prefix(line: &str) -> &str {
    line.split_once(") : ").map_or(line, |(_, rest)| rest).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_keeps_only_alert_lines() {
        let output = "[NOTICE]   (25) : haproxy version is 2.6.12\n[ALERT]    (25) : config : parsing [x:1]: unknown\n\
                      [ALERT] 327/132239 (25) : config : Fatal\n";
        assert_eq!(message(output, "exited with 1"), "config : parsing [x:1]: unknown; config : Fatal");
        assert_eq!(message("\n", "exited with 1"), "exited with 1");
        assert_eq!(message("odd\n", "exited with 1"), "odd");
    }
}
