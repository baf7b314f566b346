//! The VIPs and the rows of the gate as this machine last had them, in `DATA_DIR/vips.json`, for a start with another configuration.
//!
//! A VIP that is not this machine's any more leaves its devices before the gate forgets it: it would answer there, and nothing would hold
//! it. One that has gone from a group to another is held: a node with the old file serves it still, or may come to, while this machine owns
//! the other group (docs/internals/safety.md).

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
use baton_host::files::write_atomic;
use baton_resources::{
    Context, Operation, Resource as _,
    vip::{Vip, VipSpec},
};

const FILE: &str = "vips.json";
/// For taking addresses off.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The VIPs that nobody is served by here, whoever owns their group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withheld {
    /// Those that were in another group since all nodes had the same configuration.
    pub moved: BTreeSet<IpAddr>,
    /// Those that were in none then.
    pub new: BTreeSet<IpAddr>,
    /// Those that could not be taken off a device.
    pub not_removed: BTreeSet<IpAddr>,
}

impl Withheld {
    /// Whether a VIP is among them.
    pub fn has(&self, vip: &IpAddr) -> bool {
        [&self.moved, &self.new, &self.not_removed].iter().any(|withheld| withheld.contains(vip))
    }
}

/// Each VIP's device, and the prefix length of its network.
type VipDevices = BTreeMap<IpAddr, (String, u8)>;

/// What is written down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// Whose each row of the gate is; an empty name for nobody's.
    rows: Vec<GroupId>,
    /// The device that each VIP may stand on here, and the prefix length of its network, which earlier versions read.
    places: VipDevices,
    /// The further devices of link-local ones, which may stand on several.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    further: BTreeSet<(IpAddr, String)>,
    /// The groups that each was in since all nodes had the same configuration, beginning with that one; an empty name if it was in none.
    groups: BTreeMap<IpAddr, BTreeSet<GroupId>>,
    /// Whether this node may serve a VIP that not all nodes have had in the same group: after its
    /// first start, or after it began to serve a new VIP while another node was down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

/// All of it.
#[derive(Clone, Debug)]
pub struct VipHistory {
    file: PathBuf,
    /// None at the first start.
    record: Option<Record>,
}

impl VipHistory {
    /// That of the last start; nothing where there was no other, or its file is of no use.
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

    /// Whether every VIP that is not withheld here has been in the same group on all nodes.
    pub fn is_confirmed(&self) -> bool {
        self.record.as_ref().is_some_and(|record| !record.unconfirmed)
    }

    /// Whose each row of the gate was.
    pub fn rows(&self) -> &[GroupId] {
        self.record.as_ref().map_or(&[], |record| &record.rows)
    }

    /// Returns the VIPs of a configuration that are new or have changed their group.
    pub fn withheld(&self, config: &Config) -> Withheld {
        let (mut withheld, no_group) = (Withheld::default(), GroupId::new(""));
        let Some(Record { groups, .. }) = &self.record else { return withheld };
        for (vip, group) in groups_of(config) {
            let was = groups.get(&vip);
            if was.is_some_and(|was| was.iter().any(|was| *was != group && *was != no_group)) {
                withheld.moved.insert(vip);
            } else if was.is_none_or(|was| was.contains(&no_group)) {
                withheld.new.insert(vip);
            }
        }
        withheld
    }

    /// Removes the addresses that this configuration does not allow here, and returns what is withheld.
    pub fn remove_stale(&self, config: &Config) -> Withheld {
        let (mut withheld, on) = (self.withheld(config), devices_of(config).collect::<BTreeSet<_>>());
        let Some(Record { places, further, .. }) = &self.record else { return withheld };
        let mut gone: BTreeMap<&str, Vec<VipSpec>> = BTreeMap::new();
        let first = places.iter().map(|(vip, (device, _))| (vip, device));
        for (vip, device) in first.chain(further.iter().map(|(vip, device)| (vip, device))) {
            if withheld.has(vip) || !on.contains(&(*vip, device.as_str())) {
                gone.entry(device).or_default().push(VipSpec::host(*vip, device));
            }
        }
        for (device, specs) in gone {
            let vips: Vec<IpAddr> = specs.iter().map(|spec| spec.ip).collect();
            info!(
                interface = %device,
                vips = %format_list(&vips),
                "removing VIPs that this node no longer serves, or may not serve yet"
            );
            if let Err(error) = remove_addresses(specs) {
                warn!(
                    interface = %device,
                    error = %format_args!("{error:#}"),
                    "cannot remove VIPs; they stay blocked until they are removed (check `ip address`)"
                );
                withheld.not_removed.extend(vips);
            }
        }
        withheld
    }

    /// Has it written down what the configuration says. Until all nodes have the same one, the groups that a VIP was in stay; what could not
    /// be taken off is tried again at the next start. Returns how to write it, which may take as long as a disk does.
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
                for (vip, was) in &before.groups {
                    groups.entry(*vip).or_default().extend(was.iter().cloned());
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
            if let Err(error) = text.and_then(|text| write_atomic(&file, &text)) {
                warn!(file = %file.display(), %error, "cannot record the current VIPs for the next start");
            }
        }
    }
}

fn remove_addresses(specs: Vec<VipSpec>) -> anyhow::Result<()> {
    const NAME: &str = "former VIPs";
    let mut vip = Vip::new(NAME, specs)?;
    // Many take turns.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let context = Context::new(GroupId::new(NAME), 0);
    Ok(runtime.block_on(async { vip.stop(&context).within(REMOVE_TIMEOUT, NAME, Operation::Stop).await })?)
}

fn groups_of(config: &Config) -> BTreeMap<IpAddr, GroupId> {
    let groups = config.shared.groups.values();
    groups.flat_map(|group| group.vips.iter().map(|vip| (vip.address, group.id.clone()))).collect()
}

/// Each VIP with a device that it may stand on here.
fn devices_of(config: &Config) -> impl Iterator<Item = (IpAddr, &str)> {
    let vips = config.shared.groups.values().flat_map(|group| &group.vips);
    vips.filter_map(|vip| Some((vip.address, vip.interface.get(&config.this.id)?.as_str())))
}

/// What is written down of that: the first device of each, and the further ones.
fn places_of(config: &Config) -> (VipDevices, BTreeSet<(IpAddr, String)>) {
    let (mut first, mut further) = (VipDevices::new(), BTreeSet::new());
    for vip in config.shared.groups.values().flat_map(|group| &group.vips) {
        let Some(device) = vip.interface.get(&config.this.id).cloned() else { continue };
        if let Entry::Vacant(place) = first.entry(vip.address) {
            place.insert((device, vip.prefix));
        } else {
            further.insert((vip.address, device));
        }
    }
    (first, further)
}

/// Addresses for a line of the log: a thousand are counted, not listed.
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
        let text =
            include_str!("../../../config/active-active.toml").replace("/etc/baton/cluster.key", key.to_str().unwrap());
        let read = |text: &str| {
            let file = dir.path().join("baton.toml");
            fs::write(&file, text).unwrap();
            load(&file, Some("lb1")).unwrap().config
        };
        let (one, other) = ("192.0.2.10/24", "192.0.2.11/24");
        let (first, swapped) = (read(&text), read(&text.replace(one, "@").replace(other, one).replace('@', other)));

        let nothing = Withheld::default;
        let update = |config, withheld: &Withheld, all_agree| {
            let mut known = VipHistory::read(dir.path());
            known.update(config, Vec::new(), withheld, all_agree)();
            VipHistory::read(dir.path())
        };
        let vips = |last: &[u8]| last.iter().map(|last| IpAddr::from([192, 0, 2, *last])).collect::<BTreeSet<_>>();
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), nothing(), "nothing was known");
        let known = update(&first, &nothing(), true);
        assert_eq!(known.remove_stale(&first), nothing());
        let both = Withheld { moved: vips(&[10, 11]), ..nothing() };
        assert_eq!(known.remove_stale(&swapped), both);
        // Another start meanwhile, and one with the old file: others may have heard of the new one by now.
        assert_eq!(update(&swapped, &both, false).remove_stale(&swapped), both);
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), both);
        assert_eq!(update(&swapped, &nothing(), true).remove_stale(&swapped), nothing());

        // One that is new stays so until all have it, and then to whichever group it comes.
        let more = read(&text.replace(one, "192.0.2.12/24"));
        let new = Withheld { new: vips(&[12]), ..nothing() };
        let known = update(&first, &nothing(), true);
        assert_eq!(known.remove_stale(&more), new);
        let known = update(&more, &new, false);
        assert_eq!(known.remove_stale(&more), new);
        // What is in no group for a while, and comes back, has not moved.
        assert_eq!(known.remove_stale(&first), nothing());
        let other = read(&text.replace(other, "192.0.2.12/24"));
        assert_eq!(known.remove_stale(&other), Withheld { moved: vips(&[12]), ..nothing() });

        // A router's link-local address stands on several devices, and leaves each of them.
        let on = |devices: &[&str]| {
            let vip = |device: &&str| format!("[[group.vip]]\naddress = \"fe80::1/64\"\ndevice = \"{device}\"\n");
            let vips: String = devices.iter().map(vip).collect();
            let fronts = text.replace("interfaces = [\"eth0\"]", "interfaces = [\"eth0\", \"eth8\", \"eth9\"]");
            read(&fronts.replacen("[[group.vip]]", &format!("{vips}[[group.vip]]"), 1))
        };
        let both = places_of(&on(&["eth8", "eth9"]));
        let place = (IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]), "eth9".to_owned());
        assert_eq!((both.0[&place.0].0.as_str(), both.1), ("eth8", BTreeSet::from([place])));

        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(VipHistory::read(dir.path()).remove_stale(&first), nothing());
    }
}
