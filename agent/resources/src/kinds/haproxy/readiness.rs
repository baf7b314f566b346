//! Finds the frontends and backends of a running HAProxy that do not work.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    response::Rows,
    runtime::{Client, RuntimeError},
};
use crate::Faults;
use baton_cluster::{
    health::shortfall::{Shortfall, summarize},
    ids::Nanos,
};

/// Requests the frontends (1), backends (2) and servers (4) of all proxies.
const STAT: &str = "show stat -1 7 -1";
/// The bits of `srv_admin_state` for a drain set by an operator or agent check, and for one
/// inherited from a tracked server.
const DRAINED: u32 = 0x18;

/// A set of (backend name, server name) pairs.
type Servers = BTreeSet<(String, String)>;

/// The frontends and backends of an instance, by name.
#[derive(Debug, Default)]
pub struct Proxies {
    /// The status of each frontend.
    frontends: BTreeMap<String, String>,
    backends: BTreeMap<String, Backend>,
}

/// The numbers of a backend's servers.
#[derive(Clone, Copy, Debug, Default)]
struct Backend {
    /// Those that no operator has taken out of service.
    wanted: u32,
    up: u32,
    /// Those that HAProxy shows as up only because it has not checked them yet.
    unchecked: u32,
}

impl Proxies {
    pub fn query(client: &Client) -> Result<Self, RuntimeError> {
        let stat = Rows::parse_csv(&client.query(STAT)?);
        // A drained server whose check fails shows as "DOWN", like a server that should be serving.
        let is_any_down = stat.iter().any(|row| row.get("status").starts_with("DOWN"));
        let drained = if is_any_down { drained(&client.query("show servers state")?) } else { Servers::new() };
        Ok(Self::new(&stat, &drained))
    }

    fn new(stat: &Rows, drained: &Servers) -> Self {
        let mut proxies = Self::default();
        for row in stat.iter() {
            let proxy = row.get("pxname").to_owned();
            let status = row.get("status");
            match row.get("type") {
                "0" => {
                    proxies.frontends.insert(proxy, status.to_owned());
                }
                "2" => {
                    let is_drained =
                        !drained.is_empty() && drained.contains(&(proxy.clone(), row.get("svname").to_owned()));
                    let is_up = status.starts_with("UP") || status == "no check";
                    let is_unchecked = is_unchecked(row.get("check_status"));
                    let backend = proxies.backends.entry(proxy).or_default();
                    backend.wanted += u32::from(!is_drained && !is_out_of_service(status));
                    backend.up += u32::from(is_up && !is_unchecked);
                    backend.unchecked += u32::from(is_up && is_unchecked);
                }
                _ => {}
            }
        }
        proxies
    }

    pub fn has_lost_all_servers(&self) -> bool {
        self.backends.values().any(|it| it.wanted > 0) && self.backends.values().all(|it| it.up + it.unchecked == 0)
    }

    fn frontend_shortfalls(&self) -> Vec<Shortfall> {
        if self.frontends.is_empty() {
            return vec![Shortfall { part: "frontends".to_owned(), text: "HAProxy has no frontend".to_owned() }];
        }
        // A full frontend is bound and queues connections.
        let closed = self.frontends.iter().filter(|(_, status)| !matches!(status.as_str(), "OPEN" | "FULL"));
        closed
            .map(|(name, status)| Shortfall {
                part: format!("frontend {name}"),
                text: format!("frontend {name} is {status} and does not accept connections"),
            })
            .collect()
    }
}

/// How many servers a group wants in each backend.
#[derive(Clone, Copy, Debug)]
pub enum Minimum {
    /// The default, which counts only where the owner meets it.
    Relative(u32),
    Required(u32),
}

impl From<&baton_config::Haproxy> for Minimum {
    fn from(spec: &baton_config::Haproxy) -> Self {
        if spec.is_backends_min_explicit {
            Self::Required(spec.backends_min)
        } else {
            Self::Relative(spec.backends_min)
        }
    }
}

/// What the state of the proxies means for one group.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub faults: Arc<Faults>,
    /// A backend whose state depends on servers that HAProxy has not checked yet.
    pub undecided: Option<String>,
    /// The backends with too few servers.
    short: BTreeSet<String>,
}

impl Findings {
    /// A backend keeps its previous verdict until its servers are checked, so that a reload or a restart
    /// makes a node look neither better nor worse.
    pub fn new(
        proxies: &Proxies,
        socket_problem: Option<&str>,
        minimum: Minimum,
        before: Option<&Self>,
        now: Nanos,
    ) -> Self {
        let (Minimum::Relative(servers_min) | Minimum::Required(servers_min)) = minimum;
        let mut findings = Self::default();
        let mut backends = Vec::new();
        for (name, &Backend { wanted, up, unchecked }) in &proxies.backends {
            let needed = servers_min.min(wanted);
            if up >= needed {
                continue;
            }
            if up + unchecked >= needed {
                findings.undecided = Some(name.clone());
                if before.is_some_and(|before| !before.short.contains(name)) {
                    continue;
                }
            }
            findings.short.insert(name.clone());
            let text = format!("backend {name} has {up} of {wanted} servers up");
            backends.push(Shortfall { part: format!("backend {name}"), text });
        }
        let mut shortfalls = proxies.frontend_shortfalls();
        shortfalls.extend(socket_problem.map(|text| Shortfall { part: text.to_owned(), text: text.to_owned() }));
        let mut unmet = None;
        match minimum {
            Minimum::Relative(_) => shortfalls.extend(backends),
            Minimum::Required(_) => unmet = summarize(backends.iter().map(|backend| backend.text.as_str())),
        }
        let unmet = unmet.map(|text| format!("{text} (`backends_min` is {servers_min})"));
        findings.faults = Arc::new(Faults { shortfalls: with_start_times(shortfalls, before, now), unmet });
        findings
    }

    pub fn summary(&self) -> Option<String> {
        let shortfalls = self.faults.shortfalls.iter().map(|(shortfall, _)| shortfall.text.as_str());
        summarize(shortfalls.chain(self.faults.unmet.as_deref()))
    }
}

fn with_start_times(shortfalls: Vec<Shortfall>, before: Option<&Findings>, now: Nanos) -> Vec<(Shortfall, Nanos)> {
    let earlier = before.iter().flat_map(|before| &before.faults.shortfalls);
    let known: BTreeMap<&str, Nanos> = earlier.map(|(shortfall, since)| (shortfall.part.as_str(), *since)).collect();
    let if_new = if before.is_some() { now } else { 0 };
    let mut dated = Vec::new();
    for shortfall in shortfalls {
        let since = known.get(shortfall.part.as_str()).copied().unwrap_or(if_new);
        dated.push((shortfall, since));
    }
    dated
}

fn is_unchecked(check_status: &str) -> bool {
    check_status.trim_start_matches("* ") == "INI"
}

fn drained(state: &str) -> Servers {
    let table = Rows::parse_space_separated(state);
    let drained = table.iter().filter(|row| row.number("srv_admin_state").is_some_and(|admin| admin & DRAINED != 0));
    drained.map(|row| (row.get("be_name").to_owned(), row.get("srv_name").to_owned())).collect()
}

/// Returns whether a server was deliberately taken out of service, which also applies on the other
/// node. A server whose name does not resolve counts as down instead.
fn is_out_of_service(status: &str) -> bool {
    // The status can have a suffix, as in "DRAIN 2/3" or "DRAIN (agent)". NOLB means that the
    // server's own check asks for no new sessions.
    let word = status.split(' ').next().unwrap_or(status);
    matches!(word, "DRAIN" | "NOLB") || (word == "MAINT" && !status.contains("resolution"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "# pxname,svname,status,weight,type,check_status\n";

    fn proxy_problems(stat: &str, minimum: u32, drained: &Servers) -> Vec<String> {
        let proxies = Proxies::new(&Rows::parse_csv(stat), drained);
        let findings = Findings::new(&proxies, None, Minimum::Relative(minimum), None, 1);
        findings.faults.shortfalls.iter().map(|(shortfall, _)| shortfall.text.clone()).collect()
    }

    /// Surveys the backends a and b, whose only servers are UP, DOWN or INI.
    fn survey(states: [&str; 2], minimum: Minimum, before: Option<&Findings>, now: Nanos) -> Findings {
        let [a, b] = states.map(|state| if state == "INI" { "UP,1,2,INI".to_owned() } else { format!("{state},1,2,") });
        let stat = Rows::parse_csv(&format!("{HEAD}f,FRONTEND,FULL,,0,\na,s,{a}\nb,s,{b}\n"));
        Findings::new(&Proxies::new(&stat, &Servers::new()), None, minimum, before, now)
    }

    #[test]
    fn servers_in_maintenance_are_not_required() {
        let stat = format!(
            "{HEAD}f,FRONTEND,OPEN,,0,\nb,s1,UP,1,2,L4OK\nb,s2,MAINT,1,2,\nc,s1,MAINT (via b/s2),1,2,\nc,s2,DRAIN,1,2,L4OK\n"
        );
        assert_eq!(proxy_problems(&stat, 2, &Servers::new()), Vec::<String>::new());
    }

    #[test]
    fn drained_servers_are_not_required_in_any_state() {
        let stat = format!(
            "{HEAD}f,FRONTEND,OPEN,,0,\nb,s1,DRAIN (agent),1,2,L4OK\nb,s2,DRAIN 2/3,1,2,L4OK\nb,s3,NOLB,1,2,L7OKC\nc,s1,DOWN,1,2,L4CON\n"
        );
        let state = "1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state\n3 b 1 s1 - 2 0\n4 c 1 s1 - 0 8\n";
        assert_eq!(proxy_problems(&stat, 1, &drained(state)), Vec::<String>::new());
        assert_eq!(proxy_problems(&stat, 1, &Servers::new()), ["backend c has 0 of 1 servers up"]);
    }

    #[test]
    fn problems_name_the_frontend_or_backend() {
        let stat = format!(
            "{HEAD}f,FRONTEND,STOP,,0,\nb,s1,DOWN 1/2,1,2,L4CON\nb,s2,UP,1,2,* INI\nc,s1,MAINT (resolution),1,2,\nd,s1,no check,1,2,\n"
        );
        let expected = [
            "frontend f is STOP and does not accept connections",
            "backend b has 0 of 2 servers up",
            "backend c has 0 of 1 servers up",
        ];
        assert_eq!(proxy_problems(&stat, 1, &Servers::new()), expected);
        assert_eq!(proxy_problems(&stat, 0, &Servers::new()).len(), 1);
        assert_eq!(proxy_problems("", 1, &Servers::new()), ["HAProxy has no frontend"]);
    }

    #[test]
    fn a_reload_changes_no_verdict_until_the_servers_are_checked() {
        let first = survey(["UP", "DOWN"], Minimum::Relative(1), None, 1);
        let reloaded = survey(["INI", "INI"], Minimum::Relative(1), Some(&first), 2);
        assert_eq!(reloaded.faults, first.faults);
        assert!(reloaded.undecided.is_some());
        let checked = survey(["DOWN", "DOWN"], Minimum::Relative(1), Some(&reloaded), 3);
        let since: Vec<_> = checked.faults.shortfalls.iter().map(|(it, since)| (it.part.as_str(), *since)).collect();
        assert_eq!(since, [("backend a", 3), ("backend b", 0)]);
    }

    #[test]
    fn an_explicit_minimum_is_not_compared_with_the_owner() {
        let faults = survey(["UP", "DOWN"], Minimum::Required(1), None, 1).faults;
        assert_eq!(faults.shortfalls, []);
        assert_eq!(faults.unmet.as_deref(), Some("backend b has 0 of 1 servers up (`backends_min` is 1)"));
    }
}
