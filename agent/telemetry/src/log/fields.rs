//! Formatting of log fields.

use std::fmt;

use tracing_subscriber::{
    field::RecordFields,
    fmt::format::{DefaultFields, FormatFields, Writer},
};

use baton_host::sanitize;

/// With its time and level, a line stays below 4 KiB.
const FIELDS_BYTES_MAX: usize = 3_800;

/// The default `key=value` format without terminal control sequences.
///
/// `tracing_subscriber` escapes only the message, but fields also carry the output of other
/// programs.
pub(super) struct PlainFields;

impl<'writer> FormatFields<'writer> for PlainFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&sanitize::abridge(sanitize::strip_controls(&text), FIELDS_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn control_sequences_are_removed_from_fields() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let out = Mutex::new(file.reopen().unwrap());
        let subscriber = tracing_subscriber::fmt().fmt_fields(PlainFields).with_writer(out).finish();
        tracing::subscriber::with_default(subscriber, || tracing::warn!(error = %"a\u{1b}[2Jb", code = 1, "failed"));
        let line = std::fs::read_to_string(file.path()).unwrap();
        assert!(line.ends_with("failed error=ab code=1\n"), "{line:?}");
    }
}
