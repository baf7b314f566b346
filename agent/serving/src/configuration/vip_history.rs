//! Records this node's VIPs and gate slots in `DATA_DIR/vips.json`, to handle configuration
//! changes.
//!
//! A VIP that is no longer configured here must be removed from its interfaces before it leaves the
//! gate, or it would be served without a lease. A VIP that has moved to another group is withheld,
//! because a node with the old configuration may serve it while this node owns the new group
//! (docs/internals/safety.md).

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use baton_cluster::ids::GroupId;
use baton_config::Config;
use baton_host::files::AtomicFile;
use baton_resources::{
    Context, Operation, Resource as _,
    vip::{Vip, VipSpec},
};

const FILE: &str = "vips.json";
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The VIPs that this node must not serve, even if it owns their group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withheld {
    /// VIPs that have been in another group since all nodes last had the same configuration.
    pub moved: BTreeSet<IpAddr>,
    /// VIPs that were in no group at that time.
    pub new: BTreeSet<IpAddr>,
    /// VIPs that could not be removed from an interface.
    pub not_removed: BTreeSet<IpAddr>,
    /// The new VIPs that another machine has, with its MAC address.
    pub in_use: BTreeMap<IpAddr, String>,
}

impl Withheld {
    pub fn has(&self, vip: &IpAddr) -> bool {
        [&self.moved, &self.new, &self.not_removed].iter().any(|withheld| withheld.contains(vip))
    }
}

/// The interface and the prefix length of each VIP.
type VipInterfaces = BTreeMap<IpAddr, (String, u8)>;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The group in each gate slot. A free slot has an empty name.
    rows: Vec<GroupId>,
    /// The interface to which each VIP may be assigned. Only earlier versions read the prefix
    /// length.
    places: VipInterfaces,
    /// The additional interfaces of link-local VIPs, which may be assigned to several.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    further: BTreeSet<(IpAddr, String)>,
    /// The groups that each VIP has been in since all nodes last had the same configuration. An
    /// empty name means that it was in none.
    groups: BTreeMap<IpAddr, BTreeSet<GroupId>>,
    /// Whether this node may serve a VIP that not all nodes have had in the same group: after its
    /// first start, or after it began to serve a new VIP while another node was down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

#[derive(Clone, Debug)]
pub struct VipHistory {
    file: PathBuf,
    /// `None` at the first start.
    record: Option<Record>,
}

impl VipHistory {
    /// Reads the history. It is empty if the file is missing or unreadable.
    pub fn read(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let record = match fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(record) => Some(record),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    warn!(file = %file.display(), %error, "cannot read the record of previous VIPs");
                }
                None
            }
        };
        Self { file, record }
    }

    /// Whether an agent has ever started with this directory.
    pub fn exists(data_dir: &Path) -> bool {
        data_dir.join(FILE).exists()
    }

    /// Whether every VIP that is not withheld here has been in the same group on all nodes.
    pub fn is_confirmed(&self) -> bool {
        self.record.as_ref().is_some_and(|record| !record.unconfirmed)
    }

    /// Returns the group that was in each gate slot.
    pub fn rows(&self) -> &[GroupId] {
        self.record.as_ref().map_or(&[], |record| &record.rows)
    }

    /// Returns the VIPs of a configuration that are new or have changed their group.
    pub fn withheld(&self, config: &Config) -> Withheld {
        let (mut withheld, no_group) = (Withheld::default(), GroupId::new(""));
        let Some(Record { groups, .. }) = &self.record else { return withheld };
        for (vip, group) in groups_of(config) {
            let previous = groups.get(&vip);
            if previous.is_some_and(|ids| ids.iter().any(|id| *id != group && *id != no_group)) {
                withheld.moved.insert(vip);
            } else if previous.is_none_or(|previous| previous.contains(&no_group)) {
                withheld.new.insert(vip);
            }
        }
        withheld
    }

    /// Removes the addresses that this configuration does not allow here, and returns what is
    /// withheld.
    pub fn remove_stale(&self, config: &Config) -> Withheld {
        let (mut withheld, on) = (self.withheld(config), interfaces_of(config).collect::<BTreeSet<_>>());
        if config.is_trial() {
            // The addresses belong to the old daemon.
            return withheld;
        }
        let Some(Record { places, further, .. }) = &self.record else { return withheld };
        let mut stale: BTreeMap<&str, Vec<VipSpec>> = BTreeMap::new();
        let first = places.iter().map(|(vip, (interface, _))| (vip, interface));
        for (vip, interface) in first.chain(further.iter().map(|(vip, interface)| (vip, interface))) {
            if withheld.has(vip) || !on.contains(&(*vip, interface.as_str())) {
                stale.entry(interface).or_default().push(VipSpec::host(*vip, interface));
            }
        }
        for (interface, specs) in stale {
            let vips: Vec<IpAddr> = specs.iter().map(|spec| spec.ip).collect();
            info!(
                interface = %interface,
                vips = %format_list(&vips),
                "removing VIPs that this node no longer serves, or may not serve yet"
            );
            if let Err(error) = remove_addresses(specs) {
                warn!(
                    interface = %interface,
                    error = %format_args!("{error:#}"),
                    "cannot remove VIPs; they stay blocked until they are removed (check `ip address`)"
                );
                withheld.not_removed.extend(vips);
            }
        }
        withheld
    }

    /// Records a configuration. A VIP's previous groups are kept until all nodes agree, and a VIP
    /// that could not be removed is retried at the next start. Returns a function that writes the
    /// file, and may block on the disk.
    pub fn update(
        &mut self,
        config: &Config,
        rows: Vec<GroupId>,
        withheld: &Withheld,
        all_agree: bool,
    ) -> impl FnOnce() + Send + use<> {
        let (mut places, mut further) = places_of(config);
        places.retain(|vip, _| !withheld.has(vip));
        further.retain(|(vip, _)| !withheld.has(vip));
        let now = groups_of(config).into_iter().map(|(vip, group)| (vip, BTreeSet::from([group])));
        let mut groups: BTreeMap<IpAddr, BTreeSet<GroupId>> = now.collect();
        let mut unconfirmed = !self.is_confirmed();
        if let Some(before) = &self.record {
            places.extend(withheld.not_removed.iter().filter_map(|vip| Some((*vip, before.places.get(vip)?.clone()))));
            further.extend(before.further.iter().filter(|(vip, _)| withheld.not_removed.contains(vip)).cloned());
            if !all_agree {
                for (vip, previous) in &before.groups {
                    groups.entry(*vip).or_default().extend(previous.iter().cloned());
                }
                for (vip, groups) in &mut groups {
                    if withheld.new.contains(vip) {
                        groups.insert(GroupId::new(""));
                    } else {
                        unconfirmed |= groups.remove(&GroupId::new(""));
                    }
                }
            }
        }
        let record = Record { rows, places, further, groups, unconfirmed: unconfirmed && !all_agree };
        let changed = self.record.as_ref() != Some(&record);
        self.record = Some(record.clone());
        let file = self.file.clone();
        move || {
            if !changed {
                return;
            }
            let text = serde_json::to_vec(&record).map_err(io::Error::from);
            if let Err(error) = text.and_then(|text| AtomicFile::durable(&file).write(text)) {
                warn!(file = %file.display(), %error, "cannot record the current VIPs for the next start");
            }
        }
    }
}

fn remove_addresses(specs: Vec<VipSpec>) -> anyhow::Result<()> {
    const NAME: &str = "former VIPs";
    let mut vip = Vip::new(NAME, specs)?;
    // The VIP resource needs a runtime to process many addresses in batches.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let context = Context::new(GroupId::new(NAME), 0);
    Ok(runtime.block_on(async { vip.stop(&context).within(REMOVE_TIMEOUT, NAME, Operation::Stop).await })?)
}

fn groups_of(config: &Config) -> BTreeMap<IpAddr, GroupId> {
    let groups = config.as_written().groups.values();
    groups.flat_map(|group| group.vips.iter().map(|vip| (vip.address, group.id.clone()))).collect()
}

/// Returns each VIP with each interface to which it may be assigned on this node.
fn interfaces_of(config: &Config) -> impl Iterator<Item = (IpAddr, &str)> {
    let vips = config.shared.groups.values().flat_map(|group| &group.vips);
    vips.filter_map(|vip| Some((vip.address, vip.interface.get(&config.this.id)?.as_str())))
}

/// Returns the first interface of each VIP and the additional ones, as they are stored.
fn places_of(config: &Config) -> (VipInterfaces, BTreeSet<(IpAddr, String)>) {
    let (mut first, mut further) = (VipInterfaces::new(), BTreeSet::new());
    for vip in config.shared.groups.values().flat_map(|group| &group.vips) {
        let Some(interface) = vip.interface.get(&config.this.id).cloned() else { continue };
        if let Entry::Vacant(place) = first.entry(vip.address) {
            place.insert((interface, vip.prefix));
        } else {
            further.insert((vip.address, interface));
        }
    }
    (first, further)
}

/// Formats addresses for the log, and truncates a long list.
pub fn format_list(addresses: &[IpAddr]) -> String {
    const NAMED_MAX: usize = 8;
    let named: Vec<String> = addresses.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match addresses.len().saturating_sub(NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_config::{ClusterKey, load};

    #[test]
    fn a_vip_that_changed_its_group_is_withheld_until_all_nodes_agree() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("cluster.key");
        ClusterKey::generate(&key).unwrap();
        let text = include_str!("../../../../config/active-active.toml")
            .replace("/etc/baton/cluster.key", key.to_str().unwrap());
        let read = |text: &str| {
            let file = dir.path().join("baton.toml");
            fs::write(&file, text).unwrap();
            load(&file, Some("lb1"), baton_resources::parsers()).unwrap().config
        };
        let (one, other) = ("192.0.2.10/24", "192.0.2.11/24");
        let (first, swapped) = (read(&text), read(&text.replace(one, "@").replace(other, one).replace('@', other)));

        let nothing = Withheld::default;
        let update = |config, withheld: &Withheld, all_agree| {
            let mut history = VipHistory::read(dir.path());
            history.update(config, Vec::new(), withheld, all_agree)();
            VipHistory::read(dir.path())
        };
        let vips = |last: &[u8]| last.iter().map(|last| IpAddr::from([192, 0, 2, *last])).collect::<BTreeSet<_>>();
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), nothing(), "there is no history yet");
        let history = update(&first, &nothing(), true);
        assert_eq!(history.remove_stale(&first), nothing());
        let both = Withheld { moved: vips(&[10, 11]), ..nothing() };
        assert_eq!(history.remove_stale(&swapped), both);
        // The VIPs stay withheld after a restart, and after a rollback, because other nodes may
        // have loaded the new configuration by then.
        assert_eq!(update(&swapped, &both, false).remove_stale(&swapped), both);
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), both);
        assert_eq!(update(&swapped, &nothing(), true).remove_stale(&swapped), nothing());

        // A new VIP is withheld until all nodes have it.
        let more = read(&text.replace(one, "192.0.2.12/24"));
        let new = Withheld { new: vips(&[12]), ..nothing() };
        let history = update(&first, &nothing(), true);
        assert_eq!(history.remove_stale(&more), new);
        let history = update(&more, &new, false);
        assert_eq!(history.remove_stale(&more), new);
        // A VIP that is removed and later returns to the same group has not moved.
        assert_eq!(history.remove_stale(&first), nothing());
        let other = read(&text.replace(other, "192.0.2.12/24"));
        assert_eq!(history.remove_stale(&other), Withheld { moved: vips(&[12]), ..nothing() });

        // A router's link-local address is recorded for each of its interfaces.
        let on = |interfaces: &[&str]| {
            let vip = |interface: &&str| format!("[[group.vip]]\naddress = \"fe80::1/64\"\ndevice = \"{interface}\"\n");
            let vips: String = interfaces.iter().map(vip).collect();
            let extended = text.replace("interfaces = [\"eth0\"]", "interfaces = [\"eth0\", \"eth8\", \"eth9\"]");
            read(&extended.replacen("[[group.vip]]", &format!("{vips}[[group.vip]]"), 1))
        };
        let both = places_of(&on(&["eth8", "eth9"]));
        let place = (IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]), "eth9".to_owned());
        assert_eq!((both.0[&place.0].0.as_str(), both.1), ("eth8", BTreeSet::from([place])));

        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), nothing());
    }
}
