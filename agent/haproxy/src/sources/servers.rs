//! The settings of a worker's servers. HAProxy remembers the weight and the state that it loaded, and the
//! configuration tells the addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use super::{Earlier, Origin, Source, add_to_checksum};
use crate::{
    changes::{Baseline, EXISTS, Gap, Key, Ledger, Part, Scan, Setting, Value},
    runtime::RuntimeError,
    servers::{self, Server},
    worker::{Worker, escape},
};

const ADDRESS: &str = "address";
const PORT: &str = "port";
const WEIGHT: &str = "weight";
const CHECKS: &str = "checks";
const AGENT: &str = "agent";
const STATE: &str = "state";
const HEALTH: &str = "health";
/// In the order in which they are set: a server gets its address before it gets clients, and comes up when it
/// leaves maintenance.
const FIELDS: [&str; 7] = [ADDRESS, PORT, WEIGHT, CHECKS, AGENT, STATE, HEALTH];

/// The value of each of the [`FIELDS`], or `None` where one does not apply.
type Values = [Option<Box<str>>; FIELDS.len()];

#[derive(Debug, Default)]
struct Known {
    /// For an added server, these are the values with which it began.
    loaded: Values,
    current: Values,
    is_added: bool,
    is_deleted: bool,
    is_address_assumed: bool,
    follows_agent: bool,
}

pub(crate) struct Servers {
    origin: Arc<Origin>,
    /// The first scan takes this.
    earlier: Option<Earlier>,
    known: BTreeMap<String, Known>,
}

fn index(field: &str) -> Option<usize> {
    FIELDS.iter().position(|it| *it == field)
}

fn get<'a>(values: &'a Values, field: &str) -> Option<&'a str> {
    values[index(field)?].as_deref()
}

/// Replaces the value of a field that applies.
fn replace(values: &mut Values, field: &str, value: &str) {
    if let Some(old) = index(field).and_then(|at| values[at].as_mut()) {
        *old = value.into();
    }
}

fn existence(exists: bool) -> Value {
    exists.then(|| "".into())
}

impl Servers {
    pub fn new(origin: Arc<Origin>, earlier: Earlier) -> Self {
        Self { origin, earlier: Some(earlier), known: BTreeMap::new() }
    }

    fn values(&self, id: &str, server: &Server<'_>) -> Values {
        let switch = |is_enabled| if is_enabled { "enabled" } else { "disabled" };
        let is_tracking = self.origin.cfg.servers.get(id).is_some_and(|it| it.is_tracking);
        let values = [
            server.has_fixed_address().then_some(server.address),
            server.has_fixed_address().then_some(server.port),
            (!server.is_discovered).then_some(server.weight),
            server.checks.map(switch),
            server.agent.map(switch),
            Some(server.state()),
            (!is_tracking).then_some(if server.is_forced_down() { "down" } else { "up" }),
        ];
        values.map(|value| value.map(Box::from))
    }

    /// Works out what was loaded for a server that is seen for the first time.
    fn introduce(&self, id: &str, server: &Server<'_>) -> Known {
        let Origin { cfg, is_cfg_current, is_new, .. } = &*self.origin;
        let earlier = |field| self.earlier.as_ref()?.get(format!("{id} {field}").as_str());
        let is_unlisted = *is_cfg_current && !cfg.has_uncertain_servers && !cfg.servers.contains_key(id);
        let is_added = self.earlier.is_none() || is_unlisted || earlier(EXISTS).is_some_and(|it| it.loaded.is_none());

        let mut loaded = self.values(id, server);
        replace(&mut loaded, WEIGHT, server.loaded_weight);
        replace(&mut loaded, HEALTH, "up");
        replace(&mut loaded, STATE, if is_added { "maint" } else { server.loaded_state() });
        for field in [CHECKS, AGENT] {
            replace(&mut loaded, field, if is_added { "disabled" } else { "enabled" });
        }
        let configured = cfg.servers.get(id).and_then(|it| it.address).filter(|_| *is_cfg_current);
        if let Some(address) = configured {
            // HAProxy has its own way to write some IPv6 addresses.
            if server.address.parse() != Ok(address.ip()) {
                replace(&mut loaded, ADDRESS, &address.ip().to_string());
            }
            replace(&mut loaded, PORT, &address.port().to_string());
        }
        for field in [ADDRESS, PORT] {
            if let Some(value) = earlier(field).and_then(|it| it.loaded.as_ref()) {
                replace(&mut loaded, field, value);
            }
        }
        let is_certain = configured.is_some() || is_added || (*is_new && *is_cfg_current);
        let is_address_assumed = server.has_fixed_address() && !is_certain;
        Known { loaded, is_added, is_address_assumed, ..Known::default() }
    }

    /// Returns the servers that were deleted before the first scan.
    fn deleted_earlier(&self, earlier: &Earlier, servers: &[Server<'_>]) -> Vec<String> {
        let deletions = earlier.iter().filter(|(_, setting)| setting.value.is_none());
        let mut ids: Vec<&str> = deletions.filter_map(|(key, _)| key.strip_suffix(EXISTS)).map(str::trim_end).collect();
        if self.origin.is_cfg_current && !self.origin.cfg.has_uncertain_servers {
            // HAProxy may leave out a whole backend that is disabled.
            let backends: BTreeSet<&str> = servers.iter().map(|server| server.backend).collect();
            let is_shown = |id: &&str| id.split_once('/').is_some_and(|(backend, _)| backends.contains(backend));
            ids.extend(self.origin.cfg.servers.keys().map(String::as_str).filter(is_shown));
        }
        ids.into_iter().filter(|id| !self.known.contains_key(*id)).map(str::to_owned).collect()
    }

    fn update(&mut self, servers: &[Server<'_>]) {
        for known in self.known.values_mut() {
            // Only a server in maintenance can be deleted, and it must stay so on the other nodes.
            known.is_deleted = true;
            replace(&mut known.current, STATE, "maint");
        }
        for server in servers {
            let id = server.id();
            let known = self.known.remove(&id).unwrap_or_else(|| self.introduce(&id, server));
            let current = self.values(&id, server);
            let follows_agent = server.agent == Some(true);
            self.known.insert(id, Known { current, is_deleted: false, follows_agent, ..known });
        }
        self.known.retain(|_, known| !(known.is_added && known.is_deleted));
        let Some(earlier) = self.earlier.take() else { return };
        for id in self.deleted_earlier(&earlier, servers) {
            let only_state = |state: &str| FIELDS.map(|field| (field == STATE).then(|| state.into()));
            let known = Known {
                loaded: only_state("ready"),
                current: only_state("maint"),
                is_deleted: true,
                ..Known::default()
            };
            self.known.insert(id, known);
        }
    }

    fn find<'a>(&self, key: &'a str) -> Option<(&Known, &'a str)> {
        let (id, field) = key.split_once(' ')?;
        Some((self.known.get(id)?, field))
    }
}

impl Baseline for Servers {
    fn loaded(&self, key: &str) -> Option<Value> {
        if key.ends_with(EXISTS) {
            return Some(existence(self.find(key).is_some_and(|(known, _)| !known.is_added)));
        }
        let (known, field) = self.find(key).filter(|(known, _)| !known.is_deleted)?;
        Some(Some(get(&known.loaded, field)?.into()))
    }

    fn is_assumed(&self, key: &str) -> bool {
        self.find(key).is_some_and(|(known, field)| known.is_address_assumed && matches!(field, ADDRESS | PORT))
    }

    fn is_self_adjusting(&self, key: &str) -> bool {
        self.find(key).is_some_and(|(known, field)| known.follows_agent && field == WEIGHT)
    }
}

impl Source for Servers {
    fn scan(&mut self, worker: &Worker) -> Result<Scan, RuntimeError> {
        // A state file can restore an address that the configuration has since replaced.
        let may_inherit = self.earlier.is_some() && self.origin.cfg.loads_server_state;
        self.update(&servers::parse(&worker.query(servers::COMMAND)?));
        let mut scan = Scan::default();
        for (id, known) in &self.known {
            let key = |field| Key::from(format!("{id} {field}"));
            if known.is_added || known.is_deleted {
                let setting = Setting { value: existence(known.is_added), loaded: existence(known.is_deleted) };
                scan.changes.push((key(EXISTS), setting));
            }
            if known.is_address_assumed {
                scan.gap = Some(Gap::UnknownBaseline);
            }
            for (at, field) in FIELDS.into_iter().enumerate() {
                let Some((value, loaded)) = known.current[at].as_deref().zip(known.loaded[at].as_deref()) else {
                    continue;
                };
                if !known.is_deleted {
                    add_to_checksum(&mut scan.checksum, id, value);
                }
                if value == loaded {
                    continue;
                }
                scan.changes.push((key(field), Setting { value: Some(value.into()), loaded: Some(loaded.into()) }));
                if may_inherit && matches!(field, ADDRESS | PORT) {
                    scan.inherited.insert(key(field));
                }
            }
        }
        Ok(scan)
    }

    fn write(&mut self, worker: &Worker, writes: &[(Key, Value)]) -> Result<(), RuntimeError> {
        let mut wanted: BTreeMap<&str, (&Known, Values)> = BTreeMap::new();
        for (key, value) in writes {
            if let Some((id, field)) = key.split_once(' ')
                && let Some(known) = self.known.get(id)
                && let Some(value) = value.as_deref().filter(|value| is_valid(field, value))
            {
                let (_, values) = wanted.entry(id).or_insert_with(|| (known, known.current.clone()));
                replace(values, field, value);
            }
        }
        let commands = wanted.iter().flat_map(|(id, (known, values))| commands(&escape(id), &known.current, values));
        worker.query_all(commands).map(drop)
    }
}

/// Returns the states of the servers that were drained or put into maintenance at runtime.
pub fn out_of_service_in(ledger: &Ledger) -> BTreeMap<String, String> {
    let mut states = BTreeMap::new();
    for (key, Setting { value, loaded }) in ledger.local_changes(&Part::Servers) {
        if let Some((id, STATE)) = key.split_once(' ')
            && loaded.as_deref() == Some("ready")
        {
            states.extend(value.as_deref().map(|state| (id.to_owned(), state.to_owned())));
        }
    }
    states
}

fn is_valid(field: &str, value: &str) -> bool {
    match field {
        ADDRESS => value.parse::<IpAddr>().is_ok(),
        PORT | WEIGHT => value.parse::<u16>().is_ok(),
        CHECKS | AGENT => matches!(value, "enabled" | "disabled"),
        STATE => matches!(value, "ready" | "drain" | "maint"),
        HEALTH => matches!(value, "up" | "down"),
        _ => false,
    }
}

fn commands(id: &str, current: &Values, wanted: &Values) -> Vec<String> {
    let changed = |field| get(wanted, field).filter(|value| get(current, field) != Some(value));
    let mut commands = Vec::new();
    if let Some((address, port)) = get(wanted, ADDRESS).zip(changed(PORT)) {
        // A server without a port uses that of the client.
        let port = if port == "0" { "+0" } else { port };
        commands.push(format!("set server {id} addr {address} port {port}"));
    } else if let Some(address) = changed(ADDRESS) {
        commands.push(format!("set server {id} addr {address}"));
    }
    commands.extend(changed(WEIGHT).map(|weight| format!("set server {id} weight {weight}")));
    for (field, check) in [(CHECKS, "health"), (AGENT, "agent")] {
        let verb = changed(field).map(|value| if value == "enabled" { "enable" } else { "disable" });
        commands.extend(verb.map(|verb| format!("{verb} {check} {id}")));
    }
    commands.extend(changed(STATE).map(|state| format!("set server {id} state {state}")));
    if get(wanted, CHECKS) != Some("enabled") {
        commands.extend(changed(HEALTH).map(|health| format!("set server {id} health {health}")));
    }
    commands
}
