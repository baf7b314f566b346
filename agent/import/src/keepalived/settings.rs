//! What a machine's keepalived.conf sets, as far as Baton has it too.

use std::{collections::BTreeMap, net::IpAddr};

use super::{
    super::ledger::{Fate, Ledger, Place},
    address::{self, Address, Path},
    blocks::Node,
    checks::{self, Asked, Probe, Tracked},
    command, keywords, taken,
};

/// keepalived's priority where none is given, or none that is a number.
const PRIORITY: u8 = 100;

/// A file of one machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub instances: Vec<Instance>,
    pub sync_groups: Vec<SyncGroup>,
    /// By kind and name.
    pub probes: BTreeMap<(Asked, String), Probe>,
    /// As whom scripts run that say nothing of it.
    pub script_user: Option<String>,
    /// Whether there is any section that is keepalived's.
    pub any: bool,
}

/// A `vrrp_instance`.
#[derive(Clone, Debug, Default)]
pub(super) struct Instance {
    pub name: String,
    pub place: Place,
    pub end: Place,
    pub router: Option<u8>,
    pub interface: Option<String>,
    pub priority: u8,
    pub priority_place: Option<Place>,
    /// Whether something stands for its priority that is no number.
    pub priority_blank: bool,
    pub master: bool,
    pub stays: Option<Place>,
    /// Milliseconds.
    pub preempt_delay: Option<u64>,
    pub vmac: Option<Place>,
    pub addresses: Vec<Address>,
    pub routes: Vec<Path>,
    pub rules: Vec<Path>,
    pub tracked: Vec<Tracked>,
    pub notices: Vec<Notice>,
    /// Its own address for heartbeats, and those of the others.
    pub own: Option<IpAddr>,
    pub peers: Vec<IpAddr>,
    /// Where it says these.
    pub spoken: Vec<Place>,
}

/// A `vrrp_sync_group`.
#[derive(Clone, Debug, Default)]
pub(super) struct SyncGroup {
    pub name: String,
    pub place: Place,
    pub end: Place,
    pub members: Vec<String>,
    pub tracked: Vec<Tracked>,
    pub notices: Vec<Notice>,
}

/// A program that is called when the state changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub place: Place,
    /// `notify`, `notify_master`, …
    pub event: String,
    pub line: String,
    pub user: Option<String>,
}

impl Settings {
    /// How many machines it speaks of, itself among them.
    pub fn machines(&self) -> usize {
        self.instances.iter().map(|i| i.peers.len()).max().unwrap_or(0) + 1
    }

    /// What its instances and sync groups ask.
    pub fn tracked(&self) -> impl Iterator<Item = &Probe> {
        let of_groups = self.sync_groups.iter().flat_map(|group| &group.tracked);
        let all = self.instances.iter().flat_map(|i| &i.tracked).chain(of_groups);
        all.filter_map(|tracked| self.probes.get(&(tracked.asked, tracked.name.clone())))
    }
}

/// Reads all blocks of a file, and notes what becomes of each line.
pub(super) fn read(blocks: &[Node], ledger: &mut Ledger) -> Settings {
    let mut settings = Settings::default();
    for node in blocks {
        settings.any |= node.keyword().starts_with("vrrp")
            || node.keyword().starts_with("virtual")
            || node.keyword() == "global_defs";
        match node.keyword() {
            "global_defs" => {
                taken(ledger, node, "");
                for inner in node.inner() {
                    match inner.keyword() {
                        "script_user" => {
                            taken(ledger, inner, "default `user` of scripts");
                            settings.script_user = Some(inner.word(1).to_owned()).filter(|user| !user.is_empty());
                        }
                        _ => keywords::note(inner, ledger),
                    }
                }
            }
            "vrrp_instance" => settings.instances.push(instance(node, ledger)),
            "vrrp_sync_group" => settings.sync_groups.push(sync_group(node, ledger)),
            "vrrp_script" | "vrrp_track_process" | "vrrp_track_file" | "track_file" if node.body.is_some() => {
                let (asked, probe) = checks::probe(node, ledger);
                settings.probes.insert((asked, node.word(1).to_owned()), probe);
            }
            _ => keywords::note(node, ledger),
        }
    }
    settings
}

fn instance(node: &Node, ledger: &mut Ledger) -> Instance {
    taken(ledger, node, "[[group]]");
    let mut i = Instance {
        name: node.word(1).to_owned(),
        place: node.place,
        end: node.end,
        priority: PRIORITY,
        ..Instance::default()
    };
    for inner in node.inner() {
        let one_value =
            ["state", "priority", "interface", "virtual_router_id", "advert_int"].contains(&inner.keyword());
        if one_value && inner.words.len() > 2 {
            let text = format!("keepalived reads only \"{}\" and ignores the rest of this line", inner.word(1));
            ledger.note(inner.place, Fate::Changed, text);
        }
        match inner.keyword() {
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                inner.inner().iter().for_each(|line| taken(ledger, line, "[[group.vip]]"));
                taken(ledger, inner, "[[group.vip]]");
                i.addresses.extend(address::addresses(inner, ledger));
            }
            "interface" => {
                taken(ledger, inner, "interface of the VIPs");
                i.interface = address::device(inner.word(1), inner, ledger);
            }
            "state" => {
                taken(ledger, inner, "`prefer` ranks the nodes");
                i.master = inner.word(1).eq_ignore_ascii_case("MASTER");
            }
            "virtual_router_id" => {
                taken(ledger, inner, "groups are identified by name");
                i.router = inner.word(1).parse().ok();
            }
            "priority" => {
                taken(ledger, inner, "score in `prefer`");
                i.priority_place = Some(inner.place);
                let number = inner.word(1).parse().ok().filter(|p| *p > 0);
                i.priority_blank = number.is_none();
                i.priority = number.unwrap_or_else(|| {
                    let text = format!("invalid priority \"{}\"; using {PRIORITY}, as keepalived does", inner.word(1));
                    ledger.note(inner.place, Fate::Changed, text);
                    PRIORITY
                });
            }
            "nopreempt" => {
                taken(ledger, inner, "`failback` is disabled");
                i.stays = Some(inner.place);
            }
            "preempt" => taken(ledger, inner, "`failback`"),
            "preempt_delay" => {
                taken(ledger, inner, "`failback_delay`");
                i.preempt_delay = checks::milliseconds(inner.word(1));
            }
            "use_vmac" => {
                taken(ledger, inner, "`virtual_mac`");
                i.vmac = Some(inner.place);
            }
            "unicast_src_ip" | "mcast_src_ip" => {
                i.spoken.push(inner.place);
                i.own = address::prefixed(inner.word(1)).map(|(ip, _)| ip);
            }
            "unicast_peer" => {
                i.spoken.push(inner.place);
                for peer in inner.inner() {
                    i.spoken.push(peer.place);
                    i.peers.extend(address::prefixed(peer.word(0)).map(|(ip, _)| ip));
                }
            }
            // Below: they need the addresses.
            "virtual_routes" | "virtual_rules" => {}
            _ if tracked(inner, &mut i.tracked, ledger) || notice(inner, &mut i.notices, ledger) => {}
            _ => keywords::note(inner, ledger),
        }
    }
    i.vmac = i.vmac.or_else(|| i.addresses.iter().find(|a| a.vmac).map(|a| a.place));
    let sources: Vec<IpAddr> = i.addresses.iter().filter_map(|a| a.ip.known()).collect();
    for inner in node.inner() {
        let routes = match inner.keyword() {
            "virtual_routes" => true,
            "virtual_rules" => false,
            _ => continue,
        };
        let text = if routes { "[[group.route]]" } else { "[[group.rule]]" };
        taken(ledger, inner, text);
        inner.inner().iter().for_each(|line| taken(ledger, line, text));
        if routes {
            i.routes.extend(address::routes(inner, &sources, ledger));
        } else {
            i.rules.extend(address::rules(inner, ledger));
        }
    }
    i
}

fn sync_group(node: &Node, ledger: &mut Ledger) -> SyncGroup {
    taken(ledger, node, "merged into one group");
    let mut group =
        SyncGroup { name: node.word(1).to_owned(), place: node.place, end: node.end, ..SyncGroup::default() };
    for inner in node.inner() {
        match inner.keyword() {
            "group" => {
                taken(ledger, inner, "merged into one group");
                for member in inner.inner() {
                    taken(ledger, member, "merged into one group");
                    group.members.extend(member.words.iter().map(|word| word.text.clone()));
                }
            }
            _ if tracked(inner, &mut group.tracked, ledger) || notice(inner, &mut group.notices, ledger) => {}
            // Some leave the braces of `group` out.
            _ if inner.body.is_none()
                && inner.words.len() == 1
                && !inner.keyword().contains("track")
                && inner.keyword() != "smtp_alert" =>
            {
                taken(ledger, inner, "merged into one group");
                group.members.push(inner.keyword().to_owned());
            }
            _ => keywords::note(inner, ledger),
        }
    }
    group
}

/// Whether this says what is tracked.
fn tracked(node: &Node, to: &mut Vec<Tracked>, ledger: &mut Ledger) -> bool {
    let asked = match node.keyword() {
        "track_script" => Asked::Script,
        "track_process" => Asked::Process,
        "track_file" => Asked::File,
        "track_interface" => Asked::Link,
        _ => return false,
    };
    taken(ledger, node, "health checks");
    for line in node.inner() {
        taken(ledger, line, "health checks");
        to.extend(checks::tracked(line, asked));
    }
    true
}

/// Whether this names a program to be called.
fn notice(node: &Node, to: &mut Vec<Notice>, ledger: &mut Ledger) -> bool {
    if !node.keyword().starts_with("notify") {
        return false;
    }
    let (line, rest) = match node.words.get(1..) {
        // A whole command line in quotes, then user and group.
        Some([first, rest @ ..]) => (first.text.clone(), rest),
        _ => (String::new(), [].as_slice()),
    };
    if line.is_empty() {
        ledger.note(node.place, Fate::Left, "no script is specified");
    } else if to.iter().any(|known| known.event == node.keyword()) {
        let text = format!("duplicate `{}`, which keepalived ignores too", node.keyword());
        ledger.note(node.place, Fate::Left, text);
    } else {
        let mut notice = Notice { place: node.place, event: node.keyword().to_owned(), line, user: None };
        match rest.first() {
            Some(word) if command::is_user(&word.text) => notice.user = Some(word.text.clone()),
            Some(_) => {
                ledger.note(
                    node.place,
                    Fate::Changed,
                    "without quotes, keepalived treats the first argument as a user name and runs nothing; Baton \
                     passes all arguments to the script",
                );
                rest.iter().for_each(|word| notice.line.extend([" ", &word.text]));
            }
            None => {}
        }
        to.push(notice);
    }
    true
}
