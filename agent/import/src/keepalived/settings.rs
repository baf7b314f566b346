//! Interprets the statements of one node's keepalived.conf.

use std::{collections::BTreeMap, net::IpAddr};

use super::{
    super::report::{Outcome, Report, SourceLine},
    address::{self, Address, RouteOrRule},
    blocks::Statement,
    checks::{self, Tracked, Tracker, TrackerKind},
    command, keywords, report_converted,
};

/// The priority that keepalived uses if none is given or it is not a number.
const DEFAULT_PRIORITY: u8 = 100;

/// The settings of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub instances: Vec<Instance>,
    pub sync_groups: Vec<SyncGroup>,
    /// Indexed by kind and name.
    pub trackers: BTreeMap<(TrackerKind, String), Tracker>,
    /// The default user for scripts.
    pub script_user: Option<String>,
    /// Whether the file has any keepalived section.
    pub is_keepalived: bool,
}

/// A `vrrp_instance`.
#[derive(Clone, Debug, Default)]
pub(super) struct Instance {
    pub name: String,
    pub origin: SourceLine,
    pub end: SourceLine,
    pub router_id: Option<u8>,
    pub interface: Option<String>,
    pub priority: u8,
    pub priority_origin: Option<SourceLine>,
    /// Whether the priority is a placeholder and not a number.
    pub priority_is_placeholder: bool,
    pub master: bool,
    pub nopreempt: Option<SourceLine>,
    /// In milliseconds.
    pub preempt_delay: Option<u64>,
    pub vmac: Option<SourceLine>,
    pub addresses: Vec<Address>,
    pub routes: Vec<RouteOrRule>,
    pub rules: Vec<RouteOrRule>,
    pub tracked: Vec<Tracked>,
    pub notify_scripts: Vec<NotifyScript>,
    /// The node's own VRRP address; `peers` has those of the other nodes.
    pub source_address: Option<IpAddr>,
    pub peers: Vec<IpAddr>,
    /// The lines that set the source and peer addresses.
    pub peer_origins: Vec<SourceLine>,
}

/// A `vrrp_sync_group`.
#[derive(Clone, Debug, Default)]
pub(super) struct SyncGroup {
    pub name: String,
    pub origin: SourceLine,
    pub end: SourceLine,
    pub members: Vec<String>,
    pub tracked: Vec<Tracked>,
    pub notify_scripts: Vec<NotifyScript>,
}

/// A script that runs on state changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NotifyScript {
    pub origin: SourceLine,
    /// The keyword, such as `notify` or `notify_master`.
    pub event: String,
    pub line: String,
    pub user: Option<String>,
}

impl Settings {
    /// Returns the number of nodes that the file refers to, including its own.
    pub fn node_count(&self) -> usize {
        self.instances.iter().map(|i| i.peers.len()).max().unwrap_or(0) + 1
    }

    /// Returns the trackers that the instances and sync groups use.
    pub fn tracked(&self) -> impl Iterator<Item = &Tracker> {
        let of_groups = self.sync_groups.iter().flat_map(|group| &group.tracked);
        let all = self.instances.iter().flat_map(|i| &i.tracked).chain(of_groups);
        all.filter_map(|tracked| self.trackers.get(&(tracked.kind, tracked.name.clone())))
    }
}

/// Interprets all statements of a file and reports the outcome of each line.
pub(super) fn read(blocks: &[Statement], report: &mut Report) -> Settings {
    let mut settings = Settings::default();
    for statement in blocks {
        settings.is_keepalived |= statement.keyword().starts_with("vrrp")
            || statement.keyword().starts_with("virtual")
            || statement.keyword() == "global_defs";
        match statement.keyword() {
            "global_defs" => {
                report_converted(report, statement, "");
                for inner in statement.children() {
                    match inner.keyword() {
                        "script_user" => {
                            report_converted(report, inner, "default `user` of scripts");
                            settings.script_user = Some(inner.word(1).to_owned()).filter(|user| !user.is_empty());
                        }
                        _ => keywords::report_keyword(inner, report),
                    }
                }
            }
            "vrrp_instance" => settings.instances.push(instance(statement, report)),
            "vrrp_sync_group" => settings.sync_groups.push(sync_group(statement, report)),
            "vrrp_script" | "vrrp_track_process" | "vrrp_track_file" | "track_file" if statement.body.is_some() => {
                let (kind, probe) = checks::probe(statement, report);
                settings.trackers.insert((kind, statement.word(1).to_owned()), probe);
            }
            _ => keywords::report_keyword(statement, report),
        }
    }
    settings
}

fn instance(statement: &Statement, report: &mut Report) -> Instance {
    report_converted(report, statement, "[[group]]");
    let mut i = Instance {
        name: statement.word(1).to_owned(),
        origin: statement.origin,
        end: statement.end,
        priority: DEFAULT_PRIORITY,
        ..Instance::default()
    };
    for inner in statement.children() {
        let one_value =
            ["state", "priority", "interface", "virtual_router_id", "advert_int"].contains(&inner.keyword());
        if one_value && inner.words.len() > 2 {
            let text = format!("keepalived reads only \"{}\" and ignores the rest of this line", inner.word(1));
            report.note(inner.origin, Outcome::Changed, text);
        }
        match inner.keyword() {
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                inner.children().iter().for_each(|line| report_converted(report, line, "[[group.vip]]"));
                report_converted(report, inner, "[[group.vip]]");
                i.addresses.extend(address::parse_addresses(inner, report));
            }
            "interface" => {
                report_converted(report, inner, "interface of the VIPs");
                i.interface = address::interface(inner.word(1), inner, report);
            }
            "state" => {
                report_converted(report, inner, "`prefer` ranks the nodes");
                i.master = inner.word(1).eq_ignore_ascii_case("MASTER");
            }
            "virtual_router_id" => {
                report_converted(report, inner, "groups are identified by name");
                i.router_id = inner.word(1).parse().ok();
            }
            "priority" => {
                report_converted(report, inner, "score in `prefer`");
                i.priority_origin = Some(inner.origin);
                let number = inner.word(1).parse().ok().filter(|p| *p > 0);
                i.priority_is_placeholder = number.is_none();
                i.priority = number.unwrap_or_else(|| {
                    let text =
                        format!("invalid priority \"{}\"; using {DEFAULT_PRIORITY}, as keepalived does", inner.word(1));
                    report.note(inner.origin, Outcome::Changed, text);
                    DEFAULT_PRIORITY
                });
            }
            "nopreempt" => {
                report_converted(report, inner, "`failback` is disabled");
                i.nopreempt = Some(inner.origin);
            }
            "preempt" => report_converted(report, inner, "`failback`"),
            "preempt_delay" => {
                report_converted(report, inner, "`failback_delay`");
                i.preempt_delay = checks::milliseconds(inner.word(1));
            }
            "use_vmac" => {
                report_converted(report, inner, "`virtual_mac`");
                i.vmac = Some(inner.origin);
            }
            "unicast_src_ip" | "mcast_src_ip" => {
                i.peer_origins.push(inner.origin);
                i.source_address = address::parse_cidr(inner.word(1)).map(|(ip, _)| ip);
            }
            "unicast_peer" => {
                i.peer_origins.push(inner.origin);
                for peer in inner.children() {
                    i.peer_origins.push(peer.origin);
                    i.peers.extend(address::parse_cidr(peer.word(0)).map(|(ip, _)| ip));
                }
            }
            // These are parsed below, because they need the addresses.
            "virtual_routes" | "virtual_rules" => {}
            _ if tracked(inner, &mut i.tracked, report) || read_notify_script(inner, &mut i.notify_scripts, report) => {
            }
            _ => keywords::report_keyword(inner, report),
        }
    }
    i.vmac = i.vmac.or_else(|| i.addresses.iter().find(|a| a.vmac).map(|a| a.origin));
    let sources: Vec<IpAddr> = i.addresses.iter().filter_map(|a| a.ip.known()).collect();
    for inner in statement.children() {
        let routes = match inner.keyword() {
            "virtual_routes" => true,
            "virtual_rules" => false,
            _ => continue,
        };
        let text = if routes { "[[group.route]]" } else { "[[group.rule]]" };
        report_converted(report, inner, text);
        inner.children().iter().for_each(|line| report_converted(report, line, text));
        if routes {
            i.routes.extend(address::routes(inner, &sources, report));
        } else {
            i.rules.extend(address::rules(inner, report));
        }
    }
    i
}

fn sync_group(statement: &Statement, report: &mut Report) -> SyncGroup {
    report_converted(report, statement, "merged into one group");
    let mut group = SyncGroup {
        name: statement.word(1).to_owned(),
        origin: statement.origin,
        end: statement.end,
        ..SyncGroup::default()
    };
    for inner in statement.children() {
        match inner.keyword() {
            "group" => {
                report_converted(report, inner, "merged into one group");
                for member in inner.children() {
                    report_converted(report, member, "merged into one group");
                    group.members.extend(member.words.iter().map(|word| word.text.clone()));
                }
            }
            _ if tracked(inner, &mut group.tracked, report)
                || read_notify_script(inner, &mut group.notify_scripts, report) => {}
            // Some files omit the braces of `group`.
            _ if inner.body.is_none()
                && inner.words.len() == 1
                && !inner.keyword().contains("track")
                && inner.keyword() != "smtp_alert" =>
            {
                report_converted(report, inner, "merged into one group");
                group.members.push(inner.keyword().to_owned());
            }
            _ => keywords::report_keyword(inner, report),
        }
    }
    group
}

/// Parses a `track_*` block. Returns `false` for any other statement.
fn tracked(statement: &Statement, to: &mut Vec<Tracked>, report: &mut Report) -> bool {
    let kind = match statement.keyword() {
        "track_script" => TrackerKind::Script,
        "track_process" => TrackerKind::Process,
        "track_file" => TrackerKind::File,
        "track_interface" => TrackerKind::Link,
        _ => return false,
    };
    report_converted(report, statement, "health checks");
    for line in statement.children() {
        report_converted(report, line, "health checks");
        to.extend(checks::tracked(line, kind));
    }
    true
}

/// Parses a `notify*` statement. Returns `false` for any other statement.
fn read_notify_script(statement: &Statement, to: &mut Vec<NotifyScript>, report: &mut Report) -> bool {
    if !statement.keyword().starts_with("notify") {
        return false;
    }
    let (line, rest) = match statement.words.get(1..) {
        // A quoted command line, followed by the user and group.
        Some([first, rest @ ..]) => (first.text.clone(), rest),
        _ => (String::new(), [].as_slice()),
    };
    if line.is_empty() {
        report.note(statement.origin, Outcome::LeftOut, "no script is specified");
    } else if to.iter().any(|known| known.event == statement.keyword()) {
        let text = format!("duplicate `{}`, which keepalived ignores too", statement.keyword());
        report.note(statement.origin, Outcome::LeftOut, text);
    } else {
        let mut read_notify_script =
            NotifyScript { origin: statement.origin, event: statement.keyword().to_owned(), line, user: None };
        match rest.first() {
            Some(word) if command::looks_like_user_name(&word.text) => {
                read_notify_script.user = Some(word.text.clone())
            }
            Some(_) => {
                report.note(
                    statement.origin,
                    Outcome::Changed,
                    "without quotes, keepalived treats the first argument as a user name and runs nothing; Baton \
                     passes all arguments to the script",
                );
                rest.iter().for_each(|word| read_notify_script.line.extend([" ", &word.text]));
            }
            None => {}
        }
        to.push(read_notify_script);
    }
    true
}
