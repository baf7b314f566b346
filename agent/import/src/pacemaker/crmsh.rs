//! Converts the output of `crm configure show` to XML, using crmsh.

use std::{
    collections::HashMap,
    fs, io,
    process::{Command, Stdio},
};

use super::document::EXPORT_HELP;
use crate::source::{self, ImportError};
use baton_config::pasted;
use baton_host::{sanitize, secrets};
use roxmltree::Node;

/// The schemas to try: the oldest one with promotable clones, which any Pacemaker 2 or later accepts,
/// and the last one of Pacemaker 1.1, which allows the settings that were dropped afterwards.
const SCHEMAS: [&str; 2] = ["pacemaker-3.0", "pacemaker-2.10"];
/// The complaints of crmsh about agents that this machine is missing. They do not prevent a conversion.
const HARMLESS_MESSAGES: [&str; 2] = ["got no meta-data", "no such resource agent"];
const MESSAGES_MAX: usize = 3;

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
    super::document::find_xml(text).is_none()
        && text.lines().any(|line| line.split_whitespace().next() == Some("primitive"))
}

/// Returns the XML of a CIB that consists of the statements in `text`.
pub(super) fn to_xml(text: &str, name: &str) -> Result<String, ImportError> {
    let error =
        |reason: String| ImportError::Other(format!("{name} is the text output of crm, which {reason}; {EXPORT_HELP}"));
    let failed = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => error("can be imported only where crmsh is installed".to_owned()),
        _ => error(format!("could not be converted ({e})")),
    };
    let text = unindent(text);
    if let Some(character) = find_pasted_character(&text) {
        return Err(error(format!("contains {character}")));
    }
    let input = AsciiText::new(&text);
    let mut reasons = Vec::new();
    for schema in SCHEMAS {
        match load(&input.text, schema).map_err(failed)? {
            Loaded::Xml(xml) => return Ok(input.restore(&xml)),
            Loaded::Rejected(messages) => reasons.push(summarize(&input.restore(&messages))),
        }
    }
    reasons.dedup();
    Err(error(format!("crmsh rejected ({})", reasons.join("; as Pacemaker 1.1: "))))
}

enum Loaded {
    Xml(String),
    Rejected(String),
}

/// Loads `text` into an empty CIB. `CIB_file` makes crmsh and Pacemaker's tools work on that file
/// instead of a running cluster.
fn load(text: &str, schema: &str) -> io::Result<Loaded> {
    let empty = format!(
        "<cib validate-with=\"{schema}\" admin_epoch=\"0\" epoch=\"0\" num_updates=\"0\">\
         <configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>"
    );
    let dir = tempfile::tempdir()?;
    let cib = dir.path().join("cib.xml");
    let input = dir.path().join("input.crm");
    fs::write(&cib, &empty)?;
    fs::write(&input, text)?;
    let output = Command::new("crm")
        .args(["--force", "--display", "plain", "configure", "load", "update"])
        .arg(&input)
        .env("CIB_file", &cib)
        .env_remove("CIB_shadow")
        .stdin(Stdio::null())
        .output()?;
    let xml = source::read_included(&cib).map_err(io::Error::other)?;
    if !output.status.success() || xml == empty {
        return Ok(Loaded::Rejected(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(Loaded::Xml(xml))
}

fn summarize(messages: &str) -> String {
    let messages = secrets::redact_text(&sanitize::strip_controls(messages));
    let is_cause = |line: &&str| !HARMLESS_MESSAGES.iter().any(|harmless| line.contains(harmless));
    let causes: Vec<&str> = messages.lines().filter(is_cause).take(MESSAGES_MAX).collect();
    if causes.is_empty() { "no message".to_owned() } else { causes.join("; ") }
}

/// Removes the indentation of each statement from all of its lines.
fn unindent(text: &str) -> String {
    let mut result = String::new();
    let mut indentation = "";
    let mut continues = false;
    for line in text.lines() {
        if !continues {
            indentation = &line[..line.len() - line.trim_start().len()];
        }
        let line = line.strip_prefix(indentation).unwrap_or(line).trim_end();
        continues = line.ends_with('\\');
        result.extend([line, "\n"]);
    }
    result
}

/// Finds a look-alike of a space or a quote outside quotes, where crmsh would make it part of a value.
fn find_pasted_character(text: &str) -> Option<String> {
    for (line, number) in text.lines().zip(1_usize..).filter(|(line, _)| !line.starts_with('#')) {
        let mut open_quote = None;
        let mut previous = ' ';
        for character in line.chars() {
            match open_quote {
                Some(quote) if quote == character && previous != '\\' => open_quote = None,
                Some(_) => {}
                None if matches!(character, '"' | '\'') => open_quote = Some(character),
                None => {
                    if let Some(description) = pasted::describe(character) {
                        return Some(format!("{description} on line {number}"));
                    }
                }
            }
            previous = character;
        }
    }
    None
}

/// A text with placeholders for its non-ASCII characters. crmsh turns `ü` into `&#252;`, which could
/// not be told from a value that really contains `&#252;`.
struct AsciiText {
    text: String,
    /// Precedes the number of each character, and does not occur in the original.
    marker: String,
}

impl AsciiText {
    fn new(original: &str) -> Self {
        let mut serial = 0_u32;
        while original.contains(&format!("Unicode{serial}x")) {
            serial += 1;
        }
        let marker = format!("Unicode{serial}x");
        let mut text = String::new();
        for character in original.chars() {
            if character.is_ascii() {
                text.push(character);
            } else {
                text.extend([marker.as_str(), &u32::from(character).to_string(), "_"]);
            }
        }
        Self { text, marker }
    }

    fn restore(&self, output: &str) -> String {
        let mut parts = output.split(&self.marker);
        let mut restored = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (number, rest) = part.split_once('_').unwrap_or(("", part));
            restored.extend(number.parse().ok().and_then(char::from_u32));
            restored.push_str(rest);
        }
        restored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_restore_exactly_the_original() {
        let original = "/srv/büro §7_ 😀 &#252; Unicode0x252_";
        let ascii = AsciiText::new(original);
        assert!(ascii.text.is_ascii());
        assert_eq!(ascii.restore(&ascii.text), original);
    }

    #[test]
    fn indented_text_of_pacemaker_1_is_converted_unchanged() {
        let text = "  primitive a Dummy \\\n  \tparams fake=\"bü\u{2013}ro\"\n  property expected-quorum-votes=2\n";
        assert!(is_crmsh_text(text));
        match to_xml(text, "x") {
            Ok(xml) => assert!(xml.contains("\"bü\u{2013}ro\"") && xml.contains("expected-quorum-votes"), "{xml}"),
            Err(error) => assert!(error.to_string().contains("only where crmsh is installed"), "{error}"),
        }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        let error = to_xml("primitive a Dummy params fake=1\u{a0}state=2", "x").unwrap_err().to_string();
        assert!(error.contains("no-break space (U+00A0) on line 1"), "{error}");
        assert_eq!(summarize("ERROR: lsb:a: got no meta-data, does this RA exist?\nERROR: syntax"), "ERROR: syntax");
    }
}
