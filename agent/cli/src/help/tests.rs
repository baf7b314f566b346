use std::{env, fs, path::Path};

use clap::{Command, Parser as _, error::ErrorKind};

use super::{OTHER, SECTIONS, WIDTH, examples, for_terminal, markdown, sections, visible};
use crate::{Cli, definition};
use baton_joining::token::Token;

/// Every visible command with its path, such as `baton group show`.
fn commands() -> Vec<(String, Command)> {
    let mut found = vec![("baton".to_owned(), definition())];
    let mut next = 0;
    while let Some((path, command)) = found.get(next).cloned() {
        found.extend(visible(&command).map(|sub| (format!("{path} {}", sub.get_name()), sub.clone())));
        next += 1;
    }
    found
}

fn help(line: &str) -> String {
    let error = for_terminal(definition()).try_get_matches_from(line.split(' ')).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
    error.to_string()
}

/// The parsed command line, in a form that can be compared.
fn parsed(line: &str) -> String {
    format!("{:?}", Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}")))
}

fn token() -> String {
    Token::new(vec![[10, 0, 0, 1].into()], 7421).unwrap().to_string()
}

#[test]
fn every_visible_command_is_listed_under_a_heading() {
    let (root, text) = (definition(), help("baton --help"));
    assert!(sections(&root).iter().all(|(heading, _)| *heading != OTHER), "add the new command to SECTIONS");
    for name in SECTIONS.iter().flat_map(|(_, names)| *names) {
        assert!(visible(&root).any(|command| command.get_name() == *name), "{name} is not a command");
    }
    for command in root.get_subcommands() {
        let is_listed = text.contains(&format!("\n  {}  ", command.get_name()));
        assert_eq!(is_listed, !command.is_hide_set(), "{}\n{text}", command.get_name());
    }
    assert!(text.contains("--config <FILE>") && text.contains("--version") && text.contains("Exit codes:"), "{text}");
}

#[test]
fn every_help_screen_has_examples_and_fits_the_width() {
    for (path, command) in commands() {
        assert!(command.get_about().is_some(), "{path} has no summary");
        for arg in command.get_arguments() {
            assert!(arg.get_help().is_some(), "{path}: {} has no description", arg.get_id());
        }
        for flag in ["-h", "--help"] {
            let text = help(&format!("{path} {flag}"));
            assert!(text.contains("\nExamples:\n  # "), "add {path} to examples.txt\n{text}");
            assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        }
    }
}

#[test]
fn every_example_parses_and_shows_its_command() {
    let commands = commands();
    assert_eq!(examples::EXAMPLES.split("\n\n").count(), commands.len(), "examples.txt has one entry per command");
    for (path, _) in commands {
        let text = examples::lines(&path).join("\n").replace("\\\n", "").replace("TOKEN", &token());
        let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert!(lines.iter().any(|line| line.starts_with(&path)), "{path} has no example of its own");
        for line in lines {
            parsed(line);
        }
    }
}

#[test]
fn released_names_mean_the_same_as_the_standard_names() {
    let join = format!("cluster join {}", token());
    for (released, standard) in [
        ("restart --within 5s --exit", "restart --timeout 5s --exit"),
        ("reload --within 5s", "reload --timeout 5s"),
        ("clear web", "unban web"),
        ("voter replace lb2 lb3", "member replace lb2 lb3"),
        ("move web lb2 --within 5s", "switchover web lb2 --timeout 5s"),
        ("standby lb1 --force", "drain lb1 --force"),
        ("cluster init --within 5s --front eth0", "cluster init --timeout 5s --interface eth0"),
        ("cluster init --node a=10.0.0.1,front=eth0", "cluster init --node a=10.0.0.1,interface=eth0"),
        ("import pacemaker - --node a=10.0.0.1,front=eth0", "import pacemaker - --node a=10.0.0.1,interface=eth0"),
        (&format!("{join} --front eth0"), &format!("{join} --interface eth0")),
    ] {
        assert_eq!(parsed(&format!("baton {released}")), parsed(&format!("baton {standard}")));
    }
}

#[test]
fn hidden_commands_still_parse() {
    for line in ["drbd-fence-peer", "keeper", "supervise 0 /bin/true", "shutdown-order stop", "agent --check"] {
        parsed(&format!("baton {line}"));
    }
}

#[test]
fn the_version_includes_the_commit() {
    assert_eq!(definition().render_version(), format!("baton {}\n", baton_host::version::full()));
}

#[test]
fn the_command_reference_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let generated = markdown::render(&definition());
    if env::var_os("BATON_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&file, &generated).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap_or_default() == generated,
        "docs/reference/cli.md is out of date; run `BATON_UPDATE_DOCS=1 cargo test -p baton-cli` to regenerate it"
    );
}
