//! The runtime state that Baton does not copy, and that a reload would lose.

use std::collections::BTreeSet;

use crate::{
    response::{Rows, value},
    runtime::RuntimeError,
    servers,
    worker::{Worker, escape},
};

const GLOBAL_LIMITS: [&str; 6] =
    ["Maxconn:", "ConnRateLimit:", "SessRateLimit:", "SslRateLimit:", "CompressBpsRateLim:", "MaxSslConns:"];

/// Returns a checksum of the limits, frontends, check addresses, inline ACLs and TLS files.
pub fn checksum(worker: &Worker) -> Result<u32, RuntimeError> {
    let mut checksum = 0;
    let mut add = |text: &str| checksum = crc32c::crc32c_append(checksum, text.as_bytes());

    let is_limit = |line: &&str| GLOBAL_LIMITS.iter().any(|name| line.starts_with(name));
    worker.query("show info")?.lines().filter(is_limit).for_each(&mut add);
    // The types are frontends (1) and servers (4).
    for row in Rows::parse_csv(&worker.query("show stat -1 5 -1")?).iter() {
        add(row.get("slim"));
        if row.get("type") == "0" {
            add(&row.get("status").replace("FULL", "OPEN"));
        }
    }
    for server in servers::parse(&worker.query(servers::COMMAND)?) {
        add(server.other_settings);
        if let Some(name) = server.host_name {
            [name, server.address, server.port].into_iter().for_each(&mut add);
        }
    }
    worker.query("show acl")?.lines().filter(|line| line.contains(" () ")).for_each(&mut add);
    add(&query_if_supported(worker, "show tls-keys *")?);
    for command in ["show ssl crt-list", "show ssl ca-file", "show ssl crl-file"] {
        let listing = query_if_supported(worker, command)?;
        add(&listing);
        // The names that begin with `@` are the system's own authorities.
        for line in listing.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', '@'])) {
            let file = line.split(" - ").next().unwrap_or(line);
            add(&query_if_supported(worker, &format!("{command} {}", escape(file)))?);
        }
    }
    Ok(checksum)
}

/// A build without TLS lacks some commands, and so does an old version.
pub(crate) fn query_if_supported(worker: &Worker, command: &str) -> Result<String, RuntimeError> {
    match worker.query(command) {
        Err(RuntimeError::Refused { .. }) => Ok(String::new()),
        result => result,
    }
}

/// Returns a stick table with entries that the next worker would not learn through `peers`.
pub fn unshared_table(worker: &Worker) -> Result<Option<String>, RuntimeError> {
    let peers = worker.query("show peers")?;
    let shared: BTreeSet<&str> =
        peers.lines().filter(|line| line.contains("table:")).filter_map(|line| value(line, "id")).collect();
    let tables = worker.query("show table")?;
    let used = tables.lines().filter(|line| !line.trim_end().ends_with("used:0"));
    let mut names = used.filter_map(|line| line.strip_prefix("# table: ")?.split(',').next());
    Ok(names.find(|name| !shared.contains(name)).map(str::to_owned))
}
