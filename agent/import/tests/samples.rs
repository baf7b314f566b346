//! Imports whole files and checks that the result is valid and that every input line is reported.
//!
//! Set `BATON_IMPORT_SAMPLES` to a directory to test its files too.

use std::{
    fs,
    path::{Path, PathBuf},
};

use baton_config::ClusterKey;
use baton_import::{
    ImportOptions, Imported, keepalived, pacemaker,
    report::{Report, SourceLine},
};

fn options() -> ImportOptions {
    let machine = |text: &str| text.parse().expect("a machine");
    ImportOptions {
        nodes: vec![machine("lb1=10.99.0.1"), machine("lb2=10.99.0.2")],
        arbiters: vec![machine("arb=10.99.0.3")],
        ..ImportOptions::default()
    }
}

/// Returns the sample files of one kind, from the project and from `BATON_IMPORT_SAMPLES`.
fn samples(kind: &str, extension: &str) -> Vec<PathBuf> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples");
    let others = std::env::var_os("BATON_IMPORT_SAMPLES").map(PathBuf::from);
    let mut files: Vec<PathBuf> = [Some(own), others]
        .into_iter()
        .flatten()
        .filter_map(|dir| fs::read_dir(dir.join(kind)).ok())
        .flatten()
        .map(|entry| entry.expect("a file").path())
        .filter(|path| path.extension().is_some_and(|e| e == extension))
        .collect();
    files.sort();
    assert!(!files.is_empty());
    files
}

/// Checks that the generated configuration is valid without edits.
fn validate(file: &Path, imported: &Imported) -> Result<(), String> {
    let key = ClusterKey::from_bytes([1; 32]);
    match baton_config::check_text(
        Path::new("baton.toml"),
        &imported.toml,
        Some("lb1"),
        &key,
        baton_resources::parsers(),
    ) {
        Ok(loaded) => {
            let warnings = loaded.warnings.map(|w| format!("{}: {w:#}", file.display()));
            warnings.iter().for_each(|warning| println!("{warning}"));
            Ok(())
        }
        Err(diagnostics) => Err(format!("{}: {diagnostics:#}\n{}", file.display(), imported.toml)),
    }
}

/// Returns whether a keepalived.conf line has anything besides comments and braces.
fn has_keepalived_statement(line: &str) -> bool {
    line.split(['#', '!']).next().unwrap_or_default().chars().any(|c| !c.is_whitespace() && !"{}".contains(c))
}

/// Returns whether an XML element starts on this line.
fn has_xml_element(line: &str) -> bool {
    line.match_indices('<').any(|(at, _)| line[at + 1..].starts_with(|c: char| c.is_alphabetic()))
}

/// Returns the non-empty lines of a file that are missing from the report.
fn unreported_lines(file: &Path, report: &mut Report, has_something: fn(&str) -> bool) -> Vec<String> {
    let bytes = fs::read(file).expect("a file");
    let number = report.add_file(&file.display().to_string());
    let text = String::from_utf8_lossy(&bytes);
    let unreported_lines = text
        .lines()
        .enumerate()
        .filter(|(n, line)| has_something(line) && !report.contains(SourceLine { file: number, line: n + 1 }));
    unreported_lines.map(|(n, line)| format!("{}:{}: {line}", file.display(), n + 1)).collect()
}

#[test]
fn keepalived_samples_are_valid_and_fully_reported() {
    let mut failures = Vec::new();
    for file in samples("keepalived", "conf") {
        let source = keepalived::Source { machine: Some("lb1".to_owned()), path: file.clone() };
        match keepalived::import(&[source], &options()) {
            Ok(mut imported) => {
                failures.extend(validate(&file, &imported).err());
                failures.extend(unreported_lines(&file, &mut imported.report, has_keepalived_statement));
            }
            Err(error) => failures.push(format!("{}: {error}", file.display())),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn cib_samples_are_valid_and_fully_reported() {
    let mut failures = Vec::new();
    for file in samples("pacemaker", "xml") {
        match pacemaker::import(&file, &options()) {
            Ok(mut imported) => {
                failures.extend(validate(&file, &imported).err());
                failures.extend(unreported_lines(&file, &mut imported.report, has_xml_element));
            }
            Err(error) => failures.push(format!("{}: {error}", file.display())),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
