//! Builds the configuration from the parsed CIB.

use std::collections::BTreeSet;

use baton_host::secrets::is_secret_name;
use baton_joining::writer::{Group, Value};

use super::{
    bundles::{self, Bundle},
    constraints::Constraints,
    dependencies,
    document::{Cib, Element},
    fencing,
    interfaces::ClientInterfaces,
    nodes::{self, Member},
    placement,
    properties::{self, Properties},
    resources::{CloneMode, Primitive, Unit},
    utilization,
};
use crate::{
    ImportOptions, Imported, TODO,
    machines::{self, Node},
    names,
    report::Outcome,
};

const STOPPED: &str = "Pacemaker does not run this resource (it is stopped, is allowed on no node, or needs such a \
    resource), so its group is commented out, and its scores no longer affect other resources";

/// A parsed CIB.
pub(super) struct Cluster<'c> {
    pub configuration: Element<'c>,
    pub properties: Properties<'c>,
    pub members: Vec<Member<'c>>,
    pub units: Vec<Unit<'c>>,
    pub constraints: Constraints<'c>,
}

impl<'c> Cluster<'c> {
    pub fn primitives<'s>(&'s self, bundle: &'s Bundle<'_>) -> impl Iterator<Item = &'s Primitive<'c>> {
        bundle.units.iter().flat_map(|unit| &self.units[*unit].primitives)
    }
}

pub(super) fn translate(cib: &Cib<'_>, cluster: &Cluster<'_>, options: &ImportOptions) -> Imported {
    let mut questions = Vec::new();
    for (position, _) in cluster.members.iter().enumerate().filter(|(_, member)| member.name.starts_with(TODO)) {
        questions.push(format!("the name of node {}; use `--node NAME=ADDRESS`", position + 1));
    }
    let interfaces = ClientInterfaces::collect(cluster, options, &mut questions);
    let fencing = fencing::translate(cluster, &mut questions);
    let mut bundles = bundles::find(&cluster.units, &cluster.constraints, cluster.members.len());
    let leads: Vec<usize> = (0..bundles.len()).map(|bundle| lead_of(&bundles, bundle)).collect();
    narrow_followers(&mut bundles);
    let (capacities, needs) = utilization::translate(cluster, &bundles);
    let alerts = properties::alerts(cluster.configuration);

    let mut names: Vec<String> = Vec::new();
    let mut taken = BTreeSet::new();
    for bundle in &bundles {
        names.push(names::unique(name(bundle, &cluster.units), |name| taken.contains(name)));
        taken.extend(names.last().cloned());
    }
    let (mut groups, mut addresses) = (Vec::new(), BTreeSet::new());
    for (number, (bundle, needs)) in bundles.iter().zip(needs).enumerate() {
        let mut group = Group::new(&names[number]);
        dependencies::add_contents(cluster, bundle, &interfaces, &mut addresses, &mut group);
        let followers = bundles.iter().zip(&leads).filter(|(other, lead)| other.with.is_some() && **lead == number);
        placement::set(cluster, bundle, &followers.map(|(other, _)| other).collect::<Vec<_>>(), &mut group);
        group.settings.keys.extend(needs.map(|needs| ("needs", needs)));
        group.settings.keys.extend(fencing.method(cluster, bundle).map(|method| ("fence", [method].into())));
        if bundle.with.is_some() && bundle.allowed != bundles[leads[number]].allowed {
            let lead = &names[leads[number]];
            let text = format!(
                "the resource stays stopped while {lead} runs on a node where it cannot; {lead} does not move for it"
            );
            bundle.units.iter().for_each(|unit| cluster.units[*unit].element.note(Outcome::Changed, &text));
        }
        set_relations(bundle, &names, &mut group);
        alerts.iter().for_each(|script| group.add("notify", script.clone()));
        if bundle.is_stopped() {
            cluster.primitives(bundle).for_each(|primitive| primitive.element.note(Outcome::Changed, STOPPED));
        }
        groups.push(group);
    }
    nodes::report_unused_attributes(&cluster.members);
    let mut report = cib.finish();
    report.note_defaults(&super::defaults::differences(cluster, fencing.was_used(cluster)));

    let own_name = cluster.properties.name.map(names::sanitize);
    let mut document = machines::document("pacemaker", options.cluster.as_deref().or(own_name.as_deref()), options);
    // Two nodes that can fence each other need no arbiter.
    let two_nodes = cluster.members.len() == 2 && options.arbiters.is_empty() && fencing.covers_all_nodes;
    if two_nodes {
        document.cluster.set("two_nodes", true);
    }
    let node = |(name, interfaces)| Node { name, heartbeat_address: None, interfaces };
    let nodes: Vec<Node> = interfaces.by_node.into_iter().map(node).collect();
    document.voters = machines::voters(&nodes, options, two_nodes, &mut questions);
    for (voter, capacity) in document.voters.iter_mut().zip(capacities) {
        voter.keys.extend(capacity.map(|capacity| ("capacity", capacity)));
    }
    document.fence_devices = fencing.devices;
    for (bundle, mut group) in bundles.iter().zip(groups) {
        let mut spans: Vec<_> = bundle.units.iter().map(|unit| cluster.units[*unit].element.span()).collect();
        // In the text of crmsh, the members of a group are separate statements.
        let members = cluster.primitives(bundle).map(|p| p.element.span());
        let outside: Vec<_> =
            members.filter(|(line, _)| !spans.iter().any(|(from, to)| (from..=to).contains(&line))).collect();
        spans.extend(outside);
        group.settings.comments = report.comments(&spans);
        if bundle.is_stopped() { &mut document.disabled_groups } else { &mut document.groups }.push(group);
    }
    let mut services = cluster.units.iter().flat_map(|unit| &unit.primitives).filter(|p| p.class != "stonith");
    let secret = services.any(|p| !p.parameters.take(|pair| is_secret_name(pair.name)).is_empty());
    Imported { toml: document.render(), secret, report, questions, suggestions: Vec::new() }
}

/// Returns the bundle at the end of a chain of `with`.
fn lead_of(bundles: &[Bundle<'_>], mut bundle: usize) -> usize {
    while let Some(primary) = bundles[bundle].with {
        bundle = primary;
    }
    bundle
}

/// Restricts each follower to the nodes of the bundles that it follows, which merging may have
/// narrowed, and removes references to bundles that are left without a node.
fn narrow_followers(bundles: &mut [Bundle<'_>]) {
    for follower in 0..bundles.len() {
        let mut current = follower;
        while let Some(primary) = bundles[current].with {
            for node in 0..bundles[follower].allowed.len() {
                bundles[follower].allowed[node] &= bundles[primary].allowed[node];
            }
            current = primary;
        }
    }
    let stopped: Vec<bool> = bundles.iter().map(Bundle::is_stopped).collect();
    for bundle in bundles.iter_mut().filter(|bundle| !bundle.is_stopped()) {
        for others in [&mut bundle.after, &mut bundle.apart, &mut bundle.prefer_after] {
            others.retain(|other| !stopped[*other]);
        }
        bundle.prefer_with.retain(|other, _| !stopped[*other]);
    }
}

fn set_relations(bundle: &Bundle<'_>, names: &[String], group: &mut Group) {
    let with = bundle.with.into_iter().collect();
    for (key, others) in
        [("with", &with), ("after", &bundle.after), ("apart", &bundle.apart), ("prefer_after", &bundle.prefer_after)]
    {
        if !others.is_empty() {
            group.settings.set(key, others.iter().map(|other| names[*other].clone()).collect::<Vec<_>>());
        }
    }
    let scores = bundle.prefer_with.iter().filter(|(_, score)| **score != 0);
    let scores: Vec<_> = scores.map(|(other, score)| (names[*other].clone(), (*score).into())).collect();
    if !scores.is_empty() {
        group.settings.set("prefer_with", Value::Table(scores));
    }
}

/// Returns the name that operators know: that of the largest group, or else of the first resource
/// that is not a clone.
fn name<'c>(bundle: &Bundle<'_>, units: &[Unit<'c>]) -> &'c str {
    let all = || bundle.units.iter().map(|unit| &units[*unit]);
    let largest = all().filter(|unit| unit.is_group && !unit.is_everywhere()).max_by_key(|unit| unit.primitives.len());
    let single = all().find(|unit| unit.clone_mode == CloneMode::Single);
    largest.or(single).or(all().next()).map_or("group", |unit| unit.name)
}
