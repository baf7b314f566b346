//! Finds the frontends and backends of a running HAProxy that do not work.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    response::{Info, Rows},
    runtime::{Client, RuntimeError},
};
use crate::Faults;
use baton_haproxy::servers::{self, Server};
use baton_types::{
    health::shortfall::{Shortfall, summarize},
    ids::Nanos,
};

/// Requests the frontends (1) of all proxies.
const FRONTENDS: &str = "show stat -1 1 -1";

/// The frontends and backends of an instance, by name.
#[derive(Debug, Default)]
pub struct Proxies {
    /// The status of each frontend.
    frontends: BTreeMap<String, String>,
    backends: BTreeMap<String, Backend>,
    /// The [`servers::signature`], which saves the copier a query of its own.
    pub signature: u64,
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
    /// Asks for these and for the process information at once, which wakes both sides only once.
    pub fn query(client: &Client) -> Result<(Info, Option<Self>), RuntimeError> {
        let text = client.query(&format!("show info;{FRONTENDS};{}", servers::COMMAND))?;
        // An empty line ends each response. A reload can cut off the later ones.
        let mut responses = text.split_inclusive("\n\n").filter(|response| response.ends_with("\n\n"));
        let info = Info::parse(responses.next().unwrap_or_default());
        let parse = |(frontends, servers)| Self::new(&Rows::parse_csv(frontends), &servers::parse(servers));
        Ok((info, responses.next().zip(responses.next()).map(parse)))
    }

    fn new(frontends: &Rows, servers: &[Server<'_>]) -> Self {
        let frontends = frontends.iter().map(|row| (row.get("pxname").to_owned(), row.get("status").to_owned()));
        let mut backends = BTreeMap::new();
        for members in servers.chunk_by(|a, b| a.backend == b.backend) {
            let mut backend = Backend::default();
            // A server whose name does not resolve is wanted, and counts as down.
            for server in members.iter().filter(|server| !server.is_out_of_service()) {
                backend.wanted += 1;
                backend.up += u32::from(server.is_up() && !server.awaits_first_check());
                backend.unchecked += u32::from(server.is_up() && server.awaits_first_check());
            }
            backends.insert(members[0].backend.to_owned(), backend);
        }
        Self { frontends: frontends.collect(), backends, signature: servers::signature(servers) }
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
    /// The backends with too few servers, and the description of each.
    short: BTreeMap<String, String>,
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
            let text = if up + unchecked < needed {
                format!("backend {name} has {up} of {wanted} servers up")
            } else {
                findings.undecided = Some(name.clone());
                match before.map(|before| before.short.get(name)) {
                    None => format!("the servers of backend {name} are not checked yet"),
                    Some(Some(text)) => text.clone(),
                    Some(None) => continue,
                }
            };
            findings.short.insert(name.clone(), text.clone());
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server is given by its backend and its state.
    fn proxies(frontend: &str, servers: &[(&str, &str)]) -> Proxies {
        let row = |(backend, state): &(&str, &str)| {
            let (operational, admin, status) = match *state {
                "UP" => (2, 0, 6),
                "INI" => (2, 0, 1),
                "DOWN" => (0, 0, 8),
                "FAILED" => (2, 0, 17),
                "NOLB" => (3, 0, 16),
                "MAINT" => (0, 1, 6),
                "MAINT (via)" => (0, 2, 6),
                "MAINT (resolution)" => (0, 32, 1),
                "DRAIN" => (2, 8, 6),
                "DRAIN, DOWN" => (0, 8, 8),
                other => panic!("{other}"),
            };
            let health = if matches!(status, 8 | 17) { 0 } else { 4 };
            let check = format!("{status} 3 {health} 6");
            format!("3 {backend} 1 s 127.0.0.1 {operational} {admin} 1 1 9 {check} 0 0 0 - 80 - 0 0 - - 0\n")
        };
        let text: String = servers.iter().map(row).collect();
        Proxies::new(&Rows::parse_csv(&format!("# pxname,status\n{frontend}")), &servers::parse(&text))
    }

    fn problems(proxies: &Proxies, minimum: u32) -> Vec<String> {
        let findings = Findings::new(proxies, None, Minimum::Relative(minimum), None, 1);
        findings.faults.shortfalls.iter().map(|(shortfall, _)| shortfall.text.clone()).collect()
    }

    /// Surveys the backends a and b, which have one server each.
    fn survey([a, b]: [&str; 2], minimum: Minimum, before: Option<&Findings>, now: Nanos) -> Findings {
        Findings::new(&proxies("f,FULL", &[("a", a), ("b", b)]), None, minimum, before, now)
    }

    #[test]
    fn servers_that_are_out_of_service_are_not_required() {
        for state in ["MAINT", "MAINT (via)", "DRAIN", "DRAIN, DOWN", "NOLB"] {
            let proxies = proxies("f,OPEN", &[("b", "UP"), ("b", state), ("c", state)]);
            assert_eq!(problems(&proxies, 2), Vec::<String>::new(), "{state}");
        }
    }

    #[test]
    fn problems_name_the_frontend_or_backend() {
        let broken = proxies("f,STOP", &[("b", "DOWN"), ("b", "INI"), ("c", "MAINT (resolution)"), ("d", "UP")]);
        let expected = [
            "frontend f is STOP and does not accept connections",
            "the servers of backend b are not checked yet",
            "backend c has 0 of 1 servers up",
        ];
        assert_eq!(problems(&broken, 1), expected);
        assert_eq!(problems(&broken, 2)[1], "backend b has 0 of 2 servers up");
        assert_eq!(problems(&broken, 0).len(), 1);
        assert_eq!(problems(&proxies("", &[]), 1), ["HAProxy has no frontend"]);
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
    fn a_server_that_has_just_failed_its_first_check_has_not_recovered() {
        let first = survey(["UP", "DOWN"], Minimum::Relative(1), None, 1);
        assert_eq!(survey(["UP", "FAILED"], Minimum::Relative(1), Some(&first), 2).faults, first.faults);
    }

    #[test]
    fn an_explicit_minimum_is_not_compared_with_the_owner() {
        let faults = survey(["UP", "DOWN"], Minimum::Required(1), None, 1).faults;
        assert_eq!(faults.shortfalls, []);
        assert_eq!(faults.unmet.as_deref(), Some("backend b has 0 of 1 servers up (`backends_min` is 1)"));
    }
}
