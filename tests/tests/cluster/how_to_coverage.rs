//! Checks that a test runs each shell block of the how-to pages, unless the block is listed here.
//!
//! agent/tests/cli validates the TOML blocks and parses the `baton` commands of all pages, including
//! those in the listed blocks.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};

use super::page;

/// The sources that run the shell blocks of the pages that they include.
const RUNNERS: [&str; 9] = [
    include_str!("../deployments/confined.rs"),
    include_str!("../deployments/image.rs"),
    include_str!("how_to.rs"),
    include_str!("how_to_setups.rs"),
    include_str!("../announce/routed.rs"),
    include_str!("../imported/pacemaker_cutover.rs"),
    include_str!("../migration/cutover.rs"),
    include_str!("../storage_guides.rs"),
    include_str!("../../src/databases/engine.rs"),
];

/// The blocks that no test runs as printed: the page, and a text from each block.
const EXEMPT: &[(&str, &[&str])] = &[
    // The lab already has these packages.
    ("fencing", &["apt-get install"]),
];

/// Fails if one of the blocks that were not run is missing from [`EXEMPT`].
pub fn ensure_only_exempt_blocks_remain(name: &str, remaining: &[String]) -> Result<()> {
    for block in remaining {
        let is_exempt =
            EXEMPT.iter().any(|(page, texts)| *page == name && texts.iter().any(|text| block.contains(text)));
        ensure!(is_exempt, "no test runs this block of {name}.md; run it in how_to.rs, or add it to EXEMPT:\n{block}");
    }
    Ok(())
}

#[test]
fn every_shell_block_is_run_or_exempt() -> Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/how-to");
    for entry in fs::read_dir(&directory)? {
        let path = entry?.path();
        let name = path.file_stem().and_then(|name| name.to_str()).context("invalid file name")?;
        let text = fs::read_to_string(&path)?;
        ensure!(page::blocks(&text, &["", "bash", "shell", "console"]).is_empty(), "{name}.md: mark commands as `sh`");
        if !RUNNERS.iter().any(|source| source.contains(&format!("/docs/how-to/{name}.md\")"))) {
            ensure_only_exempt_blocks_remain(name, &page::blocks(&text, &["sh"]))?;
        }
    }
    for (name, texts) in EXEMPT {
        let blocks = page::blocks(&fs::read_to_string(directory.join(format!("{name}.md")))?, &["sh"]);
        for text in *texts {
            ensure!(
                blocks.iter().any(|block| block.contains(text)),
                "{name}.md has no `{text}`; remove it from EXEMPT"
            );
        }
    }
    Ok(())
}
