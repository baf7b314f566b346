//! Interprets the statements of one node's keepalived.conf.

mod sync_group;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
};

use self::sync_group::read_sync_group;
use super::{
    address::{self, Address},
    blocks::Statement,
    command,
    ipvs::Ipvs,
    keywords,
    mail::Mail,
    routes::{self, RouteOrRule},
    tolerance::Tolerance,
    trackers::{self, Tracked, Tracker, TrackerKind},
};
use crate::report::{Outcome, Report, SourceLine};

/// The priority that keepalived uses if none is given or it is not a number.
const DEFAULT_PRIORITY: u8 = 100;
/// The priority of the VRRP address owner, which always preempts and ignores weights.
const OWNER_PRIORITY: u8 = 255;

/// The settings of one node.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub instances: Vec<Instance>,
    pub sync_groups: Vec<SyncGroup>,
    /// Indexed by kind and name.
    pub trackers: BTreeMap<(TrackerKind, String), Tracker>,
    /// The default user for scripts.
    pub script_user: Option<String>,
    default_interface: Option<String>,
    /// The default for instances.
    garp_refresh: Option<Timer>,
    pub tolerance: Tolerance,
    pub mail: Mail,
    pub ipvs: Ipvs,
    /// Whether the file has any keepalived section.
    pub is_keepalived: bool,
}

/// A duration in milliseconds, and the line that sets it.
pub(super) type Timer = (u64, SourceLine);

/// A `vrrp_instance`.
#[derive(Debug, Default)]
pub(super) struct Instance {
    pub name: String,
    pub origin: SourceLine,
    pub end: SourceLine,
    pub router_id: Option<u8>,
    pub interface: Option<String>,
    pub interface_origin: SourceLine,
    pub dont_track_primary: bool,
    pub priority: u8,
    pub priority_origin: Option<SourceLine>,
    /// Whether the priority is a placeholder and not a number.
    pub priority_is_placeholder: bool,
    pub master: bool,
    /// The `nopreempt` line, unless keepalived ignores it.
    pub nopreempt: Option<SourceLine>,
    pub preempt_delay: Option<Timer>,
    pub tolerance: Tolerance,
    pub garp_refresh: Option<Timer>,
    pub vmac: Option<VirtualMac>,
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

/// A `use_vmac`.
#[derive(Debug, Default)]
pub(super) struct VirtualMac {
    pub origin: SourceLine,
    /// The name of the macvlan interface, if it is not the default.
    interface: Option<String>,
    /// The octets of the MAC address, if it is not the default. The last one may be missing.
    pub octets: Vec<u8>,
}

/// A `vrrp_sync_group`.
#[derive(Debug, Default)]
pub(super) struct SyncGroup {
    pub name: String,
    pub origin: SourceLine,
    pub end: SourceLine,
    pub members: Vec<String>,
    /// Whether the weighted trackers of the members apply.
    allows_weights: bool,
    pub tracked: Vec<Tracked>,
    pub notify_scripts: Vec<NotifyScript>,
}

/// A script that runs on state changes.
#[derive(Debug)]
pub(super) struct NotifyScript {
    pub origin: SourceLine,
    /// The keyword, such as `notify` or `notify_master`.
    pub event: String,
    pub line: String,
    pub user: Option<String>,
}

/// Interprets all statements of a file and reports the outcome of each line.
pub(super) fn read(statements: &[Statement], report: &mut Report) -> Settings {
    let mut settings = Settings::default();
    for statement in statements {
        let keyword = statement.keyword();
        settings.is_keepalived |=
            keyword.starts_with("vrrp") || keyword.starts_with("virtual") || keyword == "global_defs";
        match keyword {
            "global_defs" => {
                statement.report_converted("", report);
                statement.children().iter().for_each(|line| settings.read_global(line, report));
            }
            "vrrp_instance" => settings.instances.push(read_instance(statement, &mut settings.mail, report)),
            "vrrp_sync_group" => settings.sync_groups.push(read_sync_group(statement, &mut settings.mail, report)),
            "vrrp_script" | "vrrp_track_process" | "vrrp_track_file" | "track_file" if statement.body.is_some() => {
                let (kind, tracker) = trackers::read_tracker(statement, report);
                match settings.trackers.entry((kind, statement.word(1).to_owned())) {
                    Entry::Vacant(entry) => drop(entry.insert(tracker)),
                    Entry::Occupied(_) => {
                        let text = "keepalived uses the first definition with this name, and so does Baton";
                        statement.report_block(Outcome::LeftOut, text, report);
                    }
                }
            }
            "interface_up_down_delays" => settings.tolerance.read_link_delays(statement, report),
            _ if settings.ipvs.read(statement) => {}
            _ => keywords::report_keyword(statement, report),
        }
    }
    statements.iter().for_each(|statement| statement.report_unread(report));
    settings.apply_defaults();
    settings.remove_ineffective_trackers(report);
    settings
}

impl Settings {
    /// Returns the number of nodes that the file refers to, including its own.
    pub fn node_count(&self) -> usize {
        self.instances.iter().map(|i| i.peers.len()).max().unwrap_or(0) + 1
    }

    /// Returns the trackers that the instances and sync groups use.
    pub fn tracked(&self) -> impl Iterator<Item = &Tracker> {
        let of_groups = self.sync_groups.iter().flat_map(|group| &group.tracked);
        self.instances.iter().flat_map(|i| &i.tracked).chain(of_groups).filter_map(|tracked| self.tracker(tracked))
    }

    /// Returns the definition that an entry refers to. Interfaces have none.
    pub fn tracker(&self, tracked: &Tracked) -> Option<&Tracker> {
        self.trackers.get(&(tracked.kind, tracked.name.clone()))
    }

    /// Returns the weight of an entry, and whether it is reversed.
    pub fn weight_of(&self, tracked: &Tracked) -> (i64, bool) {
        let (weight, reverse) = self.tracker(tracked).map_or((0, false), |tracker| (tracker.weight, tracker.reverse));
        (tracked.weight.unwrap_or(weight), tracked.reverse.unwrap_or(reverse))
    }

    fn read_global(&mut self, line: &Statement, report: &mut Report) {
        match line.keyword() {
            "script_user" => {
                line.report_converted("default `user` of scripts", report);
                self.script_user = trackers::read_user(line, 1, report);
            }
            "default_interface" => {
                line.report_converted("interface of the VIPs", report);
                self.default_interface = address::interface(line.word(1), line, report);
            }
            "vrrp_garp_master_refresh" => self.garp_refresh = read_timer(line, "`announce_interval`", report),
            "vrrp_down_timer_adverts" => self.tolerance.read(line, report),
            _ if self.mail.read(line) || self.ipvs.read(line) => {}
            _ => keywords::report_keyword(line, report),
        }
    }

    /// Applies the global defaults. Baton creates no macvlan interfaces, so references to them are
    /// replaced with their parent interfaces.
    fn apply_defaults(&mut self) {
        let mut parents = BTreeMap::new();
        for instance in &mut self.instances {
            instance.garp_refresh = instance.garp_refresh.or(self.garp_refresh);
            if let Some((vmac, parent)) = instance.vmac.as_ref().zip(instance.interface.clone()) {
                let default = || format!("vrrp.{}", instance.router_id.unwrap_or(0));
                parents.insert(vmac.interface.clone().unwrap_or_else(default), parent);
            }
        }
        let to_parent = |name: &mut String| parents.get(name).into_iter().for_each(|parent| name.clone_from(parent));
        let is_link = |tracked: &&mut Tracked| tracked.kind == TrackerKind::Link;
        for instance in &mut self.instances {
            for address in
                instance.addresses.iter_mut().filter(|a| a.interface.is_none() && instance.interface.is_none())
            {
                address.interface.clone_from(&self.default_interface);
            }
            instance.addresses.iter_mut().filter_map(|address| address.interface.as_mut()).for_each(to_parent);
            instance.routes.iter_mut().filter_map(|route| route.interface.as_mut()).for_each(to_parent);
            instance.tracked.iter_mut().filter(is_link).for_each(|tracked| to_parent(&mut tracked.name));
        }
        let of_groups = self.sync_groups.iter_mut().flat_map(|group| &mut group.tracked);
        of_groups.filter(is_link).for_each(|tracked| to_parent(&mut tracked.name));
    }

    /// Removes the entries that keepalived ignores, and the weights that it resets.
    fn remove_ineffective_trackers(&mut self, report: &mut Report) {
        for index in 0..self.sync_groups.len() {
            let tracked = std::mem::take(&mut self.sync_groups[index].tracked);
            self.sync_groups[index].tracked =
                tracked.into_iter().filter(|entry| self.is_defined(entry, report)).collect();
        }
        for index in 0..self.instances.len() {
            let mut tracked = std::mem::take(&mut self.instances[index].tracked);
            tracked.retain(|entry| self.is_defined(entry, report));
            let instance = &self.instances[index];
            let sync_group = self.sync_groups.iter().find(|group| group.members.contains(&instance.name));
            let in_sync_group = sync_group.is_some_and(|group| !group.allows_weights);
            let context = if in_sync_group { "in a member of a sync group" } else { "with priority 255" };
            if in_sync_group || instance.priority == OWNER_PRIORITY {
                tracked.retain_mut(|entry| match (entry.kind, self.weight_of(entry).0, in_sync_group) {
                    (_, 0, _) | (TrackerKind::Process, _, true) => true,
                    (TrackerKind::Link, _, true) | (TrackerKind::File, 1, _) => {
                        let text = format!("keepalived ignores the weight {context}, so a failure excludes the node");
                        report.note(entry.origin, Outcome::Converted, text);
                        entry.weight = Some(0);
                        true
                    }
                    _ => {
                        let text =
                            format!("keepalived ignores weighted checks {context}, so Baton does not run it either");
                        report.note(entry.origin, Outcome::LeftOut, text);
                        false
                    }
                });
            }
            self.instances[index].tracked = tracked;
        }
    }

    fn is_defined(&self, tracked: &Tracked, report: &mut Report) -> bool {
        let is_defined =
            tracked.kind == TrackerKind::Link || self.tracker(tracked).is_some_and(|t| !t.target.is_empty());
        if !is_defined {
            let text = format!("\"{}\" is not defined, so keepalived does not run it either", tracked.name);
            report.note(tracked.origin, Outcome::LeftOut, text);
        }
        is_defined
    }
}

fn read_timer(line: &Statement, key: &str, report: &mut Report) -> Option<Timer> {
    line.report_converted(key, report);
    Some((trackers::read_milliseconds(line, report)?, line.origin))
}

fn read_instance(block: &Statement, mail: &mut Mail, report: &mut Report) -> Instance {
    block.report_converted("[[group]]", report);
    let (name, origin, end) = (block.word(1).to_owned(), block.origin, block.end);
    let mut instance = Instance { name, origin, end, priority: DEFAULT_PRIORITY, ..Instance::default() };
    // Routes are read last, because they refer to the addresses.
    let (routes, others): (Vec<_>, Vec<_>) =
        block.children().iter().partition(|line| line.keyword() == "virtual_routes");
    for line in others.into_iter().chain(routes) {
        if let Some(text) = instance.read_setting(line, report) {
            line.report_converted(text, report);
        } else if !(trackers::read_tracked(line, &mut instance.tracked, report)
            || read_notify_script(line, &mut instance.notify_scripts, report)
            || line.keyword() == "smtp_alert" && mail.read(line))
        {
            keywords::report_keyword(line, report);
        }
    }
    if let Some(address) = instance.addresses.iter().find(|address| address.vmac) {
        instance.vmac.get_or_insert(VirtualMac { origin: address.origin, ..VirtualMac::default() });
    }
    if instance.master || instance.priority == OWNER_PRIORITY {
        if let Some(origin) = instance.nopreempt.take() {
            let text = "keepalived ignores `nopreempt` with `state MASTER` or priority 255, so the group still fails \
                        back; remove `failback` to prevent that";
            report.note(origin, Outcome::Changed, text);
        }
        if let Some((_, origin)) = instance.preempt_delay.take() {
            let text = "keepalived ignores `preempt_delay` with `state MASTER` or priority 255; set `failback_delay` \
                        if you need it";
            report.note(origin, Outcome::LeftOut, text);
        }
    }
    instance
}

impl Instance {
    /// Applies one statement and returns what it becomes, or `None` if it is not a plain setting.
    fn read_setting(&mut self, line: &Statement, report: &mut Report) -> Option<&'static str> {
        Some(match line.keyword() {
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                self.addresses.extend(address::parse_addresses(line, report));
                "[[group.vip]]"
            }
            "virtual_routes" => {
                let sources: Vec<IpAddr> = self.addresses.iter().filter_map(|address| address.ip.known()).collect();
                self.routes.extend(routes::parse_routes(line, &sources, report));
                "[[group.route]]"
            }
            "virtual_rules" => {
                self.rules.extend(routes::parse_rules(line, report));
                "[[group.rule]]"
            }
            "interface" => {
                (self.interface, self.interface_origin) = (address::interface(line.word(1), line, report), line.origin);
                "interface of the VIPs"
            }
            "dont_track_primary" => {
                self.dont_track_primary = true;
                report.note(
                    line.origin,
                    Outcome::Changed,
                    "the group fails over when an interface of its VIPs goes down",
                );
                ""
            }
            "state" => {
                self.master = line.word(1).eq_ignore_ascii_case("MASTER");
                "`prefer` ranks the nodes"
            }
            "virtual_router_id" => {
                self.router_id = line.word(1).parse().ok();
                "groups are identified by name"
            }
            "priority" => {
                let number = line.word(1).parse().ok().filter(|priority| *priority > 0);
                (self.priority_origin, self.priority_is_placeholder) = (Some(line.origin), number.is_none());
                self.priority = number.unwrap_or_else(|| {
                    let text =
                        format!("invalid priority \"{}\"; using {DEFAULT_PRIORITY}, as keepalived does", line.word(1));
                    report.note(line.origin, Outcome::Changed, text);
                    DEFAULT_PRIORITY
                });
                "score in `prefer`"
            }
            "nopreempt" => {
                self.nopreempt = Some(line.origin);
                "`failback` is disabled"
            }
            "preempt" => {
                self.nopreempt = None;
                "`failback`"
            }
            "preempt_delay" => {
                self.preempt_delay = read_timer(line, "", report).filter(|(delay, _)| *delay > 0);
                "`failback_delay`"
            }
            "garp_master_refresh" => {
                self.garp_refresh = read_timer(line, "", report);
                "`announce_interval`"
            }
            "advert_int" | "down_timer_adverts" => {
                self.tolerance.read(line, report);
                ""
            }
            "use_vmac" => {
                self.vmac = Some(read_virtual_mac(line, report));
                "`virtual_mac`"
            }
            "unicast_src_ip" | "mcast_src_ip" => {
                self.peer_origins.push(line.origin);
                self.source_address = address::parse_cidr(line.word(1)).map(|(ip, _)| ip);
                ""
            }
            "unicast_peer" => {
                self.peer_origins.push(line.origin);
                for peer in line.children() {
                    self.peer_origins.push(peer.origin);
                    // The other words limit the TTL of advertisements.
                    self.peers.extend(peer.words_from(0).filter_map(address::parse_cidr).map(|(ip, _)| ip));
                }
                ""
            }
            _ => return None,
        })
    }
}

fn read_virtual_mac(line: &Statement, report: &mut Report) -> VirtualMac {
    let mut vmac = VirtualMac { origin: line.origin, ..VirtualMac::default() };
    for word in line.words_from(1) {
        let octets: Option<Vec<u8>> = word.split_terminator(':').map(|hex| u8::from_str_radix(hex, 16).ok()).collect();
        match octets.filter(|octets| (5..=6).contains(&octets.len())) {
            Some(octets) => vmac.octets = octets,
            None => {
                let text =
                    format!("no interface {word} is created; update the firewall rules and services that use it");
                report.note(line.origin, Outcome::Changed, text);
                vmac.interface.get_or_insert_with(|| word.to_owned());
            }
        }
    }
    vmac
}

/// Parses a `notify*` statement. Returns `false` for any other statement.
fn read_notify_script(line: &Statement, scripts: &mut Vec<NotifyScript>, report: &mut Report) -> bool {
    let event = line.keyword();
    if !event.starts_with("notify") {
        return false;
    }
    // The command line is one word, which the user and the group may follow.
    let mut script =
        NotifyScript { origin: line.origin, event: event.to_owned(), line: line.word(1).to_owned(), user: None };
    if script.line.is_empty() {
        line.report_block(Outcome::LeftOut, "no script is specified", report);
    } else if scripts.iter().any(|known| known.event == event) {
        line.report_block(Outcome::LeftOut, &format!("duplicate `{event}`, which keepalived ignores too"), report);
    } else {
        line.report_converted("[[group.notify]]", report);
        if command::looks_like_user_name(line.word(2)) {
            script.user = trackers::read_user(line, 2, report);
        } else if line.word_count() > 2 {
            let text = "without quotes, keepalived treats the first argument as a user name and runs nothing; Baton \
                        passes all arguments to the script";
            report.note(line.origin, Outcome::Changed, text);
            line.words_from(2).for_each(|word| script.line.extend([" ", word]));
        }
        trackers::report_shell_syntax(line.origin, &script.line, report);
        scripts.push(script);
    }
    true
}
