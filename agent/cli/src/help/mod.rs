//! The layout of `--help`: commands under headings, examples, and lines that fit 100 columns.

mod examples;
#[cfg(test)]
mod markdown;
#[cfg(test)]
mod tests;

use clap::{Arg, Command, builder::StyledStr};

use crate::exit;
use baton_host::wrap::wrap;

/// The heading of the options that every command accepts.
pub(super) const GLOBAL_OPTIONS: &str = "Global options";

/// The maximum length of a line.
const WIDTH: usize = 100;

/// The headings of `baton --help`, with their commands. A command that is missing here is listed
/// under [`OTHER`].
const SECTIONS: [(&str, &[&str]); 5] = [
    ("Setup", &["cluster", "import", "cutover", "doctor", "agent", "unload"]),
    ("Monitoring", &["status", "top", "explain", "events", "timeline", "report", "alert"]),
    ("Groups and resources", &["move", "ban", "unban", "group", "resource", "drill"]),
    ("Nodes and members", &["standby", "online", "maintenance", "member", "fence"]),
    ("Configuration and keys", &["check", "config", "plan", "reload", "restart", "key", "keygen"]),
];
const OTHER: &str = "Other commands";

/// Adds the examples to every command, and the exit codes to the top-level one.
pub(super) fn with_examples(root: Command) -> Command {
    fn add(command: Command, path: &str) -> Command {
        let command = command.mut_subcommands(|sub| {
            let path = format!("{path} {}", sub.get_name());
            add(sub, &path)
        });
        let lines: Vec<String> = examples::lines(path).iter().map(|line| format!("  {line}")).collect();
        let mut paragraphs = Vec::new();
        if !lines.is_empty() {
            paragraphs.push(format!("Examples:\n{}", lines.join("\n")).replace("\n  \n", "\n\n"));
        }
        if path == "baton" {
            paragraphs.push(exit::HELP.to_owned());
        }
        if paragraphs.is_empty() { command } else { command.after_help(paragraphs.join("\n\n")) }
    }
    add(root, "baton")
}

/// Wraps all text and groups the commands. The man pages use the definition without this step.
pub(super) fn for_terminal(root: Command) -> Command {
    let style = *root.get_styles().get_header();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    let column = visible(&root).map(|command| command.get_name().len()).max().unwrap_or(0);
    for (heading, commands) in sections(&root) {
        template += &format!("\n{style}{heading}:{style:#}\n");
        for command in commands {
            let summary =
                wrap(&summary(command), WIDTH - column - 4, 0).replace('\n', &format!("\n{}", " ".repeat(column + 4)));
            template += &format!("  {:column$}  {summary}\n", command.get_name());
        }
    }
    template += &format!("\n{style}Options:{style:#}\n{{options}}\n\n");
    template += "Run `baton COMMAND --help` for the options and examples of a command.{after-help}";
    wrapped(root).help_template(template)
}

/// Wraps the description and the arguments of a command and of its subcommands.
fn wrapped(command: Command) -> Command {
    // clap aligns descriptions after the longest " -x, --name <VALUE> ". The global options are as
    // long as this one.
    let longest = command.get_arguments().map(|arg| synopsis(arg).len()).fold("--config <FILE>".len(), usize::max);
    let width = WIDTH - longest - "  -x,   ".len();
    let paragraphs: Vec<String> = description(&command).iter().map(|text| wrap(text, WIDTH, 0)).collect();
    let template = format!("{}\n\n{{usage-heading}} {{usage}}\n\n{{all-args}}{{after-help}}", paragraphs.join("\n\n"));
    command.long_about(None).help_template(template).mut_subcommands(wrapped).mut_args(|arg| {
        // A global option also appears beside the longer options of subcommands.
        let width = if arg.is_global_set() { WIDTH - 40 } else { width };
        // clap appends the aliases to the last line.
        let aliases = arg.get_visible_aliases().unwrap_or_default();
        let reserved: usize = aliases.iter().map(|alias| " [aliases: --]".len() + alias.len()).sum();
        let text = wrap(&explanation(&arg), width - reserved, 0);
        let takes_values = arg.get_action().takes_values();
        arg.help(text).long_help(None).hide_default_value(takes_values).hide_possible_values(takes_values)
    })
}

/// The subcommands that users can see.
fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

/// The visible top-level commands, by heading.
fn sections(root: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let heading = |command: &Command| {
        SECTIONS.iter().find(|(_, names)| names.contains(&command.get_name())).map_or(OTHER, |(heading, _)| heading)
    };
    let headings = SECTIONS.iter().map(|(heading, _)| *heading).chain([OTHER]);
    let sections = headings.map(|name| (name, visible(root).filter(|c| heading(c) == name).collect::<Vec<_>>()));
    sections.filter(|(_, commands)| !commands.is_empty()).collect()
}

/// The one-line description of a command, with its aliases.
fn summary(command: &Command) -> String {
    let aliases: Vec<String> = command.get_visible_aliases().map(|alias| format!(" (alias: {alias})")).collect();
    plain(command.get_about()) + &aliases.concat()
}

/// The paragraphs that describe a command.
fn description(command: &Command) -> Vec<String> {
    plain(command.get_long_about().or(command.get_about())).split("\n\n").map(str::to_owned).collect()
}

/// An argument as it is typed, such as `--timeout <TIME>` or `<GROUP>`.
fn synopsis(arg: &Arg) -> String {
    let names = if arg.get_action().takes_values() { arg.get_value_names().unwrap_or_default() } else { &[] };
    let (open, close) = if arg.is_positional() && !arg.is_required_set() { ('[', ']') } else { ('<', '>') };
    let values = names.iter().map(|name| format!("{open}{name}{close}"));
    let words: Vec<String> = arg.get_long().map(|long| format!("--{long}")).into_iter().chain(values).collect();
    let repeats = arg.is_positional() && matches!(arg.get_action(), clap::ArgAction::Append);
    words.join(" ") + if repeats { "..." } else { "" }
}

/// The description of an argument, with its default and its possible values.
fn explanation(arg: &Arg) -> String {
    let mut text = plain(arg.get_long_help().or(arg.get_help()));
    if !arg.get_action().takes_values() {
        return text;
    }
    if let [default] = arg.get_default_values() {
        text += &format!(" [default: {}]", default.to_string_lossy());
    }
    let values: Vec<String> = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if !values.is_empty() {
        text += &format!(" [possible values: {}]", values.join(", "));
    }
    text
}

fn plain(text: Option<&StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}
