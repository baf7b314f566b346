//! Reads tables of parameters that are passed on to an external agent, which defines their names.

use toml::de::DeValue;

use super::{
    diagnostic::Diagnostics,
    reader::{Located, Table},
};

/// Reads the table under `key`, and converts each value to text. `example` appears in the help
/// text.
pub(crate) fn read(
    t: &mut Table<'_, '_>,
    m: &mut Diagnostics<'_>,
    key: &'static str,
    example: &str,
) -> Vec<(Located<String>, Located<String>)> {
    let Some(given) = t.any(key) else { return Vec::new() };
    let DeValue::Table(entries) = given.value else {
        m.error(&given.span, format!("`{key}` must be a table"), format!("use `{key} = {example}`"));
        return Vec::new();
    };
    let mut parameters = Vec::new();
    for (name, value) in Table::root(entries).entries() {
        let text = match value.value {
            DeValue::String(s) => Some(s.to_string()),
            DeValue::Integer(n) => i64::from_str_radix(n.as_str(), n.radix()).ok().map(|n| n.to_string()),
            DeValue::Boolean(b) => Some(b.to_string()),
            _ => None,
        };
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if name.value.is_empty() || !name.value.chars().all(plain) {
            let message = format!("invalid parameter name \"{}\"", name.value.escape_debug());
            m.error(&name.span, message, "use letters, digits and \"_\"");
        } else if let Some(text) = text.filter(|t| !t.contains('\0')) {
            parameters.push((name, value.with(text)));
        } else {
            let message = format!("parameter `{}` must be a string, an integer or a boolean", name.value);
            m.error(&value.span, message, "put it in double quotes");
        }
    }
    parameters
}
