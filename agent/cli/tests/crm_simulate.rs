//! Compares the placement of imported configurations with that of Pacemaker's own scheduler.
//!
//! Each generated CIB goes through the same history in `crm_simulate` and in Baton's planner: the
//! cluster starts, a node fails, and the node returns. Set `BATON_IMPORT_SEEDS` to test more CIBs.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path, process::Command};

use baton_api::plan_input::{self, ConfigSource};
use baton_config::{ClusterConfig, ClusterKey};
use baton_import::{ImportOptions, pacemaker};
use baton_placement::{PlanInput, plan};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::SliceRandom as _};

const NODES: [&str; 3] = ["a", "b", "c"];
/// The report's texts for colocated resources with different bans, which can differ at any step.
const DIFFERENT_BANS: [&str; 2] = ["runs only on nodes that can run its whole group", "does not move for it"];
/// In Pacemaker, the scores of a resource that cannot start still affect its primary.
const STOPPED: &str = "its scores no longer affect other resources";

/// The node of each running resource.
type Placement = BTreeMap<String, String>;

/// Generates a CIB. All scores are different powers of two, so that no decision is a tie.
fn generate(rng: &mut SmallRng) -> String {
    let mut scores: Vec<i64> = (1..=15).map(|exponent| 1 << exponent).collect();
    scores.shuffle(rng);
    let (mut resources, mut constraints) = (String::new(), String::new());
    let mut dependents = Vec::new();
    for unit in 0..rng.random_range(2..=5) {
        let members = rng.random_range(1..=2);
        write!(resources, "<group id='g{unit}'>").unwrap();
        for member in 0..members {
            let id = format!("r{unit}{member}");
            let role = if rng.random_ratio(1, 14) { "Stopped" } else { "Started" };
            writeln!(
                resources,
                "<primitive id='{id}' class='ocf' provider='heartbeat' type='Dummy'><meta_attributes id='{id}-m'>\
                 <nvpair id='{id}-r' name='target-role' value='{role}'/></meta_attributes></primitive>"
            )
            .unwrap();
        }
        resources.push_str("</group>");
        for (position, node) in NODES.iter().enumerate() {
            let score = if rng.random_ratio(1, 9) { "-INFINITY".to_owned() } else { scores.pop().unwrap().to_string() };
            let (attribute, value) =
                if rng.random() { ("#uname", (*node).to_owned()) } else { ("rack", position.to_string()) };
            let id = format!("l{unit}{node}");
            let target = if rng.random() {
                format!(" node='{node}' score='{score}'>")
            } else {
                format!(
                    "><rule id='{id}-r' score='{score}'>\
                     <expression id='{id}-e' attribute='{attribute}' operation='eq' value='{value}'/></rule>"
                )
            };
            writeln!(constraints, "<rsc_location id='{id}' rsc='g{unit}'{target}</rsc_location>").unwrap();
        }
        let other = rng.random_range(0..unit.max(1));
        // Pacemaker 2.1.5 loses scores along a chain of colocated groups, and starts a group that is
        // colocated with one that an ordering blocks. A primary therefore depends on nothing.
        if unit > 0 && !dependents.contains(&other) && rng.random() {
            dependents.push(unit);
            let set = format!(
                "<resource_set id='s{unit}'><resource_ref id='g{other}'/><resource_ref id='g{unit}'/></resource_set>"
            );
            let body = if rng.random() { format!(">{set}") } else { format!(" rsc='g{unit}' with-rsc='g{other}'>") };
            writeln!(constraints, "<rsc_colocation id='c{unit}' score='INFINITY'{body}</rsc_colocation>").unwrap();
        }
        if unit > 0 && rng.random() {
            dependents.push(unit);
            writeln!(constraints, "<rsc_order id='o{unit}' first='g{other}' then='g{unit}'/>").unwrap();
        }
    }
    let node = |(rack, name)| {
        format!(
            "<node id='{rack}' uname='{name}'><instance_attributes id='{name}-a'>\
             <nvpair id='{name}-r' name='rack' value='{rack}'/></instance_attributes></node>\n"
        )
    };
    let nodes: String = NODES.iter().enumerate().map(node).collect();
    let stickiness = ["0", "701", "INFINITY"][rng.random_range(0..3)];
    format!(
        "<cib validate-with='pacemaker-3.0' admin_epoch='0' epoch='1' num_updates='0' have-quorum='1'><configuration>\n\
         <crm_config><cluster_property_set id='p'><nvpair id='p-f' name='stonith-enabled' value='false'/>\
         </cluster_property_set></crm_config>\n<nodes>{nodes}</nodes>\n<resources>{resources}</resources>\n\
         <constraints>{constraints}</constraints>\n<rsc_defaults><meta_attributes id='d'>\
         <nvpair id='d-s' name='resource-stickiness' value='{stickiness}'/></meta_attributes></rsc_defaults>\n\
         </configuration><status/></cib>\n"
    )
}

/// Applies events to the CIB in `file`, and returns the resulting placement.
fn simulate(file: &Path, events: &[String]) -> Placement {
    let mut command = Command::new("crm_simulate");
    command.arg("--simulate").arg("--xml-file").arg(file).arg("--save-output").arg(file).args(events);
    let output = command.output().expect("crm_simulate is missing; run `cargo xtask setup`");
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, status) = text.split_once("Revised Cluster Status").unwrap_or_else(|| panic!("{output:?}"));
    let running = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["*", resource, _, "Started", node] => Some((resource.to_owned(), node.to_owned())),
        _ => None,
    };
    status.lines().filter_map(running).collect()
}

/// Carries out plans until nothing changes, and returns the resulting placement.
fn settle(config: &ClusterConfig, input: &mut PlanInput) -> Placement {
    for _ in 0..=config.groups.len() {
        *input = input.after(&plan(input));
    }
    let owned = config.groups.values().filter_map(|group| Some((group, input.groups[&group.id].owner?)));
    let resources = owned.flat_map(|(group, owner)| group.resources.iter().map(move |resource| (resource, owner)));
    resources.map(|(resource, owner)| (resource.name.clone(), config.name_of(owner).to_string())).collect()
}

/// Compares one CIB. Returns `false` if there is a difference, which the report must announce.
fn compare(cib: &str, failing: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cib.xml");
    fs::write(&file, cib).unwrap();
    let nodes = (1..).zip(NODES).map(|(host, name)| format!("{name}=10.99.0.{host}").parse().unwrap()).collect();
    let imported = pacemaker::import(&file, &ImportOptions { nodes, ..ImportOptions::default() }).unwrap();
    let loaded = baton_config::check_text(
        &file,
        &imported.toml,
        Some("a"),
        &ClusterKey::from_bytes([1; 32]),
        baton_resources::parsers(),
    );
    let config = loaded.unwrap_or_else(|errors| panic!("{errors:#}\n{cib}")).config.shared;
    let report = imported.report.render();
    let healthy = plan_input::world(&config, None, ConfigSource::File);
    let mut input = healthy.clone();
    let all_up = NODES.map(|node| format!("--node-up={node}"));
    let matches = |baton: Placement, pacemaker: Placement, event: &str, announced: Option<&str>| {
        let is_announced = DIFFERENT_BANS.iter().any(|text| report.contains(text))
            || announced.is_some_and(|text| report.contains(text))
            || report.contains(STOPPED) && baton.keys().eq(pacemaker.keys());
        assert!(baton == pacemaker || is_announced, "{event}: {baton:?} != {pacemaker:?}\n{cib}\n{}", imported.toml);
        baton == pacemaker
    };
    if !matches(settle(&config, &mut input), simulate(&file, &all_up), "start", None) {
        return false;
    }

    input.lose(config.voter_named(failing).unwrap().id);
    let (baton, pacemaker) = (settle(&config, &mut input), simulate(&file, &[format!("--node-down={failing}")]));
    // A group keeps running when a group that it starts after stops.
    let keeps_running = baton.keys().any(|resource| !pacemaker.contains_key(resource));
    let announced = keeps_running.then_some("no longer stopped or restarted");
    if !matches(baton, pacemaker, &format!("{failing} fails"), announced) {
        return false;
    }

    for (id, group) in &mut input.groups {
        group.ineligible.clone_from(&healthy.groups[id].ineligible);
    }
    let pacemaker = simulate(&file, &[format!("--node-up={failing}")]);
    matches(settle(&config, &mut input), pacemaker, &format!("{failing} returns"), None)
}

#[test]
fn generated_cibs_are_placed_like_pacemaker_through_a_node_failure() {
    let seeds: u64 = std::env::var("BATON_IMPORT_SEEDS").map_or(30, |count| count.parse().unwrap());
    let is_identical = |seed: &u64| {
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(*seed);
        let cib = generate(&mut rng);
        compare(&cib, NODES[rng.random_range(0..NODES.len())])
    };
    let identical = (0..seeds).filter(is_identical).count() as u64;
    println!("{identical} of {seeds} CIBs were placed identically");
    assert!(identical * 4 > seeds * 3, "only {identical} of {seeds} CIBs were placed identically");
}
