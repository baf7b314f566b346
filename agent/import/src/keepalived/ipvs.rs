//! Keeps keepalived for its `virtual_server` blocks.
//!
//! `keepalived --check` runs only the IPVS part of an unchanged keepalived.conf, so Baton does not
//! have to interpret these blocks.

use std::net::IpAddr;

use baton_joining::writer::{Group, Section};

use super::{address, blocks::Statement};
use crate::{
    names,
    report::{Outcome, Report, SourceLine},
};

const COMMAND: [&str; 5] =
    ["/usr/sbin/keepalived", "--check", "--dont-fork", "--log-console", "--use-file=/etc/keepalived/keepalived.conf"];
const SERVER_DOWN_HOOK: &str = "this runs when a server is down; if it stopped keepalived to trigger a failover, add a \
    [[group.resource]] with `kind = \"check\"` and `tcp` instead (docs/reference/resources/check.md)";

/// The IPVS statements of one node.
#[derive(Debug, Default)]
pub(super) struct Ipvs {
    /// Each `virtual_server`, with its address unless it uses a firewall mark or a group.
    servers: Vec<(SourceLine, Option<IpAddr>)>,
    lines: Vec<SourceLine>,
    down_hooks: Vec<SourceLine>,
}

impl Ipvs {
    /// Reads a statement for keepalived's checker process. Returns `false` for any other statement.
    pub fn read(&mut self, statement: &Statement) -> bool {
        match statement.keyword() {
            "virtual_server" => self.servers.push((statement.origin, statement.word(1).parse().ok())),
            "virtual_server_group" | "SSL" | "rs_init_notifies" | "no_checker_emails" | "smtp_alert_checker" => {}
            "lvs_id" | "lvs_sync_daemon" | "lvs_sync_daemon_interface" => return false,
            keyword if ["lvs_", "checker_", "nftables_ipvs"].iter().any(|prefix| keyword.starts_with(prefix)) => {}
            _ => return false,
        }
        self.keep(statement);
        true
    }

    fn keep(&mut self, statement: &Statement) {
        if let Some("notify_down" | "quorum_down") = statement.words_from(0).next() {
            self.down_hooks.push(statement.origin);
        }
        self.lines.push(statement.origin);
        statement.children().iter().for_each(|child| self.keep(child));
    }
}

/// Adds keepalived to the group that has the first virtual server's address, and reports the IPVS
/// statements of all nodes.
pub(super) fn translate(nodes: &[&Ipvs], groups: &mut [Group], report: &mut Report) {
    let lines = || nodes.iter().flat_map(|node| &node.lines);
    let servers = || nodes.iter().flat_map(|node| &node.servers);
    if servers().next().is_none() {
        return lines().for_each(|line| report.note(*line, Outcome::NotNeeded, "there is no `virtual_server`"));
    }
    let has_address = |group: &Group, ip: IpAddr| {
        group.sections("vip").filter_map(|vip| address::parse_cidr(vip.text("address")?)).any(|(vip, _)| vip == ip)
    };
    let index =
        servers().find_map(|(_, ip)| groups.iter().position(|group| ip.is_some_and(|ip| has_address(group, ip))));
    let Some(group) = groups.get_mut(index.unwrap_or(0)) else {
        let text = "there is no VIP for Baton to manage; keep running keepalived for IPVS";
        return lines().for_each(|line| report.note(*line, Outcome::LeftOut, text));
    };
    let name = names::unique("ipvs", |name| group.sections("resource").any(|other| other.text("name") == Some(name)));
    let text = format!("stays in /etc/keepalived/keepalived.conf, which the resource {}/{name} reads", group.name());
    lines().for_each(|line| report.note(*line, Outcome::Converted, text.as_str()));
    let text = format!(
        "Baton runs keepalived on every node for IPVS only, as the resource {}/{name}; see \"IPVS\" in \
         docs/how-to/migrate-from-keepalived.md for the limits",
        group.name()
    );
    servers().for_each(|(line, _)| report.note(*line, Outcome::Changed, text.as_str()));
    nodes
        .iter()
        .flat_map(|node| &node.down_hooks)
        .for_each(|line| report.note(*line, Outcome::Changed, SERVER_DOWN_HOOK));
    let section =
        Section::default().comment("keepalived manages the `virtual_server` blocks, and no longer runs VRRP.");
    let section = section.with("name", name).with("kind", "process").with("command", COMMAND);
    group
        .add("resource", section.with("reload_signal", "SIGHUP").with("everywhere", true).with("requires", Vec::new()));
}
