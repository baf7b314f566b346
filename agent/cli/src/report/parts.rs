//! The parts of a report: what the agent says, and what the machine does. A part that cannot be had says why instead.

use std::{
    fmt::Write as _,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    path::Path,
    process::Command,
};

use super::super::{client::Client, table};
use baton_api::{
    protocol::{Request, Response},
    status::StatusReport,
};
use baton_netlink::{RequestSocket, address, link};

/// How much of a log file's end is taken, in bytes.
const LOG_BYTES: u64 = 4 << 20;
/// How many lines of the journal.
const LOG_LINES: &str = "5000";
/// Programs that show what Baton's own netlink does not. Where one is missing, the report says so.
const PROGRAMS: [(&str, &[&str]); 8] = [
    ("uname.txt", &["uname", "-a"]),
    ("addresses.txt", &["ip", "address"]),
    ("links.txt", &["ip", "-details", "-statistics", "link"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("rules.txt", &["ip", "rule"]),
    ("neighbours.txt", &["ip", "neighbour"]),
    ("programs.txt", &["bpftool", "net"]),
    (
        "journal.txt",
        &["journalctl", "--unit", "baton", "--lines", LOG_LINES, "--no-pager", "--output", "short-precise"],
    ),
];

/// A file of the report: its name and its text.
pub(super) type Part = (String, String);

/// What the agent on this machine tells, if one answers.
pub(super) fn of_agent(client: Result<Client, String>) -> Vec<Part> {
    let mut client = match client {
        Ok(client) => client,
        Err(why) => return vec![("status.txt".into(), format!("{why}\n"))],
    };
    let mut parts = Vec::new();
    let status = client.status();
    match &status {
        Ok(status) => {
            parts.push(("status.txt".into(), table::render(status)));
            parts.push(("status.json".into(), pretty(status)));
        }
        Err(error) => parts.push(("status.txt".into(), format!("{error}\n"))),
    }
    parts.push(("events.jsonl".into(), events(&mut client)));
    parts.push(("metrics.txt".into(), metrics(&mut client)));
    if let Ok(status) = &status {
        parts.push(("explanations.txt".into(), explanations(&mut client, status)));
    }
    parts
}

fn pretty(value: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(value).unwrap_or_else(|error| error.to_string())
}

fn events(client: &mut Client) -> String {
    let mut text = String::new();
    if let Err(error) = client.ask(&Request::Events { follow: false, since: 0 }) {
        return format!("{error}\n");
    }
    loop {
        match client.hear() {
            Ok(Response::Event { event }) => {
                text += &serde_json::to_string(&event).unwrap_or_default();
                text.push('\n');
            }
            Ok(Response::Skipped { .. }) => {}
            Ok(_) => return text,
            Err(error) => return text + &format!("{error}\n"),
        }
    }
}

fn metrics(client: &mut Client) -> String {
    let answer = client.ask(&Request::Metrics {}).and_then(|()| client.hear());
    match answer {
        Ok(Response::Metrics { text }) => text,
        Ok(_) => "unexpected response from the agent\n".to_owned(),
        Err(error) => format!("{error}\n"),
    }
}

/// Why groups are where they are, for those of which there is something to say.
fn explanations(client: &mut Client, status: &StatusReport) -> String {
    let is_separator = |c: char| c.is_whitespace() || "/:;,()`".contains(c);
    let words = || status.warnings.iter().flat_map(|warning| warning.split(is_separator));
    let doubtful = |name: &String| words().any(|word| word == name || word.strip_suffix('.') == Some(name));
    let mut text = String::new();
    for group in status.groups.iter().map(|g| &g.name).filter(|name| doubtful(name)) {
        match client.ask(&Request::Explain { group: group.clone() }).and_then(|()| client.hear()) {
            Ok(Response::Explanation { explanation }) => text += &table::explanation(&explanation),
            Ok(_) => {}
            Err(error) => text += &error.to_string(),
        }
        text += "\n\n";
    }
    text
}

/// Devices and addresses as the kernel names them, also where there is no iproute2; then what the programs say.
pub(super) fn of_machine() -> Vec<Part> {
    let mut parts = vec![("devices.txt".to_owned(), devices())];
    for (name, line) in PROGRAMS {
        let output = Command::new(line[0]).args(&line[1..]).output();
        let text = match output {
            Ok(output) => {
                let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                format!("$ {}\n{}{}", line.join(" "), said(&output.stdout), said(&output.stderr))
            }
            Err(error) => format!("cannot run {}: {error}\n", line[0]),
        };
        parts.push((name.to_owned(), text));
    }
    parts
}

fn devices() -> String {
    let mut text = String::new();
    let found = RequestSocket::open().and_then(|mut socket| {
        for link in link::list(&mut socket)? {
            let addresses = address::list(&mut socket, link.index)?;
            let addresses: Vec<String> = addresses.iter().map(|a| a.ip.to_string()).collect();
            let state = link.complaint().unwrap_or("up");
            // Writing to a String cannot fail.
            _ = writeln!(text, "{} {}: {state}, MTU {}, {}", link.index, link.name, link.mtu, addresses.join(" "));
        }
        Ok(())
    });
    if let Err(error) = found {
        text += &format!("{error}\n");
    }
    text
}

/// The end of a log file, from the beginning of a line on.
pub(super) fn log(path: &Path) -> Part {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let start = file.metadata()?.len().saturating_sub(LOG_BYTES);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(LOG_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        // Half a line could hide half a secret.
        Ok(if start == 0 { text } else { text.split_once('\n').map_or_else(String::new, |(_, rest)| rest.to_owned()) })
    };
    ("log.txt".to_owned(), read().unwrap_or_else(|error| format!("cannot read {}: {error}\n", path.display())))
}
