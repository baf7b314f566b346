//! The runtime state that one HAProxy transfers to another: its wire format, limits and validation.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::EXPORT_BYTES_MAX;

/// The version of the wire format. Any other version is rejected.
const VERSION: u32 = 1;
/// HAProxy's maximum server weight.
const WEIGHT_MAX: u32 = 256;
/// The maximum length of a name, file or entry. HAProxy's command buffer has 16 KiB by default.
const TEXT_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    version: u32,
    /// All servers of all backends.
    pub servers: Vec<Server>,
    /// The maps that were loaded from files, with their entries in order.
    pub maps: Vec<List>,
    /// The ACLs that were loaded from files.
    pub acls: Vec<List>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Server {
    pub backend: String,
    pub name: String,
    /// The current weight, from 0 to 256.
    pub weight: u32,
    pub admin: Admin,
    /// The address and port. This is `None` for a Unix socket, and for a host name, which each node
    /// resolves itself.
    pub address: Option<(IpAddr, u16)>,
    /// Whether health checks are enabled, or `None` if none are configured.
    pub checks: Option<bool>,
    /// Whether agent checks are enabled, or `None` if none are configured.
    pub agent: Option<bool>,
    /// Whether the server is up. Without checks, an operator sets this. With checks, each node
    /// determines it.
    pub up: bool,
}

/// The administrative state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Admin {
    Ready,
    /// The server accepts no new sessions.
    Drain,
    /// The server is out of service.
    Maint,
}

impl Admin {
    /// Returns the name that the runtime API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Drain => "drain",
            Self::Maint => "maint",
        }
    }
}

/// A map or an ACL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct List {
    /// The file that the list was loaded from, which identifies it.
    pub file: String,
    /// The "key value" lines of a map, or the patterns of an ACL.
    pub entries: Vec<String>,
}

/// Decodes only the version, and ignores all other fields.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl State {
    pub fn new(servers: Vec<Server>, maps: Vec<List>, acls: Vec<List>) -> Self {
        Self { version: VERSION, servers, maps, acls }
    }

    /// Removes the map or ACL with the most entries, and returns its file.
    pub fn remove_largest_list(&mut self) -> Option<String> {
        let file = self.maps.iter().chain(&self.acls).max_by_key(|list| list.entries.len())?.file.clone();
        self.maps.retain(|list| list.file != file);
        self.acls.retain(|list| list.file != file);
        Some(file)
    }

    /// Encodes the state for the wire. Fails if it is too large.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let bytes = serde_json::to_vec(self).map_err(|e| format!("cannot serialize the HAProxy state ({e})"))?;
        if bytes.len() > EXPORT_BYTES_MAX {
            return Err(format!(
                "servers and map entries take {} bytes, but at most {EXPORT_BYTES_MAX} can be transferred",
                bytes.len()
            ));
        }
        Ok(bytes)
    }

    /// Decodes and validates a state. Any text that the runtime API could interpret as another
    /// command is rejected.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > EXPORT_BYTES_MAX {
            return Err(format!("the state has {} bytes, but the limit is {EXPORT_BYTES_MAX}", bytes.len()));
        }
        let garbage = |e: serde_json::Error| format!("invalid HAProxy state ({e})");
        let Versioned { version } = serde_json::from_slice(bytes).map_err(garbage)?;
        if version != VERSION {
            return Err(format!("the state has version {version}, but this agent supports version {VERSION}"));
        }
        let state: Self = serde_json::from_slice(bytes).map_err(garbage)?;
        for server in &state.servers {
            for name in [&server.backend, &server.name] {
                if !is_name(name) {
                    return Err(format!("invalid backend or server name {name:?}"));
                }
            }
            if server.weight > WEIGHT_MAX {
                return Err(format!(
                    "server {}/{} has the invalid weight {}",
                    server.backend, server.name, server.weight
                ));
            }
        }
        for list in state.maps.iter().chain(&state.acls) {
            if !is_file(&list.file) {
                return Err(format!("invalid map or ACL file name {:?}", list.file));
            }
        }
        let maps = state.maps.iter().flat_map(|l| l.entries.iter().map(move |e| (l, e, is_map_entry(e))));
        let acls = state.acls.iter().flat_map(|l| l.entries.iter().map(move |e| (l, e, is_entry(e))));
        if let Some((list, entry, _)) = maps.chain(acls).find(|(_, _, good)| !good) {
            return Err(format!("invalid entry {entry:?} in {}", list.file));
        }
        Ok(state)
    }
}

/// Returns whether HAProxy accepts a name: letters, digits, `-`, `_`, `.` and `:`.
fn is_name(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c))
}

/// Returns whether a file name can appear in a command without escaping. A leading `#` or `@` would
/// denote an ID or a version.
pub fn is_file(text: &str) -> bool {
    let plain = |c: char| !c.is_control() && !c.is_whitespace() && !";\\\"'<".contains(c);
    is_entry(text) && text.chars().all(plain) && !text.starts_with(['#', '@'])
}

/// Returns whether a text is a single trimmed line of acceptable length.
pub fn is_entry(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control) && text.trim() == text
}

/// Returns whether a text is an entry with a key and a value.
pub fn is_map_entry(text: &str) -> bool {
    is_entry(text) && text.contains(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> State {
        let server = Server {
            backend: "web".into(),
            name: "s1".into(),
            weight: 7,
            admin: Admin::Drain,
            address: Some(("10.0.0.1".parse().unwrap(), 80)),
            checks: Some(true),
            agent: None,
            up: true,
        };
        let list = List { file: "/etc/haproxy/hosts.map".into(), entries: vec!["a.example web two".into()] };
        State::new(vec![server], vec![list], vec![List { file: "/x".into(), entries: vec!["10.0.0.0/8".into()] }])
    }

    #[test]
    fn state_round_trips() {
        assert_eq!(State::decode(&state().encode().unwrap()), Ok(state()));
    }

    #[test]
    fn invalid_state_is_rejected_with_a_reason() {
        let refuse = |change: fn(&mut State)| {
            let mut bad = state();
            change(&mut bad);
            State::decode(&bad.encode().unwrap()).unwrap_err()
        };
        assert!(refuse(|s| s.version = 2).contains("version 2"));
        assert!(
            refuse(|s| s.servers[0].name = "s1;disable frontend f".into()).contains("invalid backend or server name")
        );
        assert!(refuse(|s| s.servers[0].backend = "a/b".into()).contains("invalid backend or server name"));
        assert!(refuse(|s| s.servers[0].weight = 257).contains("weight"));
        assert!(refuse(|s| s.maps[0].file = "/x;show info".into()).contains("invalid map or ACL file name"));
        assert!(refuse(|s| s.maps[0].entries[0] = "k v\nshow info".into()).contains("invalid entry"));
        assert!(refuse(|s| s.maps[0].entries[0] = "key".into()).contains("invalid entry"));
        assert!(refuse(|s| s.acls[0].entries[0] = String::new()).contains("invalid entry"));
        assert!(State::decode(b"\xff\x00").unwrap_err().contains("invalid HAProxy state"));
        assert!(State::decode(b"{\"version\":1,\"more\":2}").unwrap_err().contains("invalid HAProxy state"));
        assert!(State::decode(&vec![b' '; EXPORT_BYTES_MAX + 1]).unwrap_err().contains("the limit is"));
        let huge = State::new(vec![], vec![List { file: "/x".into(), entries: vec!["k v".into(); 1 << 20] }], vec![]);
        assert!(huge.encode().unwrap_err().contains("at most"));
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            drop(State::decode(&bytes));
        }
    }
}
