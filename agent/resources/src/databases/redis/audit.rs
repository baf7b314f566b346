//! What a failover of Redis assumes, and what it does not carry over.

use std::collections::BTreeSet;

use baton_replication::Instance;

use super::Redis;
use crate::databases::{Outcome, audit::Audit, tools::Fields};

/// Without the first three, confirmed writes are lost when all servers restart.
const REQUIRED: [(&str, &str); 4] = [
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("no-appendfsync-on-rewrite", "no"),
    ("replica-read-only", "yes"),
];
const COMPARED: [&str; 4] = ["maxmemory", "maxmemory-policy", "databases", "notify-keyspace-events"];
const OTHERS: [&str; 4] = ["requirepass", "masterauth", "masteruser", "min-replicas-to-write"];

pub(super) async fn settings(server: &Redis, own: &Instance) -> Outcome<Audit> {
    let mut words = Vec::new();
    for name in REQUIRED.map(|(name, _)| name).into_iter().chain(COMPARED).chain(OTHERS) {
        let reply = server.call(&format!("CONFIG GET {name}")).await?;
        words.extend([name, reply.split_once('\n').unwrap_or_default().1].map(str::to_owned));
    }
    let settings = Fields::from_alternating(words.iter().map(String::as_str));
    let mut audit = judge(&settings, &server.info().await?, own, server.replicas as u64);
    // Redis 5 has no users.
    if let Ok(users) = server.call("ACL USERS").await {
        audit.compare(&Fields::parse(&format!("ACL USERS:{}", users.replace('\n', " "))), &["ACL USERS"]);
    }
    Ok(audit)
}

fn judge(settings: &Fields, info: &Fields, own: &Instance, replicas: u64) -> Audit {
    let mut audit = Audit::default();
    audit.compare(settings, &COMPARED);
    for (name, safe) in REQUIRED {
        audit.require(settings, name, &[safe]);
    }
    let password = settings.text("requirepass");
    if !password.is_empty() && settings.text("masteruser").is_empty() && settings.text("masterauth") != password {
        audit.cannot_reconnect("`masterauth` differs from `requirepass`", "Set both to the same password on all nodes");
    }
    if !own.is_primary {
        return audit;
    }
    // A replica that has reconnected is listed twice until its first connection times out.
    let connections =
        (0..info.number("connected_slaves").unwrap_or(0)).map(|number| info.text(&format!("slave{number}")));
    let servers: BTreeSet<&str> = connections.filter_map(|line| Some(line.split_once(",state=online")?.0)).collect();
    if servers.len() as u64 > replicas {
        let reason = format!("WAIT also counts a replica outside the group (`connected_slaves` is {})", servers.len());
        audit.risk("connected_slaves", &reason, "Disconnect that replica, or let clients wait for all replicas");
    }
    if settings.number("min-replicas-to-write").is_ok_and(|needed| needed >= replicas.max(1)) {
        audit.side_effect(
            "min-replicas",
            "a move or failover stops writes until the old primary replicates",
            "`min-replicas-to-write` is set",
            "",
        );
    }
    if info.number("number_of_cached_scripts").unwrap_or(0) > 0 {
        audit.side_effect(
            "scripts",
            "a move or failover empties the script cache",
            "EVALSHA fails until clients load their scripts again",
            "",
        );
    }
    audit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_further_server_counts_as_a_foreign_replica() {
        let settings = Fields::from_alternating(REQUIRED.into_iter().flat_map(<[&str; 2]>::from));
        let audit = |second: &str| {
            let info =
                format!("connected_slaves:2\nslave0:ip=a,port=1,state=online,offset=5\nslave1:{second},state=online");
            judge(&settings, &Fields::parse(&info), &Instance { is_primary: true, ..Instance::default() }, 1)
        };
        assert!(audit("ip=a,port=1").findings.is_empty());
        assert_eq!(audit("ip=a,port=2").items(), ["connected_slaves"]);
    }
}
