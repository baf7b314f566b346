//! Extracts the code blocks from a page of the manual.

use anyhow::{Context, Result};

pub const QUICK_START: &str = include_str!("../../docs/getting-started/quick-start.md");
pub const TUTORIAL: &str = include_str!("../../docs/getting-started/haproxy-pair.md");

/// Returns the blocks in one of `languages`, without the indentation that they have in a list.
pub fn blocks(page: &str, languages: &[&str]) -> Vec<String> {
    let (mut lines, mut found) = (page.lines(), Vec::new());
    while let Some(line) = lines.next() {
        let Some((indent, language)) = line.split_once("```") else { continue };
        let body = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = body.flat_map(|line| [line.strip_prefix(indent).unwrap_or(line), "\n"]).collect();
        if languages.contains(&language) {
            found.push(block);
        }
    }
    found
}

/// Splits a shell block into the machines of its first line, such as `# On lb1 and lb2:`, and its
/// commands.
pub fn machines_and_script(block: &str) -> Result<(Vec<&str>, &str)> {
    let parts = block.strip_prefix("# On ").and_then(|rest| rest.split_once(":\n"));
    let (names, script) = parts.with_context(|| format!("no machines named in {block}"))?;
    Ok((names.split([' ', ',']).filter(|word| !["", "and", "a", "the"].contains(word)).collect(), script))
}

/// The commands, configuration and firewall rules of a page that a test has not used yet.
pub struct Page {
    remaining: Vec<String>,
}

impl Page {
    pub fn new(page: &str) -> Self {
        Self { remaining: blocks(page, &["sh", "toml", "nft"]) }
    }

    /// Returns only the shell blocks.
    pub fn commands(page: &str) -> Self {
        Self { remaining: blocks(page, &["sh"]) }
    }

    /// Removes and returns the first block that contains `text`.
    pub fn take(&mut self, text: &str) -> Result<String> {
        let index = self.remaining.iter().position(|block| block.contains(text));
        Ok(self.remaining.remove(index.with_context(|| format!("the page has no further `{text}`"))?))
    }

    pub fn remaining(&self) -> &[String] {
        &self.remaining
    }
}
