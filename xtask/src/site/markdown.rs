//! Adapts the text of a page to MkDocs.

use anyhow::Result;

use super::paths;

/// Replaces the target of each link within the repository, except in code blocks.
pub fn rewrite_links(page: &str, mut rewrite: impl FnMut(&str) -> Result<String>) -> Result<String> {
    let mut output = String::new();
    let mut in_code = false;
    for mut rest in page.split_inclusive('\n') {
        in_code ^= is_fence(rest);
        while !in_code
            && let Some((before, link)) = rest.split_once("](")
            && let Some((target, after)) = link.split_once(')')
        {
            let target = if paths::is_external(target) { target.to_owned() } else { rewrite(target)? };
            output.push_str(&format!("{before}]({target})"));
            rest = after;
        }
        output.push_str(rest);
    }
    Ok(output)
}

/// Indents lists by four spaces per level, and puts an empty line before each item.
///
/// CommonMark aligns an item's contents with its first word. MkDocs would end such a list at its
/// first code block or nested list.
pub fn indent_lists(page: &str) -> String {
    let mut output = String::new();
    // The column at which the contents of each open item begin, outermost first.
    let mut columns: Vec<usize> = Vec::new();
    let mut in_code = false;
    for line in page.lines() {
        let text = line.trim_start_matches(' ');
        if text.is_empty() {
            output.push('\n');
            continue;
        }
        let indent = line.len() - text.len();
        let in_paragraph = columns.last().is_none_or(|&column| column <= indent) && !output.ends_with("\n\n");
        columns.retain(|&column| column <= indent);
        let new_indent = 4 * columns.len() + indent - columns.last().unwrap_or(&0);
        in_code ^= is_fence(text);
        if !in_code && let Some(width) = marker_width(text, in_paragraph) {
            columns.push(indent + width);
            output.push('\n');
        }
        output.push_str(&format!("{}{text}\n", " ".repeat(new_indent)));
    }
    output
}

/// Returns the width of the list marker and its space, if `text` begins an item.
fn marker_width(text: &str, in_paragraph: bool) -> Option<usize> {
    let (marker, _) = text.split_once(' ')?;
    let is_number = marker.strip_suffix('.').is_some_and(|number| number.parse::<u32>().is_ok());
    // In a paragraph, a number other than 1 is the end of a wrapped sentence.
    let is_item = matches!(marker, "-" | "*" | "1.") || (is_number && !in_paragraph);
    is_item.then_some(marker.len() + 1)
}

fn is_fence(line: &str) -> bool {
    line.trim_start().starts_with("```")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_links_and_code_are_not_rewritten() {
        let page = "[a](a.md), [b](https://example.org)\n```\n[c](c.md)\n```\n";
        let rewritten = rewrite_links(page, |link| Ok(format!("../{link}"))).unwrap();
        assert_eq!(rewritten, page.replace("a.md", "../a.md"));
    }

    #[test]
    fn code_in_a_step_keeps_its_relative_indentation() {
        let page = "1. Add:\n   ```\n   a:\n     - b\n   ```\n2. Check:\n   - this\n";
        let expected = "\n1. Add:\n    ```\n    a:\n      - b\n    ```\n\n2. Check:\n\n    - this\n";
        assert_eq!(indent_lists(page), expected);
    }

    #[test]
    fn a_number_that_ends_a_sentence_begins_no_list() {
        let page = "Open port\n7420. Then continue.\n";
        assert_eq!(indent_lists(page), page);
    }
}
