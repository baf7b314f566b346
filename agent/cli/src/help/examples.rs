//! The examples of each command, for `--help`, the man pages and the command reference.

/// One paragraph per command: its path in brackets, then commented shell commands.
pub(super) const EXAMPLES: &str = include_str!("examples.txt");

/// The example lines of a command such as `baton group show`, with an empty line between two
/// examples.
pub(super) fn lines(path: &str) -> Vec<&'static str> {
    let header = format!("[{path}]\n");
    let text = EXAMPLES.split("\n\n").find_map(|paragraph| paragraph.strip_prefix(&header)).unwrap_or_default();
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.starts_with('#') && !lines.is_empty() {
            lines.push("");
        }
        lines.push(line);
    }
    lines
}
