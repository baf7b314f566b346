//! Adds the VIPs, checks and resources of a bundle to its group, with their dependencies.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_joining::writer::{Group, Section};

use super::{
    bundles::Bundle,
    groups::Cluster,
    interfaces::ClientInterfaces,
    kinds::{Resource, Storage, Translated},
    resources::Primitive,
};
use crate::{Check, names, report::Outcome};

/// The maximum number of resources in a group.
const RESOURCES_MAX: usize = 64;
/// The name of a group's VIPs in `requires`.
const VIP: &str = "vip";

/// What Pacemaker starts before some point in a bundle.
#[derive(Clone, Default)]
struct Predecessors {
    /// The resources that the next one must require.
    direct: BTreeSet<String>,
    /// All earlier resources.
    all: BTreeSet<String>,
    /// Whether a VIP comes earlier, and no earlier resource requires it yet.
    has_pending_vip: bool,
    /// Whether an earlier resource requires the VIPs.
    is_after_vip: bool,
}

/// A resource that has been added to the group.
struct Added<'u, 'c> {
    name: String,
    primitive: &'u Primitive<'c>,
    replicates: bool,
    /// Whether it is of use without the resources after it, unlike storage.
    is_service: bool,

    is_after_vip: bool,
}

/// Adds the contents of a bundle. `addresses` collects the VIPs of all groups.
pub(super) fn add_contents(
    cluster: &Cluster<'_>,
    bundle: &Bundle<'_>,
    interfaces: &ClientInterfaces,
    addresses: &mut BTreeSet<IpAddr>,
    group: &mut Group,
) {
    add_checks(cluster, bundle, group);
    let mut finished: BTreeMap<usize, Predecessors> = BTreeMap::new();
    let (mut added, mut vips) = (Vec::new(), Vec::new());
    for unit in &bundle.units {
        let mut before = Predecessors::default();
        for earlier in
            bundle.orders.iter().filter(|(_, then)| then == unit).filter_map(|(first, _)| finished.get(first))
        {
            before.direct.extend(earlier.direct.iter().cloned());
            before.all.extend(earlier.all.iter().cloned());
            before.has_pending_vip |= earlier.has_pending_vip;
            before.is_after_vip |= earlier.is_after_vip;
        }
        for primitive in &cluster.units[*unit].primitives {
            match &primitive.translated {
                Translated::Vip(vip) if !bundle.is_stopped() && !addresses.insert(vip.address) => {
                    let text = format!("{} is used more than once, and a VIP can be in only one place", vip.address);
                    primitive.element.note(Outcome::Changed, text);
                }
                Translated::Vip(vip) => {
                    let mut section = Section::default().with("address", format!("{}/{}", vip.address, vip.prefix));
                    section.keys.extend(interfaces.device_key(vip));
                    section.keys.extend(vip.label.clone().map(|label| ("label", label.into())));
                    group.add("vip", section);
                    vips.push((primitive, before.all.clone()));
                    before.has_pending_vip = true;
                }
                Translated::Resource(_) if group.sections("resource").count() >= RESOURCES_MAX => {
                    let text = format!(
                        "a group can have at most {RESOURCES_MAX} resources; put this resource in another group that \
                         runs `with` this one"
                    );
                    primitive.element.note(Outcome::LeftOut, text);
                }
                Translated::Resource(resource) => add_resource(primitive, resource, &mut before, &mut added, group),
                Translated::Connectivity | Translated::Nothing => {}
            }
        }
        finished.insert(*unit, before);
    }
    // Baton adds all VIPs together, after every resource that does not require them.
    for (vip, earlier) in &vips {
        for resource in added.iter().filter(|resource| !resource.replicates) {
            match (earlier.contains(&resource.name), resource.is_after_vip) {
                (true, true) => {
                    let text =
                        format!("all VIPs of a group start together, so this one starts before {}", resource.name);
                    vip.element.note(Outcome::Changed, text);
                }
                (false, false) => {
                    let text = "the group's VIPs start after this resource, and are down while it restarts";
                    resource.primitive.element.note(Outcome::Changed, text);
                }
                _ => {}
            }
        }
    }
}

fn add_resource<'u, 'c>(
    primitive: &'u Primitive<'c>,
    resource: &Resource,
    before: &mut Predecessors,
    added: &mut Vec<Added<'u, 'c>>,
    group: &mut Group,
) {
    let name = unique_name(primitive.element.id(), "resource", group);
    let mut section = named(&name, &resource.section);
    // A resource that runs on all nodes cannot depend on one that does not.
    let can_require = |other: &&Added<'_, '_>| !resource.replicates || other.replicates;
    let direct = added.iter().filter(|other| before.direct.contains(&other.name));
    let mut requires: Vec<String> = direct.filter(can_require).map(|other| other.name.clone()).collect();
    if requires.len() < before.direct.len() || resource.replicates && before.has_pending_vip {
        let text = "the instances start on every node without waiting for the resources that are ordered before them";
        primitive.element.note(Outcome::Changed, text);
    }
    if before.has_pending_vip && !resource.replicates && resource.storage == Storage::None {
        requires.push(VIP.to_owned());
        (before.has_pending_vip, before.is_after_vip) = (false, true);
    }
    let follows_service = added.iter().any(|other| before.all.contains(&other.name) && other.is_service);
    if !resource.replicates && (before.is_after_vip || follows_service) && section.text("on_failure") != Some("ignore")
    {
        let text = "if this resource can run on no node, the whole group stops, whereas Pacemaker kept the earlier members \
            running; if it is optional, move it to a group that runs `with` this one";
        primitive.element.note(Outcome::Changed, text);
    }
    if let Some(uri) = &resource.migration_uri {
        let has_migration = group.sections("resource").any(|other| other.text("migrate").is_some());
        if requires.is_empty() && !has_migration {
            section.set("migrate", uri.as_str());
        } else {
            let text = "the guest shuts down for a switchover, because live migration needs a group with one guest \
                        that requires no other resource";
            primitive.element.note(Outcome::Changed, text);
        }
    }
    // By default, a resource requires the one above it.
    let previous = group.sections("resource").last().and_then(|section| section.text("name"));
    if !requires.iter().map(String::as_str).eq(previous) {
        section.set("requires", requires);
    }
    group.add("resource", section);
    if !resource.replicates || before.direct.iter().all(|name| added.iter().any(|a| a.name == *name && a.replicates)) {
        before.direct.clear();
    }
    before.direct.insert(name.clone());
    before.all.insert(name.clone());
    added.push(Added {
        name,
        primitive,
        is_service: resource.storage == Storage::None && primitive.agent != "Filesystem",
        replicates: resource.replicates,
        is_after_vip: before.is_after_vip,
    });
}

/// Adds the checks for the clones that the bundle needs and for its connectivity rules.
fn add_checks(cluster: &Cluster<'_>, bundle: &Bundle<'_>, group: &mut Group) {
    for (unit, constraint) in &bundle.required_clones {
        for primitive in &cluster.units[*unit].primitives {
            let id = primitive.element.id();
            let Translated::Resource(clone) = &primitive.translated else { continue };
            let Some(unit) = clone.section.text("unit") else {
                let text =
                    format!("the group does not check whether {id} is running on its node; add a `check` resource");
                constraint.note(Outcome::LeftOut, text);
                continue;
            };
            let check = Section::default().with("name", unique_name(id, "resource", group)).with("kind", "check");
            let check = check.with("command", ["/bin/systemctl", "is-active", "--quiet", unit]);
            group.add("resource", check.with("scope", "node").with("on_failure", "move"));
        }
    }
    let mut required = Vec::new();
    for check in bundle.units.iter().flat_map(|unit| &cluster.constraints.locations[*unit].checks) {
        let (kind, section) = match check {
            Check::Required(section) if required.contains(&section) => continue,
            Check::Required(section) => {
                required.push(section);
                ("resource", section)
            }
            Check::Weighted(section) => ("track", section),
        };
        group.add(kind, named(&unique_name("reach", kind, group), section));
    }
}

fn unique_name(id: &str, kind: &str, group: &Group) -> String {
    let is_taken = |name: &str| group.sections(kind).any(|section| section.text("name") == Some(name));
    names::unique(id, |name| [VIP, "haproxy"].contains(&name) || is_taken(name))
}

fn named(name: &str, keys: &Section) -> Section {
    let mut section = Section::default().with("name", name);
    section.keys.extend(keys.keys.iter().cloned());
    section
}
