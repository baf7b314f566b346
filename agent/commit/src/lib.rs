//! Tells the binary from which commit it is built. A build script could do that too, but cargo would then
//! recompile the agent's library after each commit.

#![forbid(unsafe_code)]

use std::{env, path::Path, process::Command};

use proc_macro::TokenStream;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(env::var_os("CARGO_MANIFEST_DIR")?).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns `None` if this source was only unpacked, even inside another project's repository.
fn expression() -> Option<String> {
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let commit = git(&["rev-parse", "--short=10", "HEAD"])?;
    let directory = git(&["rev-parse", "--absolute-git-dir"])?;
    // Cargo watches included files, and the reflog changes with every commit. An unused constant is not linked.
    let files = ["HEAD", "logs/HEAD"].map(|file| format!("{directory}/{file}"));
    let existing = files.iter().filter(|file| Path::new(file).exists());
    let includes: Vec<String> = existing.map(|file| format!("const _: &[u8] = include_bytes!({file:?});")).collect();
    Some(format!("{{ {} {commit:?} }}", includes.concat()))
}

/// Expands to the checked-out commit of the calling package, or to "unknown".
#[proc_macro]
pub fn checked_out(_input: TokenStream) -> TokenStream {
    expression().as_deref().unwrap_or("\"unknown\"").parse().unwrap_or_default()
}
