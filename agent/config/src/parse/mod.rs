//! Reads the TOML file: its encoding, its schema, the common value formats, and the diagnostics.

pub(crate) mod aliases;
pub mod bytes;
pub(crate) mod diagnostic;
pub mod duration;
pub(crate) mod encoding;
pub(crate) mod foreign_formats;
pub(crate) mod group_templates;
pub mod pasted;
pub(crate) mod placeholders;
pub(crate) mod raw;
pub(crate) mod reader;
pub mod values;
