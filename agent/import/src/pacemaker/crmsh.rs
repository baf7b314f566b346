//! Converts the output of `crm configure show` to XML, using crmsh.

use std::{
    collections::HashMap,
    fs, io,
    process::{Command, Stdio},
};

use super::document::EXPORT_HELP;
use crate::source::{self, ImportError};
use roxmltree::Node;

/// An empty CIB with the oldest schema that has promotable clones, so that any Pacemaker 2 or later
/// accepts it.
const EMPTY_CIB: &str = "<cib validate-with=\"pacemaker-3.0\" admin_epoch=\"0\" epoch=\"0\" num_updates=\"0\">\
    <configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>";

/// The line at which each statement of a crmsh text begins, by its ID and by its keyword.
pub(super) struct Statements {
    by_id: HashMap<String, usize>,
    by_keyword: HashMap<String, usize>,
}

impl Statements {
    pub fn find(text: &str) -> Self {
        let (mut by_id, mut by_keyword, mut continues) = (HashMap::new(), HashMap::new(), false);
        for (line, number) in text.lines().zip(1..) {
            let mut words = line.split_whitespace();
            let is_start = !std::mem::replace(&mut continues, line.trim_end().ends_with('\\'));
            let Some(keyword) = words.next().filter(|word| is_start && !word.starts_with('#')) else { continue };
            let id = words.next().unwrap_or_default().trim_start_matches("$id=").trim_matches([':', '"']);
            by_keyword.entry(keyword.to_owned()).or_insert(number);
            by_id.entry(id.to_owned()).or_insert(number);
        }
        Self { by_id, by_keyword }
    }

    /// Returns the line of the statement from which crmsh generated an element.
    pub fn line_of(&self, element: Node<'_, '_>) -> Option<usize> {
        let own = |node: Node<'_, '_>| {
            let by_id = ["id", "uname"].into_iter().find_map(|name| self.by_id.get(node.attribute(name)?));
            let keyword = match node.tag_name().name() {
                "cluster_property_set" => "property",
                "fencing-topology" => "fencing_topology",
                tag @ ("rsc_defaults" | "op_defaults") => tag,
                _ => "",
            };
            by_id.or_else(|| self.by_keyword.get(keyword)).copied()
        };
        element.ancestors().find_map(own)
    }
}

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
