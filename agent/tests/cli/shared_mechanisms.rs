//! Finds copies of shared mechanisms in the agent's source, where clippy has no function to ban.

use std::{
    fs,
    path::{Path, PathBuf},
};

struct Mechanism {
    /// The path of the implementation below `agent/`, or the beginning of that path.
    home: &'static str,
    helper: &'static str,
    is_copy: fn(&str) -> bool,
    /// Lines that must be reported.
    examples: &'static [&'static str],
}

const MECHANISMS: [Mechanism; 8] = [
    Mechanism {
        home: "host/src/tasks.rs",
        helper: "baton_host::tasks",
        is_copy: |line| contains_any(line, &["tokio::spawn(", "task::spawn"]),
        examples: &["tokio::spawn(work)", "use tokio::task::spawn_blocking;"],
    },
    Mechanism {
        home: "cluster/src/exchange.rs",
        helper: "baton_cluster::exchange::Exchange",
        is_copy: |line| contains_any(line, &["last_number:", "next_number:", "_number.fetch_add"]),
        examples: &["last_number: u64,", "self.request_number.fetch_add(1, Relaxed)"],
    },
    Mechanism {
        home: "types/src/backoff.rs",
        helper: "baton_cluster::backoff::Backoff",
        is_copy: doubles_a_delay,
        examples: &[
            "MAX.min(2 * before.delay)",
            "(*pause * 2).min(MAX)",
            "wait *= 2;",
            "self.gap = MAX.min(2 * self.gap);",
            "MIN << self.attempts",
        ],
    },
    Mechanism {
        home: "config/src/parse/duration.rs",
        helper: "baton_config::duration",
        is_copy: |line| contains_any(line, &["\"ms\" =>", "\"ms\" |", "suffix(\"ms\")", "}ms\"", "}m {", "} min {"]),
        examples: &["\"ms\" | \"msec\" => 1,", "format!(\"{ms}ms\")"],
    },
    Mechanism {
        home: "host/src/lib.rs",
        helper: "baton_host::lock",
        is_copy: |line| line.contains(".lock().unwrap_or_else("),
        examples: &["self.0.lock().unwrap_or_else(PoisonError::into_inner)"],
    },
    Mechanism {
        home: "host/src/url.rs",
        helper: "baton_host::url",
        is_copy: |line| contains_any(line, &["\"://\"", "\"http://\"", "\"https://\""]),
        examples: &["url.split_once(\"://\")", "url.starts_with(\"https://\")"],
    },
    Mechanism {
        home: "host/src/secrets",
        helper: "baton_host::secrets",
        is_copy: |line| {
            contains_any(
                line,
                &["\"[removed]\"", "[redacted]", "\"***", "\"*\".repeat", "contains(\"pass", "PRIVATE KEY"],
            )
        },
        examples: &["text.replace(secret, \"[removed]\")", "name.contains(\"password\")"],
    },
    Mechanism {
        home: "host/src/wrap.rs",
        helper: "baton_host::wrap",
        is_copy: |line| {
            contains_any(line, &["line.len() + ", "line.chars().count() + "]) && line.to_lowercase().contains("width")
        },
        examples: &["if line.len() + 1 + word.len() > WIDTH {"],
    },
];

fn contains_any(line: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| line.contains(pattern))
}

/// Returns whether a line doubles something that is named like a delay, assigns twice a variable to
/// that variable, or shifts by a number of failures.
fn doubles_a_delay(line: &str) -> bool {
    let line = line.replace(".saturating_mul(2)", " * 2").replace(" *= 2", " * 2");
    let is_separator = |c: char| !c.is_alphanumeric() && !"_.*=".contains(c);
    let tokens: Vec<&str> = line.split(is_separator).filter(|token| !token.is_empty()).collect();
    let is_doubled = |three: &[&str]| match *three {
        ["2", "*", name] | [name, "*", "2"] => {
            contains_any(name, &["delay", "pause", "backoff", "retry", "wait"]) || tokens.starts_with(&[name, "="])
        }
        _ => false,
    };
    let exponent =
        line.split_once(" << ").or_else(|| line.split_once(".pow(")).and_then(|(_, rest)| rest.split(' ').next());
    let is_shifted = exponent.is_some_and(|name| contains_any(name, &["attempts", "failures", "retries"]));
    is_shifted || tokens.windows(3).any(is_doubled)
}

/// Returns the Rust files below a directory, except those of tests.
pub fn source_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.ends_with("tests") || path.ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            files.extend(source_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

#[test]
fn shared_mechanisms_are_not_copied() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut copies = Vec::new();
    for path in source_files(root) {
        let name = path.strip_prefix(root).unwrap().to_str().unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let code = text.lines().take_while(|line| *line != "mod tests {").zip(1..);
        for (line, number) in code.filter(|(line, _)| !line.trim_start().starts_with("//")) {
            let copied = MECHANISMS.iter().filter(|m| !name.starts_with(m.home) && (m.is_copy)(line));
            copies
                .extend(copied.map(|m| format!("agent/{name}:{number}: use {} instead of: {}", m.helper, line.trim())));
        }
    }
    assert!(copies.is_empty(), "\n{}", copies.join("\n"));
}

#[test]
fn typical_copies_are_recognized() {
    for mechanism in MECHANISMS {
        mechanism.examples.iter().for_each(|line| assert!((mechanism.is_copy)(line), "{line}"));
    }
}

/// The code that handles resources of every kind, and must reach them through the registry.
const INDEPENDENT_OF_KINDS: [&str; 4] =
    ["api/src/control", "serving/src/executor", "serving/src/node/", "serving/src/stacks.rs"];

/// Returns the words of all paths and imports that begin with `baton_resources::`.
fn names_from_resources(code: &str) -> Vec<&str> {
    let paths = code.split("baton_resources::").skip(1).filter_map(|rest| rest.split([';', '(']).next());
    paths.flat_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_')).collect()
}

#[test]
fn general_code_imports_no_particular_resource_kind() {
    assert!(names_from_resources("use baton_resources::{\n    Notifier,\n    ocf::Peers,\n};").contains(&"ocf"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let is_kind = |name: &str| !name.is_empty() && root.join("resources/src/kinds").join(name).is_dir();
    assert!(is_kind("ocf"));
    for path in source_files(root) {
        let file = path.strip_prefix(root).unwrap().to_str().unwrap();
        if INDEPENDENT_OF_KINDS.iter().any(|prefix| file.starts_with(prefix)) {
            let code = fs::read_to_string(&path).unwrap();
            let kind = names_from_resources(&code).into_iter().find(|name| is_kind(name));
            assert_eq!(kind, None, "agent/{file} must use the registry of kinds");
        }
    }
}

#[test]
fn the_core_thread_reads_no_unbounded_channel() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for path in ["serving/src/node", "serving/src/network"].into_iter().flat_map(|dir| source_files(&root.join(dir))) {
        let code = fs::read_to_string(&path).unwrap();
        let is_unbounded = contains_any(&code, &["unbounded_channel", "UnboundedReceiver", "mpsc::channel()"]);
        assert!(!is_unbounded, "{} must use `NodeHandle` or a bounded channel", path.display());
    }
}

#[test]
fn imports_point_down() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for path in source_files(&root) {
        let above: &[&str] = match path.strip_prefix(&root).unwrap().iter().next().unwrap().to_str().unwrap() {
            "lib.rs" | "startup" => &[],
            "observe" => &["startup::"],
            _ => &["startup::", "observe::"],
        };
        assert!(!contains_any(&fs::read_to_string(&path).unwrap(), above), "{} uses one of {above:?}", path.display());
    }
}

#[test]
fn every_thread_of_the_agent_is_a_declared_worker() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for path in ["src", "serving/src"].into_iter().flat_map(|dir| source_files(&root.join(dir))) {
        let text = fs::read_to_string(&path).unwrap();
        let starts_one = contains_any(text.split("mod tests {").next().unwrap(), &["thread::Builder", "thread::spawn"]);
        assert!(!starts_one || path.ends_with("startup/threads.rs"), "{} must use baton_host::workers", path.display());
    }
}
