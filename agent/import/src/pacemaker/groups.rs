//! Translates bundles of colocated resources into groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_host::secrets::is_secret_name;

use baton_joining::writer::{Document, Group, Section, Value};

use super::{
    super::{
        ImportOptions, Imported,
        machines::{self, DEFAULT_INTERFACE, Node, TODO},
        names,
        report::{Outcome, Report},
    },
    Member,
    bundles::{self, Bundle},
    constraints::{Constraint, INFINITY},
    fencing,
    kinds::{self, Storage, Translated},
    resources::{self, CloneMode, Primitive, Unit},
};

/// The valid range of `failure_timeout`, in milliseconds.
const FAILURE_TIMEOUT_RANGE: (u64, u64) = (1_000, 2_592_000_000);
/// The maximum number of resources in a group.
const RESOURCES_MAX: usize = 64;

/// The parts of the CIB other than resources and constraints.
pub(super) struct Cluster {
    pub members: Vec<Member>,
    pub properties: Vec<(String, String)>,
    /// The `[[group.notify]]` sections that every group gets.
    pub alerts: Vec<Section>,
    /// The topology level of each fence device.
    pub levels: BTreeMap<String, i64>,
}

impl Cluster {
    fn property(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Builds a configuration from resources and constraints.
pub(super) fn translate(
    cluster: &Cluster,
    units: &[Unit],
    constraints: &[Constraint],
    options: &ImportOptions,
    mut report: Report,
) -> Imported {
    let mut questions = Vec::new();
    units.iter().for_each(|unit| report_unsupported_clones(unit, &mut report));
    for (position, _) in cluster.members.iter().enumerate().filter(|(_, member)| member.name.starts_with(TODO)) {
        questions.push(format!("the name of node {}; use `--node NAME=ADDRESS`", position + 1));
    }
    let interfaces = ClientInterfaces::of(cluster, units, options);
    let nodes: Vec<Node> = cluster
        .members
        .iter()
        .enumerate()
        .map(|(n, member)| Node {
            name: member.name.clone(),
            heartbeat_address: None,
            interfaces: interfaces.local_names[n].clone(),
        })
        .collect();
    let devices = fencing::devices(units, &cluster.members, &cluster.levels, &mut questions, &mut report);
    // Two nodes that can fence each other need no arbiter.
    let fenceable = |node: &Node| devices.iter().any(|(_, nodes)| nodes.contains(&node.name));
    let fenceable = nodes.iter().all(fenceable);
    let two_nodes = nodes.len() == 2 && options.arbiters.is_empty() && fenceable;
    let voters = machines::voters(&nodes, options, two_nodes, &mut questions);
    let mut draft = Document { voters, ..Document::default() };
    draft.fence_devices.extend(devices.into_iter().map(|(device, _)| device));
    if interfaces.original.is_empty() && options.nodes.iter().all(|machine| machine.interfaces.is_empty()) {
        questions.push(format!(
            "the client-facing interface (assumed: {DEFAULT_INTERFACE}); use `--node NAME=ADDRESS,interface=INTERFACE`"
        ));
    }
    let bundles = bundles::find(units, constraints, &mut report);
    let capacities: Vec<Utilization> = cluster.members.iter().map(|member| Utilization::of(&member.capacity)).collect();
    let needs: Vec<Utilization> = bundles.iter().map(|bundle| Utilization::of_bundle(bundle, units)).collect();
    // A group that fits on no node would never run, whereas Pacemaker ignores utilization unless
    // `placement-strategy` is set.
    let counts = capacities.iter().any(Utilization::is_some)
        && needs.iter().all(|need| capacities.iter().any(|capacity| need.fits(capacity)));
    for (voter, capacity) in
        draft.voters.iter_mut().zip(&capacities).filter(|(_, capacity)| counts && capacity.is_some())
    {
        *voter = std::mem::take(voter).with("capacity", capacity.value());
    }
    let mut named: Vec<String> = Vec::new();
    for bundle in &bundles {
        named.push(names::unique(name(bundle, units), |name| named.iter().any(|known| known == name)));
    }
    let mut seen = BTreeSet::new();
    let mut groups: Vec<Group> = Vec::new();
    for ((bundle, name), need) in bundles.iter().zip(&named).zip(&needs) {
        let mut group = Group::new(name);
        set_placement(cluster, bundle, units, &mut group, &mut report);
        if need.is_some() && (counts || capacities.iter().all(|capacity| !capacity.is_some())) {
            group.settings = group.settings.with("needs", need.value());
        }
        add_resources(bundle, units, (&interfaces, fenceable), &mut group, &mut seen, &mut report);
        groups.push(group);
    }
    let empty = |group: &Group| group.sections("vip").next().is_none() && group.sections("resource").next().is_none();
    for (number, bundle) in bundles.iter().enumerate().filter(|(n, _)| !empty(&groups[*n])) {
        let others = |of: &BTreeSet<usize>| -> Vec<String> {
            of.iter().filter(|other| !empty(&groups[**other])).map(|other| named[*other].clone()).collect()
        };
        let mut group = groups[number].clone();
        for (key, names) in [
            ("after", others(&bundle.after)),
            ("apart", others(&bundle.apart)),
            ("prefer_after", others(&bundle.prefer_after)),
        ] {
            if !names.is_empty() {
                group.settings = group.settings.with(key, names);
            }
        }
        let preferred = bundle.prefer_with.iter().filter(|(other, _)| !empty(&groups[**other]));
        let preferred: Vec<_> = preferred.map(|(other, score)| (named[*other].clone(), (*score).into())).collect();
        if !preferred.is_empty() {
            group.settings = group.settings.with("prefer_with", Value::Table(preferred));
        }
        let mut comments: Vec<String> =
            bundle.units.iter().flat_map(|unit| report.comments(units[*unit].origin, units[*unit].end)).collect();
        let mut reported = BTreeSet::new();
        comments.retain(|remark| reported.insert(remark.clone()));
        group.settings.comments.extend(comments);
        cluster.alerts.iter().for_each(|program| group.add("notify", program.clone()));
        draft.groups.push(group);
    }
    let own = cluster.property("cluster-name").filter(|name| !name.is_empty()).map(names::sanitize);
    draft.cluster = Section::default()
        .with("name", options.cluster.clone().or(own).unwrap_or_else(|| "baton".to_owned()))
        .comment(
            "`baton cluster init` generates the key and distributes it to the other members. To generate it \
             manually, run `baton keygen cluster.key`.",
        )
        .with("key_file", "cluster.key");
    if two_nodes {
        draft.cluster = std::mem::take(&mut draft.cluster).with("two_nodes", true);
    }
    draft.comments.push(
        "Generated by `baton import pacemaker`. All keys are described in docs/reference/configuration.md.".to_owned(),
    );
    let plain = |p: &&Primitive| p.class != "stonith";
    let secret = |p: &Primitive| p.parameters.iter().any(|(name, _)| is_secret_name(name));
    let secret = units.iter().flat_map(|unit| &unit.primitives).filter(plain).any(secret);
    Imported { toml: draft.render(), secret, report, questions }
}

/// CPUs and memory in MiB, as required by resources or provided by nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Utilization {
    cpu: Option<i64>,
    memory: Option<i64>,
}

impl Utilization {
    fn of(pairs: &[(String, String)]) -> Self {
        let find = |names: [&str; 2]| {
            let found = pairs.iter().find(|(name, _)| names.contains(&name.as_str()));
            found.and_then(|(_, value)| value.parse::<i64>().ok()).filter(|n| (1..1 << 30).contains(n))
        };
        // The two names of each pair are alternatives for the same quantity.
        Self { cpu: find(["cpu", "vcpu"]), memory: find(["memory", "hv_memory"]) }
    }

    fn of_bundle(bundle: &Bundle, units: &[Unit]) -> Self {
        let all = bundle.units.iter().flat_map(|unit| &units[*unit].primitives).map(|p| Self::of(&p.utilization));
        let sum =
            |one: Option<i64>, other: Option<i64>| if one.is_none() { other } else { Some(one? + other.unwrap_or(0)) };
        all.fold(Self::default(), |a, b| Self { cpu: sum(a.cpu, b.cpu), memory: sum(a.memory, b.memory) })
    }

    fn is_some(&self) -> bool {
        self.cpu.is_some() || self.memory.is_some()
    }

    fn fits(&self, capacity: &Self) -> bool {
        let fits = |need: Option<i64>, has: Option<i64>| has.is_none_or(|has| need.unwrap_or(0) <= has);
        fits(self.cpu, capacity.cpu) && fits(self.memory, capacity.memory)
    }

    fn value(&self) -> Value {
        let cpu = self.cpu.map(|cpu| ("cpu".to_owned(), cpu.into()));
        let memory = self.memory.map(|mib| ("memory".to_owned(), format!("{mib}MiB").into()));
        Value::Table(cpu.into_iter().chain(memory).collect())
    }
}

/// Reports the clones that are not plain services.
fn report_unsupported_clones(unit: &Unit, report: &mut Report) {
    for p in &unit.primitives {
        let text = if p.class == "stonith" || unit.clone_mode != CloneMode::Everywhere || kinds::is_service(p) {
            continue;
        } else if p.agent == "Filesystem" {
            "the filesystem is mounted on all nodes; add it to /etc/fstab on each".to_owned()
        } else {
            format!("{} runs on all nodes; start its service with systemd on each", p.full_name())
        };
        report.note(p.origin, Outcome::LeftOut, text);
    }
}

fn systemd_unit(p: &Primitive) -> Option<String> {
    let agent = p.agent.strip_prefix(kinds::INIT_SCRIPTS).unwrap_or(&p.agent);
    let named = ["systemd", "lsb", "service", "upstart"].contains(&p.class.as_str()) && !agent.contains('/');
    named.then(|| if agent.contains('.') { agent.to_owned() } else { format!("{agent}.service") })
}

/// Returns the name that operators know: that of the largest group, or else of the first resource
/// that is not a clone.
fn name<'u>(bundle: &Bundle, units: &'u [Unit]) -> &'u str {
    let all = || bundle.units.iter().map(|unit| &units[*unit]);
    let groups = all()
        .filter(|unit| unit.is_group && unit.clone_mode != CloneMode::Everywhere)
        .max_by_key(|unit| unit.primitives.len());
    let plain = all().find(|unit| unit.clone_mode == CloneMode::Single);
    groups.or(plain).or(all().next()).and_then(|unit| unit.ids.first()).map_or("group", String::as_str)
}

/// Sets the group's allowed nodes, preferences and failure handling.
fn set_placement(cluster: &Cluster, bundle: &Bundle, units: &[Unit], group: &mut Group, report: &mut Report) {
    let score = |member: &&Member| bundle.scores.get(&member.uname).copied();
    let opt_in = cluster.property("symmetric-cluster").is_some_and(|value| !resources::is_true(value));
    let may = |member: &&Member| score(member).map_or(!opt_in, |score| score > -INFINITY);
    let allowed: Vec<&Member> = cluster.members.iter().filter(may).collect();
    let mut own = std::mem::take(&mut group.settings);
    if !allowed.is_empty() && allowed.len() < cluster.members.len() {
        own = own.with("nodes", allowed.iter().map(|member| member.name.clone()).collect::<Vec<_>>());
    }
    let scores: Vec<(String, i64)> =
        allowed.iter().map(|member| (member.name.clone(), score(member).unwrap_or(0))).collect();
    let lead = scores.iter().map(|(_, s)| *s).max().unwrap_or(0) - scores.iter().map(|(_, s)| *s).min().unwrap_or(0);
    let primitives = || bundle.units.iter().flat_map(|unit| &units[*unit].primitives);
    let meta = |name: &'static str| primitives().filter_map(move |p| p.meta.get(name));
    if lead > 0 {
        let by_node =
            scores.iter().filter(|(_, score)| *score != 0).map(|(name, score)| (name.clone(), (*score).into()));
        own = own.with("prefer", Value::Table(by_node.collect()));
    }
    let lead = lead + bundle.prefer_with.values().map(|score| score.abs()).sum::<i64>();
    if lead > 0 {
        let old = cluster.property("default-resource-stickiness").and_then(super::constraints::score).unwrap_or(0);
        // Stickiness adds up over the resources of a group.
        let stickiness: i64 = meta("resource-stickiness").filter_map(|text| super::constraints::score(text)).sum();
        let stickiness = if stickiness == 0 { old } else { stickiness }.clamp(0, INFINITY);
        if lead > stickiness {
            own = own.with("stickiness", stickiness).with("failback", true);
        }
    }
    if let Some(threshold) =
        meta("migration-threshold").filter_map(|text| super::constraints::score(text)).filter(|n| *n > 0).min()
    {
        own = own.with("migration_threshold", threshold.min(1_000));
    }
    if let Some(ms) =
        meta("failure-timeout").filter_map(|text| resources::milliseconds(text)).filter(|ms| *ms > 0).max()
    {
        own = own.with("failure_timeout", kinds::duration(ms, FAILURE_TIMEOUT_RANGE));
    }
    for p in primitives() {
        if p.meta.get("target-role").is_some_and(|role| role.eq_ignore_ascii_case("Stopped")) {
            let text = format!(
                "the resource was stopped; run `baton group stop {}` when the cluster is up",
                own.text("name").unwrap_or_default()
            );
            report.note(p.origin, Outcome::LeftOut, text);
        }
        if p.meta.get("is-managed").is_some_and(|managed| !resources::is_true(managed)) {
            let text = format!(
                "the resource was unmanaged; run `baton resource unmanage {} {}`",
                own.text("name").unwrap_or_default(),
                p.id
            );
            report.note(p.origin, Outcome::LeftOut, text);
        }
    }
    group.settings = own;
}

/// Adds the VIPs and resources in start order. `fenceable` is set if every node has a fence device.
fn add_resources(
    bundle: &Bundle,
    units: &[Unit],
    (interfaces, fenceable): (&ClientInterfaces<'_>, bool),
    group: &mut Group,
    seen: &mut BTreeSet<IpAddr>,
    report: &mut Report,
) {
    let (mut storage, mut above, mut resources) = (Storage::None, Vec::<(String, bool)>::new(), Vec::new());
    let taken = |name: &str, above: &[(String, bool)]| {
        ["vip", "haproxy"].contains(&name) || above.iter().any(|(n, _)| n == name)
    };
    for (p, origin) in bundle
        .required_clones
        .iter()
        .flat_map(|(unit, origin)| units[*unit].primitives.iter().map(move |p| (p, *origin)))
    {
        let Some(unit) = systemd_unit(p) else {
            let text =
                format!("the group does not check whether {} is running on its node; add a `check` resource", p.id);
            report.note(origin, Outcome::LeftOut, text);
            continue;
        };
        let name = names::unique(&p.id, |name| taken(name, &above));
        let check = Section::default().with("name", name.clone()).with("kind", "check");
        let check = check.with("command", ["/bin/systemctl", "is-active", "--quiet", unit.as_str()]);
        resources.push(check.with("scope", "node").with("on_failure", "move"));
        above.push((name, false));
    }
    if bundle.needs_connectivity
        && let Some(host) = ping_target(units)
    {
        let name = names::unique("reach", |name| taken(name, &above));
        let check = Section::default().with("name", name.clone()).with("kind", "check").with("ping", host.to_string());
        resources.push(check.with("scope", "node").with("on_failure", "move"));
        above.push((name, false));
    }
    // Whether a VIP precedes this resource and no resource depends on it yet.
    let mut vip = false;
    for (unit, p) in bundle.units.iter().flat_map(|unit| units[*unit].primitives.iter().map(|p| (&units[*unit], p))) {
        if unit.clone_mode == CloneMode::Everywhere && !kinds::is_service(p) {
            continue;
        }
        let name = names::unique(&p.id, |name| taken(name, &above));
        match kinds::translate(p, unit.clone_mode, &name, report) {
            Translated::Nothing => {}
            Translated::Vip { address, .. } if !seen.insert(address) => {
                report.note(
                    p.origin,
                    Outcome::Changed,
                    format!("{address} is used more than once, and a VIP can be in only one place"),
                );
            }
            Translated::Vip { address, prefix, device, label } => {
                vip = true;
                let mut section = Section::default().with("address", format!("{address}/{prefix}"));
                section.keys.extend(interfaces.device_key(device.as_deref()));
                section.keys.extend(label.map(|label| ("label", label.into())));
                group.add("vip", section);
            }
            Translated::Resource(_) if above.len() >= RESOURCES_MAX => {
                report.note(
                    p.origin,
                    Outcome::LeftOut,
                    format!(
                        "a group can have at most {RESOURCES_MAX} resources; put this resource in another group \
                             that runs `with` this one"
                    ),
                );
            }
            Translated::Resource(translated) => {
                storage = storage.max(translated.storage);
                let mut section = translated.section;
                if translated.replicates {
                    // A resource that runs on all nodes cannot depend on one that does not.
                    if above.last().is_some_and(|(_, replicates)| !replicates) {
                        section = section.with("requires", Vec::new());
                    }
                } else if vip && translated.storage == Storage::None {
                    let below = above.last().map(|(name, _)| name.clone());
                    section = section.with("requires", below.into_iter().chain(["vip".to_owned()]).collect::<Vec<_>>());
                    vip = false;
                }
                resources.push(section);
                above.push((name, translated.replicates));
            }
        }
    }
    match storage {
        Storage::Replicated => group.settings = std::mem::take(&mut group.settings).with("fence", ["drbd"]),
        Storage::Shared => {
            let fence = if fenceable { "device" } else { "manual" };
            group.settings = std::mem::take(&mut group.settings).with("fence", [fence]);
        }
        Storage::None => {}
    }
    resources.into_iter().for_each(|section| group.add("resource", section));
}

/// Returns the first host that a ping agent checks.
fn ping_target(units: &[Unit]) -> Option<IpAddr> {
    let agents =
        units.iter().flat_map(|unit| &unit.primitives).filter(|p| ["ping", "pingd"].contains(&p.agent.as_str()));
    let hosts = agents.filter_map(|p| p.parameter(&["host_list"])).flat_map(str::split_whitespace);
    hosts.filter_map(|host| host.parse().ok()).next()
}

/// The client-facing interfaces.
struct ClientInterfaces<'c> {
    members: &'c [Member],
    /// The names in the CIB.
    original: Vec<String>,
    /// The names on each node.
    local_names: Vec<Vec<String>>,
}

impl<'c> ClientInterfaces<'c> {
    fn of(cluster: &'c Cluster, units: &[Unit], options: &ImportOptions) -> Self {
        let mut own: Vec<String> = Vec::new();
        for p in units.iter().filter(|unit| unit.clone_mode != CloneMode::Everywhere).flat_map(|unit| &unit.primitives)
        {
            if let Translated::Vip { device: Some(device), .. } =
                kinds::translate(p, CloneMode::Single, "", &mut Report::default())
                && !own.contains(&device)
            {
                own.push(device);
            }
        }
        let given = |name: &str| {
            options.nodes.iter().find(|m| m.name == name).map(|m| m.interfaces.clone()).unwrap_or_default()
        };
        let called =
            cluster.members.iter().map(|member| machines::client_interfaces(&own, &given(&member.name))).collect();
        Self { members: &cluster.members, original: own, local_names: called }
    }

    /// Returns the `device` key if it is needed. A VIP without an interface uses the first one.
    fn device_key(&self, device: Option<&str>) -> Option<(&'static str, Value)> {
        if self.local_names.iter().all(|called| called.len() == 1) {
            return None;
        }
        let at = device.and_then(|device| self.original.iter().position(|own| own == device)).unwrap_or(0);
        let names: Vec<&String> = self.local_names.iter().filter_map(|called| called.get(at)).collect();
        if names.windows(2).all(|two| two[0] == two[1]) {
            return Some(("device", (*names.first()?).clone().into()));
        }
        let by_node = self.members.iter().zip(names).map(|(member, name)| (member.name.clone(), name.clone().into()));
        Some(("device", Value::Table(by_node.collect())))
    }
}
