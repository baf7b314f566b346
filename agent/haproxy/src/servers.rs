//! Parses `show servers state`. It costs HAProxy a third as much as `show stat`.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

pub const COMMAND: &str = "show servers state";

// The bits of `srv_admin_state`.
const FORCED_MAINT: u32 = 0x01;
const INHERITED_MAINT: u32 = 0x02;
const CONFIGURED_MAINT: u32 = 0x04;
const FORCED_DRAIN: u32 = 0x08;
const INHERITED_DRAIN: u32 = 0x10;
const UNRESOLVED: u32 = 0x20;
// The bits of `srv_check_state` and `srv_agent_state`.
const CHECK_CONFIGURED: u32 = 0x02;
const CHECK_ENABLED: u32 = 0x04;
// The values of `srv_op_state`, and one of `srv_check_status`.
const STOPPED: u32 = 0;
const STOPPING: u32 = 3;
const NOT_CHECKED_YET: u32 = 1;

#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    pub backend: &'a str,
    pub name: &'a str,
    pub address: &'a str,
    pub port: &'a str,
    pub weight: &'a str,
    pub loaded_weight: &'a str,
    /// Whether health checks are enabled, or `None` if none are configured.
    pub checks: Option<bool>,
    pub agent: Option<bool>,
    pub host_name: Option<&'a str>,
    /// Whether an SRV record sets the address, the port and the weight.
    pub is_discovered: bool,
    /// The remaining columns, such as the addresses of the checks.
    pub other_settings: &'a str,
    admin: u32,
    operational: u32,
    check_status: u32,
    check_health: u32,
}

impl<'a> Server<'a> {
    /// The columns are those of format 1, to which HAProxy only appends.
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.splitn(21, ' ');
        let columns: [&str; 21] = std::array::from_fn(|_| words.next().unwrap_or("-"));
        let number = |column: usize| columns[column].parse::<u32>().ok();
        let is_enabled = |bits: u32| (bits & CHECK_CONFIGURED != 0).then_some(bits & CHECK_ENABLED != 0);
        Some(Self {
            backend: columns[1],
            name: columns[3],
            address: columns[4],
            operational: number(5)?,
            admin: number(6)?,
            weight: columns[7],
            loaded_weight: columns[8],
            check_status: number(10)?,
            check_health: number(12)?,
            checks: is_enabled(number(13)?),
            agent: is_enabled(number(14)?),
            host_name: Some(columns[17]).filter(|name| *name != "-"),
            port: columns[18],
            is_discovered: columns[19] != "-",
            other_settings: columns[20],
        })
    }

    /// Returns the name that commands use.
    pub fn id(&self) -> String {
        format!("{}/{}", self.backend, self.name)
    }

    /// Returns the administrative state, as `set server` takes it.
    pub fn state(&self) -> &'static str {
        if self.admin & FORCED_MAINT != 0 {
            "maint"
        } else if self.admin & FORCED_DRAIN != 0 {
            "drain"
        } else {
            "ready"
        }
    }

    pub fn loaded_state(&self) -> &'static str {
        if self.admin & CONFIGURED_MAINT == 0 { "ready" } else { "maint" }
    }

    /// Whether the address is an IP address that the node does not resolve itself.
    pub fn has_fixed_address(&self) -> bool {
        self.address != "-" && self.host_name.is_none() && !self.is_discovered
    }

    /// Whether an operator or the server itself has asked for no new sessions.
    pub fn is_out_of_service(&self) -> bool {
        self.admin & (FORCED_MAINT | INHERITED_MAINT | FORCED_DRAIN | INHERITED_DRAIN) != 0
            || self.operational == STOPPING
    }

    /// HAProxy shows the result of a check a moment before it stops the server.
    pub fn is_up(&self) -> bool {
        let has_failed = self.checks == Some(true) && self.check_health == 0;
        self.operational != STOPPED && !has_failed
    }

    pub fn awaits_first_check(&self) -> bool {
        self.checks == Some(true) && self.check_status == NOT_CHECKED_YET
    }

    /// Whether the server is down, and neither a check nor maintenance explains that.
    pub fn is_forced_down(&self) -> bool {
        let is_checked = self.checks == Some(true) || self.agent == Some(true);
        let is_in_maintenance = self.admin & (FORCED_MAINT | INHERITED_MAINT | UNRESOLVED) != 0;
        !self.is_up() && self.check_health == 0 && !is_checked && !is_in_maintenance
    }
}

pub fn parse(text: &str) -> Vec<Server<'_>> {
    text.lines().filter_map(Server::parse).collect()
}

/// Returns a number that changes with every runtime change of a server.
pub fn signature(servers: &[Server<'_>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for it in servers {
        (it.backend, it.name, it.address, it.port, it.weight, it.admin, it.checks, it.agent).hash(&mut hasher);
        it.is_forced_down().hash(&mut hasher);
    }
    hasher.finish()
}
