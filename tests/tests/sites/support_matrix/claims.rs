//! Reads what the tests claim to show. A claim is a comment directly above a test or a site:
//!
//! ```text
//! // Support: SECTION, real: SUBJECT    (or `imitated`)
//! // Tested: What the test exercises.
//! // Not tested: What it leaves out.    (optional)
//! ```

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail, ensure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fidelity {
    Real,
    Imitated,
}

#[derive(Debug)]
pub struct Claim {
    pub section: String,
    pub subject: String,
    pub fidelity: Fidelity,
    pub tested: String,
    pub not_tested: Option<String>,
    pub test: Test,
}

#[derive(Debug)]
pub struct Test {
    /// The name as `cargo xtask test` prints it.
    pub name: String,
    /// The command that runs the test, if no shard does.
    pub command: Option<String>,
}

/// Returns the claims in a directory of test targets. The names of their tests begin with `prefix`.
pub fn in_targets(dir: &Path, prefix: &str) -> Result<Vec<Claim>> {
    let mut claims = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = format!("{prefix}{}", path.file_stem().context("no file name")?.display());
        if path.extension().is_some_and(|extension| extension == "rs") {
            claims.extend(in_module(&path, dir, &name)?);
        } else if path.join("main.rs").exists() {
            claims.extend(in_module(&path.join("main.rs"), &path, &name)?);
        }
    }
    Ok(claims)
}

/// Follows the `mod` lines, so that a file which is not compiled claims nothing.
fn in_module(file: &Path, children: &Path, module: &str) -> Result<Vec<Claim>> {
    let source = fs::read_to_string(file)?;
    let mut claims = parse(&source, module).with_context(|| file.display().to_string())?;
    for child in
        source.lines().filter_map(|line| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';'))
    {
        let dir = children.join(child);
        for file in [dir.with_extension("rs"), dir.join("mod.rs")] {
            if file.exists() {
                claims.extend(in_module(&file, &dir, &format!("{module}::{child}"))?);
            }
        }
    }
    Ok(claims)
}

fn parse(source: &str, module: &str) -> Result<Vec<Claim>> {
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    let mut claims = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        if let Some(header) = line.strip_prefix("// Support: ") {
            let (before, after) = lines.split_at(index + 1);
            let claim = next_test(module, before, after).and_then(|test| parse_claim(header, after, test));
            claims.push(claim.with_context(|| format!("invalid claim in line {}", index + 1))?);
        }
    }
    Ok(claims)
}

fn parse_claim(header: &str, after: &[&str], test: Test) -> Result<Claim> {
    let (section, rest) = header.split_once(", ").context("the section is missing")?;
    let (fidelity, subject) = match rest.split_once(": ") {
        Some(("real", subject)) => (Fidelity::Real, subject),
        Some(("imitated", subject)) => (Fidelity::Imitated, subject),
        _ => bail!("expected `real:` or `imitated:`"),
    };
    let field = |index: usize, label: &str| after.get(index)?.strip_prefix(label).map(str::to_owned);
    Ok(Claim {
        section: section.to_owned(),
        subject: subject.to_owned(),
        fidelity,
        tested: field(0, "// Tested: ").context("`Tested:` is missing")?,
        not_tested: field(1, "// Not tested: "),
        test,
    })
}

/// Returns the test function or the site with which the lines `after` a claim continue.
fn next_test(module: &str, before: &[&str], after: &[&str]) -> Result<Test> {
    let start = after.iter().position(|line| !line.starts_with(['/', '#'])).context("no test follows")?;
    let attributes = &after[..start];
    if let Some((site, _)) = after[start].split_once(" = [") {
        let list = before.iter().rev().find_map(|line| line.strip_prefix("sites! { ")?.strip_suffix(':'));
        return Ok(Test { name: format!("{module}::{}::{site}", list.context("no test follows")?), command: None });
    }
    ensure!(attributes.contains(&"#[test]"), "no test follows");
    let (function, _) = after[start].trim_start_matches("fn ").split_once('(').context("no test follows")?;
    let command = match attributes.iter().find(|line| line.starts_with("#[ignore")) {
        Some(reason) => Some(reason.split('`').nth(1).context("no command runs the ignored test")?.to_owned()),
        None => None,
    };
    Ok(Test { name: format!("{module}::{function}"), command })
}

#[test]
fn a_claim_needs_a_test_that_something_runs() {
    let claim = |item: &str| parse(&format!("// Support: hosts, real: ufw\n// Tested: A reload.\n{item}"), "hosts");
    assert_eq!(claim("#[test]\nfn reloads() {}").unwrap()[0].test.name, "hosts::reloads");
    let ignored = claim("#[test]\n#[ignore = \"run `make`\"]\nfn reloads() {}").unwrap();
    assert_eq!(ignored[0].test.command.as_deref(), Some("make"));
    for item in ["", "fn helper() {}", "\n#[test]\nfn other() {}", "#[test]\n#[ignore]\nfn reloads() {}"] {
        assert!(claim(item).is_err(), "{item}");
    }
}
