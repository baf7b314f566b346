//! Groups of Baton, out of resources that belong together.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_host::secrets::is_telling;

use super::{
    super::{
        Imported, Wishes,
        draft::{Draft, Group, Section, Value},
        ledger::{Fate, Ledger},
        machines::{self, Node, TODO, USUAL},
        names,
    },
    Member,
    bundles::{self, Bundle},
    constraints::{Constraint, INFINITY},
    fencing,
    kinds::{self, Made, Storage},
    resources::{self, Primitive, Spread, Unit},
};

/// Limits of `failure_timeout`, in milliseconds.
const FORGOTTEN: (u64, u64) = (1_000, 2_592_000_000);
/// Baton's limit of resources in a group.
const RESOURCES_MAX: usize = 64;

/// What the CIB says beside resources and constraints.
pub(super) struct Cluster {
    pub members: Vec<Member>,
    pub properties: Vec<(String, String)>,
    /// `[[group.notify]]` of each group.
    pub alerts: Vec<Section>,
    /// At which level fence devices are tried.
    pub levels: BTreeMap<String, i64>,
}

impl Cluster {
    fn property(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Makes a configuration of resources and constraints.
pub(super) fn translate(
    cluster: &Cluster,
    units: &[Unit],
    constraints: &[Constraint],
    wishes: &Wishes,
    mut ledger: Ledger,
) -> Imported {
    let mut questions = Vec::new();
    units.iter().for_each(|unit| outside(unit, &mut ledger));
    for (position, _) in cluster.members.iter().enumerate().filter(|(_, member)| member.name.starts_with(TODO)) {
        questions.push(format!("the name of node {}; use `--node NAME=ADDRESS`", position + 1));
    }
    let fronts = Fronts::of(cluster, units, wishes);
    let nodes: Vec<Node> = cluster
        .members
        .iter()
        .enumerate()
        .map(|(n, member)| Node { name: member.name.clone(), heartbeats: None, front: fronts.called[n].clone() })
        .collect();
    let devices = fencing::devices(units, &cluster.members, &cluster.levels, &mut questions, &mut ledger);
    // Two machines that can switch one another off need no third.
    let switched = |node: &Node| devices.iter().any(|(_, nodes)| nodes.contains(&node.name));
    let switched = nodes.iter().all(switched);
    let alone = nodes.len() == 2 && wishes.arbiters.is_empty() && switched;
    let voters = machines::voters(&nodes, wishes, alone, &mut questions);
    let mut draft = Draft { voters, ..Draft::default() };
    draft.others.extend(devices.into_iter().map(|(device, _)| ("fence_device", device)));
    if fronts.own.is_empty() && wishes.nodes.iter().all(|machine| machine.front.is_empty()) {
        questions.push(format!(
            "the client-facing interface (assumed: {USUAL}); use `--node NAME=ADDRESS,interface=INTERFACE`"
        ));
    }
    let bundles = bundles::find(units, constraints, &mut ledger);
    let rooms: Vec<Amount> = cluster.members.iter().map(|member| Amount::of(&member.capacity)).collect();
    let needs: Vec<Amount> = bundles.iter().map(|bundle| Amount::of_bundle(bundle, units)).collect();
    // A group that no node has room for would be nowhere: Pacemaker counts only where `placement-strategy` says so.
    let counts = rooms.iter().any(Amount::is_some) && needs.iter().all(|need| rooms.iter().any(|room| need.fits(room)));
    for (voter, room) in draft.voters.iter_mut().zip(&rooms).filter(|(_, room)| counts && room.is_some()) {
        *voter = std::mem::take(voter).with("capacity", room.value());
    }
    let mut named: Vec<String> = Vec::new();
    for bundle in &bundles {
        named.push(names::free(name(bundle, units), |name| named.iter().any(|known| known == name)));
    }
    let mut seen = BTreeSet::new();
    let mut groups: Vec<Group> = Vec::new();
    for ((bundle, name), need) in bundles.iter().zip(&named).zip(&needs) {
        let mut group = Group::new(name);
        place(cluster, bundle, units, &mut group, &mut ledger);
        if need.is_some() && (counts || rooms.iter().all(|room| !room.is_some())) {
            group.own = group.own.with("needs", need.value());
        }
        fill(bundle, units, (&fronts, switched), &mut group, &mut seen, &mut ledger);
        groups.push(group);
    }
    let empty = |group: &Group| group.all("vip").next().is_none() && group.all("resource").next().is_none();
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
                group.own = group.own.with(key, names);
            }
        }
        let wished = bundle.prefer_with.iter().filter(|(other, _)| !empty(&groups[**other]));
        let wished: Vec<_> = wished.map(|(other, score)| (named[*other].clone(), (*score).into())).collect();
        if !wished.is_empty() {
            group.own = group.own.with("prefer_with", Value::Table(wished));
        }
        let mut remarks: Vec<String> =
            bundle.units.iter().flat_map(|unit| ledger.remarks(units[*unit].place, units[*unit].end)).collect();
        let mut told = BTreeSet::new();
        remarks.retain(|remark| told.insert(remark.clone()));
        group.own.comments.extend(remarks);
        cluster.alerts.iter().for_each(|program| group.add("notify", program.clone()));
        draft.groups.push(group);
    }
    let own = cluster.property("cluster-name").filter(|name| !name.is_empty()).map(names::proper);
    draft.cluster = Section::default()
        .with("name", wishes.cluster.clone().or(own).unwrap_or_else(|| "baton".to_owned()))
        .remark(
            "`baton cluster init` generates the key and distributes it to the other members. To generate it \
             manually, run `baton keygen cluster.key`.",
        )
        .with("key_file", "cluster.key");
    if alone {
        draft.cluster = std::mem::take(&mut draft.cluster).with("two_nodes", true);
    }
    draft.comments.push(
        "Generated by `baton import pacemaker`. All keys are described in docs/reference/configuration.md.".to_owned(),
    );
    let plain = |p: &&Primitive| p.class != "stonith";
    let secret = |p: &Primitive| p.parameters.iter().any(|(name, _)| is_telling(name));
    let secret = units.iter().flat_map(|unit| &unit.primitives).filter(plain).any(secret);
    Imported { toml: draft.text(), secret, ledger, questions }
}

/// Processors, and memory in MiB: what resources take, and what nodes have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Amount {
    cpu: Option<i64>,
    memory: Option<i64>,
}

impl Amount {
    fn of(pairs: &[(String, String)]) -> Self {
        let find = |names: [&str; 2]| {
            let found = pairs.iter().find(|(name, _)| names.contains(&name.as_str()));
            found.and_then(|(_, value)| value.parse::<i64>().ok()).filter(|n| (1..1 << 30).contains(n))
        };
        // Either of them is what a guest has; both are the same memory.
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

    fn fits(&self, room: &Self) -> bool {
        let fits = |need: Option<i64>, has: Option<i64>| has.is_none_or(|has| need.unwrap_or(0) <= has);
        fits(self.cpu, room.cpu) && fits(self.memory, room.memory)
    }

    fn value(&self) -> Value {
        let cpu = self.cpu.map(|cpu| ("cpu".to_owned(), cpu.into()));
        let memory = self.memory.map(|mib| ("memory".to_owned(), format!("{mib}MiB").into()));
        Value::Table(cpu.into_iter().chain(memory).collect())
    }
}

/// Notes what becomes of clones that are no plain services.
fn outside(unit: &Unit, ledger: &mut Ledger) {
    for p in &unit.primitives {
        let text = if p.class == "stonith" || unit.spread != Spread::Everywhere || kinds::is_service(p) {
            continue;
        } else if p.agent == "Filesystem" {
            "the filesystem is mounted on all nodes; add it to /etc/fstab on each".to_owned()
        } else {
            format!("{} runs on all nodes; start its service with systemd on each", p.full_name())
        };
        ledger.note(p.place, Fate::Left, text);
    }
}

fn systemd_unit(p: &Primitive) -> Option<String> {
    let agent = p.agent.strip_prefix(kinds::INIT_SCRIPTS).unwrap_or(&p.agent);
    let named = ["systemd", "lsb", "service", "upstart"].contains(&p.class.as_str()) && !agent.contains('/');
    named.then(|| if agent.contains('.') { agent.to_owned() } else { format!("{agent}.service") })
}

/// The name that people know: that of the largest group, else of the first resource that is no disk.
fn name<'u>(bundle: &Bundle, units: &'u [Unit]) -> &'u str {
    let all = || bundle.units.iter().map(|unit| &units[*unit]);
    let groups = all()
        .filter(|unit| unit.is_group && unit.spread != Spread::Everywhere)
        .max_by_key(|unit| unit.primitives.len());
    let plain = all().find(|unit| unit.spread == Spread::One);
    groups.or(plain).or(all().next()).and_then(|unit| unit.ids.first()).map_or("group", String::as_str)
}

/// Where the group may be, where it would rather be, and what its failures mean.
fn place(cluster: &Cluster, bundle: &Bundle, units: &[Unit], group: &mut Group, ledger: &mut Ledger) {
    let score = |member: &&Member| bundle.scores.get(&member.known_as).copied();
    let opt_in = cluster.property("symmetric-cluster").is_some_and(|value| !resources::is_true(value));
    let may = |member: &&Member| score(member).map_or(!opt_in, |score| score > -INFINITY);
    let allowed: Vec<&Member> = cluster.members.iter().filter(may).collect();
    let mut own = std::mem::take(&mut group.own);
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
        // Each resource of a group holds it in place.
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
        own = own.with("failure_timeout", kinds::duration(ms, FORGOTTEN));
    }
    for p in primitives() {
        if p.meta.get("target-role").is_some_and(|role| role.eq_ignore_ascii_case("Stopped")) {
            let text = format!(
                "the resource was stopped; run `baton group stop {}` when the cluster is up",
                own.text("name").unwrap_or_default()
            );
            ledger.note(p.place, Fate::Left, text);
        }
        if p.meta.get("is-managed").is_some_and(|managed| !resources::is_true(managed)) {
            let text = format!(
                "the resource was unmanaged; run `baton resource unmanage {} {}`",
                own.text("name").unwrap_or_default(),
                p.id
            );
            ledger.note(p.place, Fate::Left, text);
        }
    }
    group.own = own;
}

/// Addresses and resources, in their order. `switched`: each node can be switched off from outside.
fn fill(
    bundle: &Bundle,
    units: &[Unit],
    (fronts, switched): (&Fronts<'_>, bool),
    group: &mut Group,
    seen: &mut BTreeSet<IpAddr>,
    ledger: &mut Ledger,
) {
    let (mut storage, mut above, mut resources) = (Storage::None, Vec::<(String, bool)>::new(), Vec::new());
    let taken = |name: &str, above: &[(String, bool)]| {
        ["vip", "haproxy"].contains(&name) || above.iter().any(|(n, _)| n == name)
    };
    for (p, place) in
        bundle.beside.iter().flat_map(|(unit, place)| units[*unit].primitives.iter().map(move |p| (p, *place)))
    {
        let Some(unit) = systemd_unit(p) else {
            let text =
                format!("the group does not check whether {} is running on its node; add a `check` resource", p.id);
            ledger.note(place, Fate::Left, text);
            continue;
        };
        let name = names::free(&p.id, |name| taken(name, &above));
        let check = Section::default().with("name", name.clone()).with("kind", "check");
        let check = check.with("command", ["/bin/systemctl", "is-active", "--quiet", unit.as_str()]);
        resources.push(check.with("scope", "node").with("on_failure", "move"));
        above.push((name, false));
    }
    if bundle.reaches
        && let Some(host) = pinged(units)
    {
        let name = names::free("reach", |name| taken(name, &above));
        let check = Section::default().with("name", name.clone()).with("kind", "check").with("ping", host.to_string());
        resources.push(check.with("scope", "node").with("on_failure", "move"));
        above.push((name, false));
    }
    // Whether an address has come, and nothing after it that needs one.
    let mut vip = false;
    for (unit, p) in bundle.units.iter().flat_map(|unit| units[*unit].primitives.iter().map(|p| (&units[*unit], p))) {
        if unit.spread == Spread::Everywhere && !kinds::is_service(p) {
            continue;
        }
        let name = names::free(&p.id, |name| taken(name, &above));
        match kinds::make(p, unit.spread, &name, ledger) {
            Made::Nothing => {}
            Made::Vip { address, .. } if !seen.insert(address) => {
                ledger.note(
                    p.place,
                    Fate::Changed,
                    format!("{address} is used more than once, and a VIP can be in only one place"),
                );
            }
            Made::Vip { address, prefix, device, label } => {
                vip = true;
                let mut section = Section::default().with("address", format!("{address}/{prefix}"));
                section.keys.extend(fronts.value(device.as_deref()));
                section.keys.extend(label.map(|label| ("label", label.into())));
                group.add("vip", section);
            }
            Made::Resource(_) if above.len() >= RESOURCES_MAX => {
                ledger.note(
                    p.place,
                    Fate::Left,
                    format!(
                        "a group can have at most {RESOURCES_MAX} resources; put this resource in another group \
                             that runs `with` this one"
                    ),
                );
            }
            Made::Resource(made) => {
                storage = storage.max(made.storage);
                let mut section = made.section;
                if made.replicates {
                    // It runs on all nodes, so nothing can be below it that does not.
                    if above.last().is_some_and(|(_, replicates)| !replicates) {
                        section = section.with("requires", Vec::new());
                    }
                } else if vip && made.storage == Storage::None {
                    let below = above.last().map(|(name, _)| name.clone());
                    section = section.with("requires", below.into_iter().chain(["vip".to_owned()]).collect::<Vec<_>>());
                    vip = false;
                }
                resources.push(section);
                above.push((name, made.replicates));
            }
        }
    }
    match storage {
        Storage::Replicated => group.own = std::mem::take(&mut group.own).with("fence", ["drbd"]),
        Storage::Shared => {
            let fence = if switched { "device" } else { "manual" };
            group.own = std::mem::take(&mut group.own).with("fence", [fence]);
        }
        Storage::None => {}
    }
    resources.into_iter().for_each(|section| group.add("resource", section));
}

/// The first host that an agent pings.
fn pinged(units: &[Unit]) -> Option<IpAddr> {
    let agents =
        units.iter().flat_map(|unit| &unit.primitives).filter(|p| ["ping", "pingd"].contains(&p.agent.as_str()));
    let hosts = agents.filter_map(|p| p.parameter(&["host_list"])).flat_map(str::split_whitespace);
    hosts.filter_map(|host| host.parse().ok()).next()
}

/// The devices towards the clients.
struct Fronts<'c> {
    members: &'c [Member],
    /// As the CIB names them.
    own: Vec<String>,
    /// As they are called on each node.
    called: Vec<Vec<String>>,
}

impl<'c> Fronts<'c> {
    fn of(cluster: &'c Cluster, units: &[Unit], wishes: &Wishes) -> Self {
        let mut own: Vec<String> = Vec::new();
        for p in units.iter().filter(|unit| unit.spread != Spread::Everywhere).flat_map(|unit| &unit.primitives) {
            if let Made::Vip { device: Some(device), .. } = kinds::make(p, Spread::One, "", &mut Ledger::default())
                && !own.contains(&device)
            {
                own.push(device);
            }
        }
        let given =
            |name: &str| wishes.nodes.iter().find(|m| m.name == name).map(|m| m.front.clone()).unwrap_or_default();
        let called = cluster.members.iter().map(|member| machines::fronts(&own, &given(&member.name))).collect();
        Self { members: &cluster.members, own, called }
    }

    /// The key `device`, where it is needed. An address that names none is on the first.
    fn value(&self, device: Option<&str>) -> Option<(&'static str, Value)> {
        if self.called.iter().all(|called| called.len() == 1) {
            return None;
        }
        let at = device.and_then(|device| self.own.iter().position(|own| own == device)).unwrap_or(0);
        let names: Vec<&String> = self.called.iter().filter_map(|called| called.get(at)).collect();
        if names.windows(2).all(|two| two[0] == two[1]) {
            return Some(("device", (*names.first()?).clone().into()));
        }
        let by_node = self.members.iter().zip(names).map(|(member, name)| (member.name.clone(), name.clone().into()));
        Some(("device", Value::Table(by_node.collect())))
    }
}
