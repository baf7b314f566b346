//! The handover to and from an agent that copies whole states, as those before protocol 14 do.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Mutex,
};

use baton_host::lock;
use serde::{Deserialize, Serialize};

use crate::{
    changes::{Ledger, Part},
    runtime::RuntimeError,
    servers,
    sources::lists,
    worker::{Worker, escape},
};

const VERSION: u32 = 1;
/// The older agent rejects the whole state if one text is longer.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// No longer list fits into a handover.
const ENTRIES_MAX: usize = 100_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct State {
    version: u32,
    servers: Vec<Server>,
    maps: Vec<List>,
    acls: Vec<List>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Server {
    backend: String,
    name: String,
    weight: u32,
    admin: String,
    address: Option<(IpAddr, u16)>,
    checks: Option<bool>,
    agent: Option<bool>,
    up: bool,
}

impl Server {
    fn of(server: &servers::Server<'_>) -> Self {
        Self {
            backend: server.backend.to_owned(),
            name: server.name.to_owned(),
            weight: server.weight.parse().unwrap_or(0),
            admin: server.state().to_owned(),
            address: server.address.parse().ok().zip(server.port.parse().ok()).filter(|_| server.host_name.is_none()),
            checks: server.checks,
            agent: server.agent,
            up: server.is_up(),
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct List {
    file: String,
    entries: Vec<String>,
}

impl List {
    /// Returns `None` if the older agent could not handle the list.
    fn read(worker: &Worker, noun: &str, file: &str) -> Result<Option<Self>, RuntimeError> {
        let is_text =
            |it: &str| (1..=TEXT_BYTES_MAX).contains(&it.len()) && !it.contains(char::is_control) && it.trim() == it;
        let is_special = |c: char| c.is_whitespace() || ";\\\"'<".contains(c);
        let is_loaded = lists(worker)?.iter().any(|listed| listed.file == file);
        if !is_loaded || !is_text(file) || file.contains(is_special) || file.starts_with(['#', '@']) {
            return Ok(None);
        }
        let dump = worker.query(&format!("show {noun} {file}"))?;
        let lines = dump.lines().filter_map(|line| Some(line.strip_prefix("0x")?.split_once(' ')?.1));
        let entries: Vec<String> = lines.take(ENTRIES_MAX).map(str::to_owned).collect();
        let is_valid = entries.len() < ENTRIES_MAX && entries.iter().all(|entry| is_text(entry));
        Ok(is_valid.then(|| Self { file: file.to_owned(), entries }))
    }
}

impl State {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|state: &Self| state.version == VERSION)
    }

    /// Returns the servers and lists that were edited at runtime, and the lists that had to be left out.
    pub fn export(
        worker: &Worker,
        ledger: &Mutex<Ledger>,
        bytes_max: usize,
    ) -> Result<(Self, Vec<Part>), RuntimeError> {
        let ledger = lock(ledger);
        let keys: BTreeSet<String> = ledger.edited_keys(&Part::Servers).map(|key| key.to_string()).collect();
        let parts: Vec<Part> = ledger.parts().filter(|it| ledger.edited_keys(it).next().is_some()).cloned().collect();
        drop(ledger);

        let mut state = Self { version: VERSION, servers: Vec::new(), maps: Vec::new(), acls: Vec::new() };
        let changed: BTreeSet<&str> = keys.iter().filter_map(|key| key.split(' ').next()).collect();
        for server in servers::parse(&worker.query(servers::COMMAND)?) {
            let id = server.id();
            if changed.contains(id.as_str()) {
                let has_moved = keys.contains(&format!("{id} address")) || keys.contains(&format!("{id} port"));
                let server = Server::of(&server);
                state.servers.push(Server { address: server.address.filter(|_| has_moved), ..server });
            }
        }
        let mut bytes = encoded_size(&state);
        let mut left_out = Vec::new();
        for part in parts {
            let (list, lists) = match &part {
                Part::Map(file) => (List::read(worker, "map", file)?, &mut state.maps),
                Part::Acl(file) => (List::read(worker, "acl", file)?, &mut state.acls),
                Part::Servers | Part::Certificates => continue,
            };
            match list.filter(|list| bytes + encoded_size(list) < bytes_max) {
                Some(list) => {
                    bytes += encoded_size(&list) + 1;
                    lists.push(list);
                }
                None => left_out.push(part),
            }
        }
        Ok((state, left_out))
    }

    /// Keeps servers out of service, and returns whether anything else differs. That is left alone, because the
    /// state does not tell a change from a different file.
    pub fn import(&self, worker: &Worker) -> Result<bool, RuntimeError> {
        let response = worker.query(servers::COMMAND)?;
        let here: BTreeMap<_, _> =
            servers::parse(&response).into_iter().map(|it| ((it.backend, it.name), it)).collect();
        let mut differs = false;
        let mut commands = Vec::new();
        for theirs in &self.servers {
            let Some(server) = here.get(&(theirs.backend.as_str(), theirs.name.as_str())) else { continue };
            let ours = Server::of(server);
            let is_untouched = server.state() == "ready" && server.loaded_state() == "ready";
            if is_untouched && matches!(theirs.admin.as_str(), "drain" | "maint") {
                commands.push(format!("set server {} state {}", escape(&server.id()), theirs.admin));
            } else {
                differs |= ours.admin != theirs.admin;
            }
            differs |= (ours.weight, ours.checks, ours.agent) != (theirs.weight, theirs.checks, theirs.agent);
            differs |= theirs.address.is_some() && ours.address != theirs.address;
        }
        worker.query_all(commands)?;
        for (noun, lists) in [("map", &self.maps), ("acl", &self.acls)] {
            for list in lists {
                differs |= List::read(worker, noun, &list.file)?.as_ref() != Some(list);
            }
        }
        Ok(differs)
    }
}

fn encoded_size(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |bytes| bytes.len())
}
