//! Generates docs/reference/cli.md from the definition of the command line.

use clap::{Arg, Command};

use super::{WIDTH, description, examples, explanation, plain, sections, synopsis, visible, wrap};
use crate::exit;

const INTRODUCTION: &str = "\
# Command reference

<!-- Generated from agent/cli. Run `BATON_UPDATE_DOCS=1 cargo test -p baton-cli` to update. -->

This page lists every `baton` command. `baton COMMAND --help` and the man pages show the same text.

Most commands talk to the local agent through its control socket. Commands that change the cluster
require root; members of the Unix group `status_group` can run the read-only ones. `agent`, `check`,
`cluster init`, `cluster join`, `doctor`, `import`, `key add`, `key generate` and the `fence`
commands that call a device do not need a running agent. `plan` and `report` use it if it is
reachable.

A `TIME` value is a number with a unit, such as `500ms`, `10s` or `2h`. For the JSON output and the
control socket, see the [API reference](api.md).
";

/// Renders the whole page.
pub(super) fn render(root: &Command) -> String {
    let mut page = INTRODUCTION.to_owned();
    page += "\n## Overview\n";
    for (heading, commands) in sections(root) {
        page += &format!("\n| {heading} | Description |\n| --- | --- |\n");
        for command in commands {
            let name = command.get_name();
            page += &format!("| [`{name}`](#baton-{name}) | {} |\n", plain(command.get_about()));
        }
    }
    page += "\n## Global options\n\n";
    page.extend(root.get_arguments().map(argument));
    page += "- `-h`, `--help`: Print the help of a command.\n";
    page += "- `-V`, `--version`: Print the version and the commit (only without a command).\n";
    page += "\n## Exit codes\n\n| Code | Meaning |\n| --- | --- |\n";
    for (code, meaning) in exit::HELP.lines().skip(1).filter_map(|line| line.trim().split_once("  ")) {
        page += &format!("| {code} | {meaning} |\n");
    }
    for (heading, commands) in sections(root) {
        page += &format!("\n## {heading}\n");
        page.extend(commands.into_iter().map(|command| section(command, "baton")));
    }
    page
}

/// Renders a command and its subcommands.
fn section(command: &Command, parent: &str) -> String {
    let path = format!("{parent} {}", command.get_name());
    let mut text = format!("\n{} {path}\n", "#".repeat(path.split(' ').count() + 1));
    let aliases = command.get_visible_aliases().map(|alias| format!("Alias: `{parent} {alias}`"));
    for paragraph in description(command).into_iter().chain(aliases) {
        text += &format!("\n{}\n", wrap(&sentence(&paragraph), WIDTH, 0));
    }
    if command.has_subcommands() {
        text.extend(visible(command).map(|sub| section(sub, &path)));
        return text;
    }
    let (positionals, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(|arg| !arg.is_hide_set()).partition(|arg| arg.is_positional());
    let usage: Vec<String> = positionals.iter().map(|arg| format!(" {}", synopsis(arg))).collect();
    text +=
        &format!("\n```text\n{path}{}{}\n```\n", if options.is_empty() { "" } else { " [OPTIONS]" }, usage.concat());
    let arguments: String = positionals.into_iter().chain(options).map(argument).collect();
    if !arguments.is_empty() {
        text += &format!("\n{arguments}");
    }
    text + &format!("\nExamples:\n\n```sh\n{}\n```\n", examples::lines(&path).join("\n"))
}

/// Renders an argument as a list item.
fn argument(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    let aliases: Vec<String> = aliases.iter().map(|alias| format!(" (alias: `--{alias}`)")).collect();
    let item = format!("{short}`{}`{}: {}", synopsis(arg), aliases.concat(), sentence(&explanation(arg)));
    format!("- {}\n", wrap(&item, WIDTH - 2, 0).replace('\n', "\n  "))
}

/// Adds the final period, which clap omits.
fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}
