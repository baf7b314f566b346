//! `baton plan`: previews the placement and the steps for a configuration, using the same code as
//! the agent.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use super::{
    client::{Client, ClientError},
    exit::{CliError, Exit, stderr_has_color},
};
use baton_api::{
    plan_input::{self, ConfigSource},
    status::StatusReport,
};
use baton_config::{self as config, ClusterConfig, Config, did_you_mean};
use baton_placement::{Plan, PlanInput, obstacles_to_move, plan, text};
use baton_types::ids::{GroupId, Role, VoterId};

/// Arguments of `baton plan`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Configuration file to plan with [default: the value of --config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Simulate the failure of this node (repeatable)
    #[arg(long, value_name = "NODE")]
    down: Vec<String>,
    /// Simulate putting this node in standby mode (repeatable)
    #[arg(long, value_name = "NODE")]
    standby: Vec<String>,
    /// Simulate moving a group to a node
    #[arg(long = "move", num_args = 2, value_names = ["GROUP", "NODE"])]
    moves: Vec<String>,
    /// Ignore the running cluster; start with all nodes online and no groups running
    #[arg(long)]
    empty: bool,
    /// Read the file as this member [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Computes and prints the plan without changing the cluster.
pub(super) fn run(args: &Args, default: &Path, socket: Option<&Path>) -> Result<Exit, CliError> {
    let loaded = config::load_candidate(
        args.file.as_deref().unwrap_or(default),
        default,
        args.name.as_deref(),
        baton_resources::parsers(),
    )?;
    if let Some(warnings) = loaded.warnings {
        eprint!("{}", warnings.render(stderr_has_color()));
    }
    let shared = &loaded.config.shared;
    let (status, mut from) = if args.empty {
        (None, "all nodes online and no groups running".to_owned())
    } else {
        query_running_cluster(&loaded.config, socket)?
    };
    let mut world = plan_input::world(shared, status.as_ref(), ConfigSource::File);
    for name in &args.down {
        world.lose(find_node(shared, name)?);
    }
    for name in &args.standby {
        world.put_on_standby(find_node(shared, name)?);
    }
    if status.is_none() && !args.moves.is_empty() {
        // Only a group with an owner can be moved, so start all groups first.
        world = world.after(&plan(&world));
        from += ", then all groups started";
    }
    for pair in args.moves.chunks(2) {
        let [group, to] = pair else { continue };
        simulate_move(shared, &mut world, group, find_node(shared, to)?)?;
    }
    let plan = plan(&world);
    let names = |id: VoterId| shared.name_of(id).to_string();
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{:#}", as_json(&plan, &from, &names))?;
    } else {
        write!(out, "Starting point: {from}\n\n{}", plan.render(&names))?;
    }
    Ok(Exit::Success)
}

/// Returns the status if an agent of the same cluster is reachable, and a description of the
/// starting point.
fn query_running_cluster(config: &Config, socket: Option<&Path>) -> Result<(Option<StatusReport>, String), CliError> {
    let path = socket.map_or_else(|| config.socket(), Path::to_path_buf);
    let empty = "all nodes online and no groups running";
    let mut client = match Client::connect(path) {
        Ok(client) => client,
        Err(ClientError::Unreachable { .. }) => return Ok((None, format!("{empty} (the local agent is unreachable)"))),
        Err(error) => return Err(error.into()),
    };
    let status = client.status()?;
    if status.cluster != config.shared.name {
        let description = format!("{empty} (the local agent belongs to cluster {})", status.cluster);
        return Ok((None, description));
    }
    let from = format!("the running cluster {}, as seen by {}", status.cluster, status.node);
    Ok((Some(status), from))
}

fn find_node(shared: &ClusterConfig, name: &str) -> Result<VoterId, CliError> {
    let nodes = || shared.voters.values().filter(|v| v.role == Role::Node).map(|v| &*v.name);
    match shared.voter_named(name) {
        Some(voter) if voter.role == Role::Node => Ok(voter.id),
        _ => {
            let hint = did_you_mean(name, nodes());
            let nodes = nodes().collect::<Vec<_>>().join(", ");
            Err(CliError::Usage(format!("unknown node \"{name}\"{hint}; the nodes are: {nodes}")))
        }
    }
}

/// Adds a move to the simulated state, or returns why it would be refused.
fn simulate_move(shared: &ClusterConfig, world: &mut PlanInput, name: &str, to: VoterId) -> Result<(), CliError> {
    let id = GroupId::new(name);
    let Some(group) = world.groups.get(&id) else {
        let names = || shared.groups.keys().map(|g| &*g.0);
        let hint = did_you_mean(name, names());
        let groups = names().collect::<Vec<_>>().join(", ");
        return Err(CliError::Usage(format!("unknown group \"{name}\"{hint}; the groups are: {groups}")));
    };
    let names = |id: VoterId| shared.name_of(id).to_string();
    let no_owner = group.owner.is_none().then(|| "the group has no owner".to_owned());
    let ineligible = group.ineligible.get(&to).into_iter().flatten().map(ToString::to_string);
    let constraints = obstacles_to_move(world, &id, to);
    let reasons: Vec<String> =
        no_owner.into_iter().chain(ineligible).chain(constraints.iter().map(|o| o.text(&names))).collect();
    if !reasons.is_empty() {
        let message = format!("cannot move {name} to {}: {}", names(to), reasons.join(", "));
        return Err(CliError::refused("constraint_violated", message));
    }
    world.request_move(&id, to);
    Ok(())
}

fn as_json(plan: &Plan, from: &str, names: text::Names<'_>) -> Value {
    let name = |node: Option<VoterId>| node.map(names);
    let places: serde_json::Map<String, Value> = plan
        .places
        .iter()
        .map(|(id, place)| (id.to_string(), json!({ "node": name(place.node), "why": place.why.text(names) })))
        .collect();
    let steps: Vec<Value> = plan
        .steps
        .iter()
        .map(|step| {
            let waits: Vec<String> = step.waits.iter().map(|w| w.text(step.to, names)).collect();
            json!({
                "group": step.group, "from": name(step.from), "to": name(step.to), "waits": waits, "text": step.text(names),
            })
        })
        .collect();
    json!({ "from": from, "places": places, "steps": steps })
}
