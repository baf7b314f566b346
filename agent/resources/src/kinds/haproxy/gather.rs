//! Reads the runtime state that a planned move transfers from a running HAProxy.

use std::net::IpAddr;

use super::{
    response::{Row, Rows, parse_entries, parse_lists},
    runtime::{Client, RuntimeError},
    state::{Admin, List, Server, State, is_entry, is_file, is_map_entry},
};

/// The bits of `srv_admin_state` for maintenance and drain set by an operator. Other bits come from
/// the configuration, a tracked server, or a name that does not resolve.
const FORCED_MAINT: u32 = 0x01;
const FORCED_DRAIN: u32 = 0x08;
/// The bit of `srv_admin_state` for the keyword `disabled`.
const CONFIGURED_MAINT: u32 = 0x04;
/// Bits of `srv_check_state` and `srv_agent_state`.
const CHECK_CONFIGURED: u32 = 0x02;
const CHECK_ENABLED: u32 = 0x04;

/// The value of `srv_fqdn` for a server that is configured by address.
const NO_NAME: &str = "-";

/// Returns the state to transfer, and descriptions of what cannot be transferred.
pub fn gather(client: &Client) -> Result<(State, Vec<String>), RuntimeError> {
    let mut skipped = Vec::new();
    let servers = servers(client)?;
    let maps = lists(client, "map", is_map_entry, &mut skipped)?;
    let acls = lists(client, "acl", is_entry, &mut skipped)?;
    Ok((State::new(servers, maps, acls), skipped))
}

pub fn servers(client: &Client) -> Result<Vec<Server>, RuntimeError> {
    let table = Rows::parse_space_separated(&client.query("show servers state")?);
    Ok(table.iter().filter_map(|row| server(&row)).collect())
}

/// Returns the servers that an operator has drained or put into maintenance, except those that the
/// file disables.
pub fn out_of_service(client: &Client) -> Result<Vec<Server>, RuntimeError> {
    let table = Rows::parse_space_separated(&client.query("show servers state")?);
    let enabled = table.iter().filter(|row| row.number("srv_admin_state").is_some_and(|a| a & CONFIGURED_MAINT == 0));
    Ok(enabled.filter_map(|row| server(&row)).filter(|server| server.admin != Admin::Ready).collect())
}

fn server(row: &Row<'_>) -> Option<Server> {
    let admin = row.number("srv_admin_state")?;
    let running = |column| {
        let bits = row.number(column).unwrap_or(0);
        (bits & CHECK_CONFIGURED != 0).then_some(bits & CHECK_ENABLED != 0)
    };
    let named = !matches!(row.get("srv_fqdn"), "" | NO_NAME);
    let address = if named { None } else { row.get("srv_addr").parse::<IpAddr>().ok() };
    Some(Server {
        backend: row.get("be_name").to_owned(),
        name: row.get("srv_name").to_owned(),
        weight: row.number("srv_uweight")?,
        admin: match admin {
            a if a & FORCED_MAINT != 0 => Admin::Maint,
            a if a & FORCED_DRAIN != 0 => Admin::Drain,
            _ => Admin::Ready,
        },
        address: address.zip(row.get("srv_port").parse().ok()),
        checks: running("srv_check_state"),
        agent: running("srv_agent_state"),
        up: row.number("srv_op_state")? != 0,
    })
}

/// Reads all maps or all ACLs, depending on `kind`.
fn lists(
    client: &Client,
    kind: &str,
    is_valid: fn(&str) -> bool,
    skipped: &mut Vec<String>,
) -> Result<Vec<List>, RuntimeError> {
    let mut lists = Vec::new();
    for listed in parse_lists(&client.query(&format!("show {kind}"))?) {
        if !is_file(&listed.file) {
            skipped.push(format!("{kind} {}, whose name cannot be used in a runtime API command", listed.file));
            continue;
        }
        let mut entries = parse_entries(&client.query(&format!("show {kind} {}", listed.reference))?);
        let all = entries.len();
        entries.retain(|e| is_valid(e));
        if entries.len() < all {
            skipped.push(format!(
                "{} entries of {kind} {}, which cannot be transferred",
                all - entries.len(),
                listed.file
            ));
        }
        lists.push(List { file: listed.file, entries });
    }
    Ok(lists)
}
