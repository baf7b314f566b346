//! The optional file beside the configuration that contains its `[this]` section.

use std::path::{Path, PathBuf};

use toml::de::DeTable;

use crate::{
    ConfigError, cluster,
    parse::{diagnostic::Diagnostics, raw::RawThis, reader::Table},
    read,
};

/// Returns the path of the local file: `baton.local.toml` for `baton.toml`.
pub fn local_file_of(file: &Path) -> PathBuf {
    file.with_extension("local.toml")
}

/// Reads a configuration, followed by its local file if that exists.
pub fn read_with_local(file: &Path) -> Result<String, Box<ConfigError>> {
    let (text, local_file) = (read(file)?, local_file_of(file));
    if !local_file.exists() {
        return Ok(text);
    }
    let local = read(&local_file)?;
    let mut m = Diagnostics::new(&local);
    match DeTable::parse(&local) {
        Ok(document) => {
            let mut root = Table::root(document.get_ref());
            let this = root.table(&mut m, "this").map(|table| RawThis::read(table, &mut m)).unwrap_or_default();
            cluster::check_this(&this, &mut m);
            root.finish(&mut m);
        }
        Err(error) => {
            let (span, message) = (error.span().unwrap_or(0..0), format!("invalid TOML: {}", error.message()));
            m.error(&span, message, "see https://toml.io for the syntax");
        }
    }
    if DeTable::parse_recoverable(&text).0.get_ref().contains_key("this") {
        let message = format!("{} has a [this] section too", file.display());
        m.error_without_span(message, "keep the section in only one of the two files");
    }
    if m.any_error() {
        return Err(ConfigError::new(&local_file, &local, m.into_list()));
    }
    Ok(format!("{text}\n{local}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read_both(shared: &str, local: &str) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("baton.toml"), shared).unwrap();
        fs::write(dir.path().join("baton.local.toml"), local).unwrap();
        read_with_local(&dir.path().join("baton.toml")).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn the_local_file_holds_only_this_and_its_errors_name_it() {
        assert_eq!(read_both("[cluster]", "[this]\nname = \"a\"\n").unwrap(), "[cluster]\n[this]\nname = \"a\"\n");
        for (shared, local, expected) in [
            ("", "[this]\nmetrics = \"x\"\n", "baton.local.toml:2: invalid listen address"),
            ("", "[[group]]\n", "baton.local.toml:1: unknown"),
            ("", "name = \"a\"\n", "baton.local.toml:1: unknown"),
            ("", "[this\n", "baton.local.toml:1: invalid TOML"),
            ("[this]\n", "[this]\n", "has a [this] section too"),
        ] {
            let error = read_both(shared, local).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
