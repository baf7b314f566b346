//! Whether a HAProxy is fit to serve: asks the runtime API, and puts what is missing into words.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    answer::{Info, Rows},
    runtime::{Client, RuntimeError},
};

/// The oldest release that has what is needed: transactions of maps, and `idle-close-on-response`.
pub const RELEASE_MIN: (u32, u32) = (2, 4);
/// More backends than this are not named one by one.
const NAMED_MAX: usize = 3;

/// Frontends (1), backends (2) and servers (4) of all proxies.
const STAT: &str = "show stat -1 7 -1";
/// Bits of `srv_admin_state`: drained by an operator or an agent check, and by the server that this one follows.
const DRAINED: u32 = 0x18;

/// Servers by their backend's name and their own.
type Servers = BTreeSet<(String, String)>;

/// Who answers, and what stands in the way of serving, in words; empty when nothing does.
///
/// # Errors
/// The runtime API's.
pub fn look(client: &Client, backends_min: u32) -> Result<(Info, Vec<String>), RuntimeError> {
    let info = Info::parse(&client.ask("show info")?);
    let mut missing = info_troubles(&info);
    if missing.is_empty() {
        let stat = client.ask(STAT)?;
        missing.extend(proxy_troubles(&stat, backends_min, &Servers::new()));
        if !missing.is_empty() {
            // A drained server whose check fails is "DOWN", as one is that should serve.
            let drained = drained(&client.ask("show servers state")?);
            missing = proxy_troubles(&stat, backends_min, &drained);
        }
    }
    Ok((info, missing))
}

fn drained(state: &str) -> Servers {
    let table = Rows::parse_blanks(state);
    let drained = table.iter().filter(|row| row.number("srv_admin_state").is_some_and(|admin| admin & DRAINED != 0));
    drained.map(|row| (row.get("be_name").to_owned(), row.get("srv_name").to_owned())).collect()
}

/// Whether nobody expects a server to take new sessions: it was taken out on purpose, which holds on the other node, too. One without
/// an address is plainly down.
fn is_out(status: &str) -> bool {
    // Followed by what is under way, or by who wants it: "DRAIN 2/3", "DRAIN (agent)". NOLB: its own check asks for no more.
    let word = status.split(' ').next().unwrap_or(status);
    matches!(word, "DRAIN" | "NOLB") || (word == "MAINT" && !status.contains("resolution"))
}

fn info_troubles(info: &Info) -> Vec<String> {
    let mut missing = Vec::new();
    let (major, minor) = RELEASE_MIN;
    match info.release() {
        Some(release) if release >= RELEASE_MIN => {}
        Some(_) => missing
            .push(format!("HAProxy version {} is not supported; {major}.{minor} or later is required", info.version)),
        None => missing.push("the stats socket did not report an HAProxy version".to_owned()),
    }
    if info.stopping {
        missing.push(format!("HAProxy worker {} is stopping", info.pid));
    }
    missing
}

fn proxy_troubles(stat: &str, backends_min: u32, drained: &Servers) -> Vec<String> {
    let table = Rows::parse_csv(stat);
    let mut missing = Vec::new();
    let mut frontends = 0_usize;
    // Of each backend: servers that shall serve, and servers that can.
    let mut backends: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    for row in table.iter() {
        let status = row.get("status");
        match row.get("type") {
            "0" => {
                frontends += 1;
                // A full one is bound, and queues.
                if !matches!(status, "OPEN" | "FULL") {
                    missing.push(format!("frontend {} is {status} and does not accept connections", row.get("pxname")));
                }
            }
            "2" => {
                let (wanted, up) = backends.entry(row.get("pxname")).or_default();
                let name = || (row.get("pxname").to_owned(), row.get("svname").to_owned());
                let out = is_out(status) || (!drained.is_empty() && drained.contains(&name()));
                *wanted += u32::from(!out);
                // A server whose check has not run yet counts as up for HAProxy, but nobody has seen it.
                let checked = row.get("check_status").trim_start_matches("* ") != "INI";
                *up += u32::from(checked && (status.starts_with("UP") || status == "no check"));
            }
            _ => {}
        }
    }
    if frontends == 0 {
        missing.push("HAProxy has no frontend".to_owned());
    }
    let short: Vec<String> = backends
        .iter()
        .filter(|(_, (wanted, up))| *up < backends_min.min(*wanted))
        .map(|(name, (wanted, up))| format!("backend {name} has {up} of {wanted} servers up"))
        .collect();
    let more = short.len().saturating_sub(NAMED_MAX);
    missing.extend(short.into_iter().take(NAMED_MAX));
    if more > 0 {
        missing.push(format!("and {more} more backends have too few servers up"));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "# pxname,svname,status,weight,type,check_status\n";

    #[test]
    fn servers_in_maintenance_are_not_asked_for() {
        let stat = format!(
            "{HEAD}f,FRONTEND,OPEN,,0,\nb,s1,UP,1,2,L4OK\nb,s2,MAINT,1,2,\nc,s1,MAINT (via b/s2),1,2,\nc,s2,DRAIN,1,2,L4OK\n"
        );
        assert_eq!(proxy_troubles(&stat, 2, &Servers::new()), Vec::<String>::new());
    }

    #[test]
    fn drained_servers_are_not_asked_for_whatever_else_they_are() {
        let stat = format!(
            "{HEAD}f,FRONTEND,OPEN,,0,\nb,s1,DRAIN (agent),1,2,L4OK\nb,s2,DRAIN 2/3,1,2,L4OK\nb,s3,NOLB,1,2,L7OKC\nc,s1,DOWN,1,2,L4CON\n"
        );
        let state = "1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state\n3 b 1 s1 - 2 0\n4 c 1 s1 - 0 8\n";
        assert_eq!(proxy_troubles(&stat, 1, &drained(state)), Vec::<String>::new());
        assert_eq!(proxy_troubles(&stat, 1, &Servers::new()), ["backend c has 0 of 1 servers up"]);
    }

    #[test]
    fn what_is_missing_is_named() {
        let stat = format!(
            "{HEAD}f,FRONTEND,STOP,,0,\nb,s1,DOWN 1/2,1,2,L4CON\nb,s2,UP,1,2,* INI\nc,s1,MAINT (resolution),1,2,\nd,s1,no check,1,2,\n"
        );
        let expected = [
            "frontend f is STOP and does not accept connections",
            "backend b has 0 of 2 servers up",
            "backend c has 0 of 1 servers up",
        ];
        assert_eq!(proxy_troubles(&stat, 1, &Servers::new()), expected);
        assert_eq!(proxy_troubles(&stat, 0, &Servers::new()).len(), 1);
        assert_eq!(proxy_troubles("", 1, &Servers::new()), ["HAProxy has no frontend"]);
    }

    #[test]
    fn an_old_or_a_stopping_one_is_not_fit() {
        let info = |text| info_troubles(&Info::parse(text));
        assert_eq!(info("Version: 2.4.0\nPid: 1\n"), Vec::<String>::new());
        assert_eq!(info("Version: 2.2.9\n"), ["HAProxy version 2.2.9 is not supported; 2.4 or later is required"]);
        assert_eq!(info("Version: 3.0.1\nPid: 7\nStopping: 1\n"), ["HAProxy worker 7 is stopping"]);
        assert_eq!(info("").len(), 1);
    }
}
