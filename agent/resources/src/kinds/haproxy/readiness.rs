//! Queries the runtime API to determine whether HAProxy is ready to serve, and describes any
//! problems.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    response::{Info, Rows},
    runtime::{Client, RuntimeError},
};
use baton_cluster::rollout::Fitness;

/// The oldest release that supports map transactions and `idle-close-on-response`.
pub const RELEASE_MIN: (u32, u32) = (2, 4);
/// The maximum number of backends to list.
const NAMED_MAX: usize = 3;

/// Requests the frontends (1), backends (2) and servers (4) of all proxies.
const STAT: &str = "show stat -1 7 -1";
/// The bits of `srv_admin_state` for a drain set by an operator or agent check, and for one
/// inherited from a tracked server.
const DRAINED: u32 = 0x18;

/// A set of (backend name, server name) pairs.
type Servers = BTreeSet<(String, String)>;

/// Returns the responding worker's information and the problems that prevent it from serving, if
/// any.
pub fn query_readiness(client: &Client, backends_min: u32) -> Result<(Info, Vec<String>), RuntimeError> {
    let info = Info::parse(&client.query("show info")?);
    let mut problems = info_problems(&info);
    if problems.is_empty() {
        let stat = client.query(STAT)?;
        problems.extend(proxy_problems(&stat, backends_min, &Servers::new()));
        if !problems.is_empty() {
            // A drained server whose check fails shows as "DOWN", like a server that should be
            // serving.
            let drained = drained(&client.query("show servers state")?);
            problems = proxy_problems(&stat, backends_min, &drained);
        }
    }
    Ok((info, problems))
}

/// Like [`query_readiness`], but a problem is not final while a new worker is taking over or has
/// servers that it has not checked yet.
pub fn query_fitness(client: &Client, backends_min: u32) -> Result<Fitness, RuntimeError> {
    let is_checking = Rows::parse_csv(&client.query(STAT)?)
        .iter()
        .any(|row| is_unchecked(row.get("check_status")) && row.get("status").starts_with("UP"));
    let (info, problems) = query_readiness(client, backends_min)?;
    Ok(match problems.join("; ") {
        text if text.is_empty() => Fitness::Healthy,
        text if is_checking || info.stopping => Fitness::Pending(text),
        text => Fitness::Failed(text),
    })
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

fn info_problems(info: &Info) -> Vec<String> {
    let mut problems = Vec::new();
    let (major, minor) = RELEASE_MIN;
    match info.release() {
        Some(release) if release >= RELEASE_MIN => {}
        Some(_) => problems
            .push(format!("HAProxy version {} is not supported; {major}.{minor} or later is required", info.version)),
        None => problems.push("the stats socket did not report an HAProxy version".to_owned()),
    }
    if info.stopping {
        problems.push(format!("HAProxy worker {} is stopping", info.pid));
    }
    problems
}

fn proxy_problems(stat: &str, backends_min: u32, drained: &Servers) -> Vec<String> {
    let table = Rows::parse_csv(stat);
    let mut problems = Vec::new();
    let mut frontends = 0_usize;
    // For each backend, the number of servers that should serve and the number that are up.
    let mut backends: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    for row in table.iter() {
        let status = row.get("status");
        match row.get("type") {
            "0" => {
                frontends += 1;
                // A full frontend is bound and queues connections.
                if !matches!(status, "OPEN" | "FULL") {
                    problems
                        .push(format!("frontend {} is {status} and does not accept connections", row.get("pxname")));
                }
            }
            "2" => {
                let (wanted, up) = backends.entry(row.get("pxname")).or_default();
                let name = || (row.get("pxname").to_owned(), row.get("svname").to_owned());
                let out = is_out_of_service(status) || (!drained.is_empty() && drained.contains(&name()));
                *wanted += u32::from(!out);
                // HAProxy shows a server as up before its first check, but that is unconfirmed.
                let checked = !is_unchecked(row.get("check_status"));
                *up += u32::from(checked && (status.starts_with("UP") || status == "no check"));
            }
            _ => {}
        }
    }
    if frontends == 0 {
        problems.push("HAProxy has no frontend".to_owned());
    }
    let short: Vec<String> = backends
        .iter()
        .filter(|(_, (wanted, up))| *up < backends_min.min(*wanted))
        .map(|(name, (wanted, up))| format!("backend {name} has {up} of {wanted} servers up"))
        .collect();
    let more = short.len().saturating_sub(NAMED_MAX);
    problems.extend(short.into_iter().take(NAMED_MAX));
    if more > 0 {
        problems.push(format!("and {more} more backends have too few servers up"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "# pxname,svname,status,weight,type,check_status\n";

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
    fn old_or_stopping_haproxy_is_not_ready() {
        let info = |text| info_problems(&Info::parse(text));
        assert_eq!(info("Version: 2.4.0\nPid: 1\n"), Vec::<String>::new());
        assert_eq!(info("Version: 2.2.9\n"), ["HAProxy version 2.2.9 is not supported; 2.4 or later is required"]);
        assert_eq!(info("Version: 3.0.1\nPid: 7\nStopping: 1\n"), ["HAProxy worker 7 is stopping"]);
        assert_eq!(info("").len(), 1);
    }
}
