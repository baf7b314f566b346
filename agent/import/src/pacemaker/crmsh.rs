//! Converts the output of `crm configure show` to XML, using crmsh.

use std::{
    fs, io,
    process::{Command, Stdio},
};

use super::document::EXPORT_HELP;
use crate::source::{self, ImportError};

/// An empty CIB with the oldest schema that has promotable clones, so that any Pacemaker 2 or later
/// accepts it.
const EMPTY_CIB: &str = "<cib validate-with=\"pacemaker-3.0\" admin_epoch=\"0\" epoch=\"0\" num_updates=\"0\">\
    <configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>";

/// Returns whether `text` is in the syntax of crmsh.
pub(super) fn is_crmsh_text(text: &str) -> bool {
    super::document::find_xml(text).is_none() && text.lines().any(|line| line.starts_with("primitive "))
}

/// Loads `text` into an empty CIB and returns its XML. `CIB_file` makes crmsh and Pacemaker's tools
/// work on that file instead of a running cluster.
pub(super) fn to_xml(text: &str, name: &str) -> Result<String, ImportError> {
    let error =
        |reason: String| ImportError::Other(format!("{name} is the text output of crm, which {reason}; {EXPORT_HELP}"));
    let failed = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => error("can be imported only where crmsh is installed".to_owned()),
        _ => error(format!("could not be converted ({e})")),
    };
    let dir = tempfile::tempdir().map_err(failed)?;
    let (cib, input) = (dir.path().join("cib.xml"), dir.path().join("input.crm"));
    fs::write(&cib, EMPTY_CIB).and_then(|()| fs::write(&input, text)).map_err(failed)?;
    let output = Command::new("crm")
        .args(["--force", "--display", "plain", "configure", "load", "update"])
        .arg(&input)
        .env("CIB_file", &cib)
        .env_remove("CIB_shadow")
        .stdin(Stdio::null())
        .output()
        .map_err(failed)?;
    let xml = source::read_included(&cib)?;
    if !output.status.success() || xml == EMPTY_CIB {
        let messages = String::from_utf8_lossy(&output.stderr);
        return Err(error(format!("crmsh rejected ({})", messages.lines().next().unwrap_or("no message"))));
    }
    Ok(xml)
}
