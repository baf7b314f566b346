//! Collects the files of a support bundle from the agent and the host. A file whose data is
//! unavailable contains the error instead.

use std::{
    fmt::Write as _,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    path::Path,
    process::Command,
};

use super::super::{client::Client, table};
use baton_api::{
    health::Health,
    protocol::{Request, Response},
    status::StatusReport,
};
use baton_netlink::{RequestSocket, address, link};

/// The number of bytes taken from the end of a log file.
const LOG_BYTES: u64 = 4 << 20;
/// The number of lines taken from the journal.
const LOG_LINES: &str = "5000";
/// Commands whose output is included, by file name. A missing command is noted in its file.
const COMMANDS: [(&str, &[&str]); 8] = [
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

/// The name and the contents of a file in the bundle.
pub(super) type Part = (String, String);

/// Collects the status, events, metrics and explanations from the local agent, if it is reachable.
pub(super) fn collect_from_agent(client: Result<Client, String>) -> Vec<Part> {
    let mut client = match client {
        Ok(client) => client,
        Err(error) => return vec![("status.txt".into(), format!("{error}\n"))],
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
    if let Err(error) = client.send(&Request::Events { follow: false, since: 0 }) {
        return format!("{error}\n");
    }
    loop {
        match client.receive() {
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
    let response = client.send(&Request::Metrics {}).and_then(|()| client.receive());
    match response {
        Ok(Response::Metrics { text }) => text,
        Ok(_) => "unexpected response from the agent\n".to_owned(),
        Err(error) => format!("{error}\n"),
    }
}

/// Explains the placement of each group that has a problem.
fn explanations(client: &mut Client, status: &StatusReport) -> String {
    let health = Health::evaluate(status);
    let has_warning = |name: &String| {
        health.problems_of(name).next().is_some() || status.risks.iter().any(|risk| risk.groups.contains(name))
    };
    let mut text = String::new();
    for group in status.groups.iter().map(|g| &g.name).filter(|name| has_warning(name)) {
        match client.send(&Request::Explain { group: group.clone() }).and_then(|()| client.receive()) {
            Ok(Response::Explanation { explanation }) => text += &table::explanation(&explanation),
            Ok(_) => {}
            Err(error) => text += &error.to_string(),
        }
        text += "\n\n";
    }
    text
}

/// Collects the interfaces and addresses through netlink, which works without iproute2, and the
/// output of [`COMMANDS`].
pub(super) fn collect_from_host() -> Vec<Part> {
    let mut parts = vec![("devices.txt".to_owned(), interfaces())];
    for (name, line) in COMMANDS {
        let output = Command::new(line[0]).args(&line[1..]).output();
        let text = match output {
            Ok(output) => {
                let decode = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                format!("$ {}\n{}{}", line.join(" "), decode(&output.stdout), decode(&output.stderr))
            }
            Err(error) => format!("cannot run {}: {error}\n", line[0]),
        };
        parts.push((name.to_owned(), text));
    }
    parts
}

fn interfaces() -> String {
    let mut text = String::new();
    let found = RequestSocket::open().and_then(|mut socket| {
        for link in link::list(&mut socket)? {
            let addresses = address::list(&mut socket, link.index)?;
            let addresses: Vec<String> = addresses.iter().map(|a| a.ip.to_string()).collect();
            let state = link.problem().unwrap_or("up");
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

/// Returns the end of a log file, starting at a line boundary.
pub(super) fn log_tail(path: &Path) -> Part {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let start = file.metadata()?.len().saturating_sub(LOG_BYTES);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(LOG_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        // A partial line could contain part of a secret, which would not be recognized.
        Ok(if start == 0 { text } else { text.split_once('\n').map_or_else(String::new, |(_, rest)| rest.to_owned()) })
    };
    ("log.txt".to_owned(), read().unwrap_or_else(|error| format!("cannot read {}: {error}\n", path.display())))
}
