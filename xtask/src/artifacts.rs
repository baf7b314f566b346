//! Finds the executables that cargo has built, from its JSON messages (see "External tools" in the
//! Cargo reference).

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context, Result, bail};

use crate::run::cargo;

/// An executable that cargo has built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executable {
    /// The name of the target. For a test, this is the name of its file.
    pub name: String,
    /// The root source file of the target.
    pub source: PathBuf,
    /// The path of the executable.
    pub file: PathBuf,
}

/// Runs cargo and returns the executables that it built.
pub fn build(subcommand: &str, arguments: &[&str]) -> Result<Vec<Executable>> {
    eprintln!("+ cargo {subcommand} {}", arguments.join(" "));
    let output = cargo(subcommand)
        .args(arguments)
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    if !output.status.success() {
        bail!("cargo {subcommand} {} failed ({})", arguments.join(" "), output.status);
    }
    let messages = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(messages.lines().filter_map(parse_artifact).collect())
}

/// Returns the executable that a cargo message describes, if any.
fn parse_artifact(message: &str) -> Option<Executable> {
    let message: serde_json::Value = serde_json::from_str(message).ok()?;
    let target = message.get("target")?;
    Some(Executable {
        name: target.get("name")?.as_str()?.to_owned(),
        source: target.get("src_path")?.as_str()?.into(),
        file: message.get("executable")?.as_str()?.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executables_are_found_in_cargo_messages() {
        let messages = [
            r#"{"reason":"compiler-artifact","target":{"name":"heartbeats","src_path":"/s.rs"},"executable":"/t/heartbeats-1"}"#,
            r#"{"reason":"compiler-artifact","target":{"name":"serde","src_path":"/s.rs"},"executable":null}"#,
            r#"{"reason":"build-finished","success":true}"#,
            "no message",
        ];
        let found: Vec<_> = messages.into_iter().filter_map(parse_artifact).collect();
        let expected = Executable { name: "heartbeats".into(), source: "/s.rs".into(), file: "/t/heartbeats-1".into() };
        assert_eq!(found, [expected]);
    }
}
