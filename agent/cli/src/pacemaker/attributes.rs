//! `crm_attribute`, `crm_master` and `attrd_updater`, which read and write node attributes.

use std::env;

use clap::Parser;

use super::{ClusterAccess, EXIT_ERROR, EXIT_NO_SUCH, EXIT_USAGE, ToolResult, parse_options};
use baton_api::protocol::Request;
use baton_protocol::state::attributes::SCORE;

/// Sets and shows the attributes of nodes and of the cluster.
#[derive(Debug, Parser)]
#[command(name = "crm_attribute", infer_long_args = true)]
struct AttributeArgs {
    /// Name of the attribute
    #[arg(short = 'n', long, visible_alias = "attr-name")]
    name: Option<String>,
    /// Use the promotion score of an instance [default: the calling instance]
    #[arg(short = 'p', long, num_args = 0..=1, default_missing_value = "")]
    promotion: Option<String>,
    /// Set the attribute to this value
    #[arg(short = 'v', long, visible_alias = "attr-value", allow_hyphen_values = true)]
    update: Option<String>,
    /// Delete the attribute
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show the attribute (the default operation)
    #[arg(short = 'G', long, alias = "get-value")]
    query: bool,
    /// Value to show if the attribute is not set
    #[arg(short = 'd', long, allow_hyphen_values = true)]
    default: Option<String>,
    /// "reboot" or "forever"
    #[arg(short = 'l', long)]
    lifetime: Option<String>,
    /// Name of the node [default: this node]
    #[arg(short = 'N', long, visible_alias = "uname", short_alias = 'U')]
    node: Option<String>,
    /// "crm_config" selects a cluster-wide attribute
    #[arg(short = 't', long = "type")]
    kind: Option<String>,
    /// Accepted and ignored
    #[arg(short = 's', long, visible_alias = "set-id")]
    set_name: Option<String>,
    /// Show only the value
    #[arg(short = 'q', long, short_alias = 'Q')]
    quiet: bool,
}

/// Sets and shows the promotion score of an instance.
#[derive(Debug, Parser)]
#[command(name = "crm_master", infer_long_args = true)]
struct MasterArgs {
    /// Name of the instance [default: the calling instance]
    #[arg(short = 'r', long)]
    resource: Option<String>,
    /// Set the score to this value
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    update: Option<String>,
    /// Delete the score
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show the score
    #[arg(short = 'G', long, alias = "get-value")]
    query: bool,
    /// "reboot" or "forever"
    #[arg(short = 'l', long)]
    lifetime: Option<String>,
    /// Name of the node [default: this node]
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Show only the value
    #[arg(short = 'q', long, short_alias = 'Q')]
    quiet: bool,
}

/// Sets and shows attributes that last until the node reboots.
#[derive(Debug, Parser)]
#[command(name = "attrd_updater", infer_long_args = true)]
struct UpdaterArgs {
    /// Name of the attribute
    #[arg(short = 'n', long)]
    name: String,
    /// Set the attribute to this value
    #[arg(short = 'U', long, short_alias = 'v', allow_hyphen_values = true)]
    update: Option<String>,
    /// Set the value and the delay; the delay is ignored
    #[arg(short = 'B', long, allow_hyphen_values = true)]
    update_both: Option<String>,
    /// Delete the attribute
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show the attribute
    #[arg(short = 'Q', long)]
    query: bool,
    /// Show the attribute of all nodes
    #[arg(short = 'A', long)]
    all: bool,
    /// Name of the node [default: this node]
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Accepted and ignored
    #[arg(short = 'd', long, visible_alias = "dampen")]
    delay: Option<String>,
    /// Accepted and ignored
    #[arg(short = 'S', long, short_alias = 's')]
    set: Option<String>,
    /// Accepted and ignored; all attributes are visible on all nodes
    #[arg(short = 'p', long)]
    private: bool,
    /// Accepted and ignored
    #[arg(short = 'l', long)]
    lifetime: Option<String>,
    /// Accepted and ignored
    #[arg(short = 'q', long)]
    quiet: bool,
}

/// A query or an update of one attribute, independent of the command that requested it.
struct AttributeOperation {
    name: String,
    node: Option<String>,
    cluster: bool,
    reboot: bool,
    change: Option<Option<String>>,
}

pub(super) fn run(tool: &str, arguments: &[String], cluster: &mut impl ClusterAccess) -> ToolResult {
    match tool {
        "crm_master" => {
            let args: MasterArgs = parse_options(tool, arguments)?;
            let operation = AttributeOperation {
                name: score_attribute(args.resource)?,
                node: args.node,
                cluster: false,
                reboot: args.lifetime.as_deref() != Some("forever"),
                change: change(args.update, args.delete),
            };
            apply(&operation, None, args.quiet, cluster)
        }
        "attrd_updater" => updater(parse_options(tool, arguments)?, cluster),
        _ => {
            let args: AttributeArgs = parse_options(tool, arguments)?;
            let promotion = args.promotion.is_some();
            let name = match (args.promotion, args.name) {
                (Some(instance), _) => score_attribute(Some(instance).filter(|i| !i.is_empty()))?,
                (None, Some(name)) => name,
                (None, None) => return Err((EXIT_USAGE, "name an attribute: -n NAME".to_owned())),
            };
            let cluster_wide = match args.kind.as_deref() {
                Some("crm_config") => true,
                // As in Pacemaker, an attribute without a node or a lifetime is cluster-wide.
                None => !promotion && args.node.is_none() && args.lifetime.is_none(),
                Some(_) => false,
            };
            let reboot = promotion || args.kind.as_deref() == Some("status");
            let operation = AttributeOperation {
                name,
                node: args.node,
                cluster: cluster_wide,
                reboot: args.lifetime.map_or(reboot, |lifetime| lifetime == "reboot"),
                change: if args.query { None } else { change(args.update, args.delete) },
            };
            apply(&operation, args.default, args.quiet, cluster)
        }
    }
}

fn change(update: Option<String>, delete: bool) -> Option<Option<String>> {
    update.map(Some).or_else(|| delete.then_some(None))
}

/// Returns the name of the attribute that holds an instance's promotion score.
fn score_attribute(instance: Option<String>) -> Result<String, (u8, String)> {
    let instance = instance.or_else(|| env::var("OCF_RESOURCE_INSTANCE").ok());
    let instance = instance.ok_or_else(|| (EXIT_USAGE, "name an instance, such as web@redis".to_owned()))?;
    Ok(format!("{SCORE}{instance}"))
}

/// Shows or changes one attribute. An unchanged value is not written, because OCF agents set their
/// attributes in every monitor operation.
fn apply(
    operation: &AttributeOperation,
    default: Option<String>,
    quiet: bool,
    cluster: &mut impl ClusterAccess,
) -> ToolResult {
    let peers = cluster.peers()?;
    let AttributeOperation { name, .. } = operation;
    let (node, known) = if operation.cluster {
        (None, &peers.cluster)
    } else {
        let named = operation.node.as_deref().unwrap_or(&peers.here);
        let (node, peer) = peers.node(named).ok_or_else(|| (EXIT_NO_SUCH, format!("unknown node {named}")))?;
        (Some(node.to_owned()), if operation.reboot { &peer.transient } else { &peer.forever })
    };
    let Some(value) = &operation.change else {
        let value = known.get(name).cloned().or(default);
        let value = value.ok_or_else(|| (EXIT_NO_SUCH, format!("{name} is not set")))?;
        let scope = if node.is_none() {
            "crm_config"
        } else if operation.reboot {
            "status"
        } else {
            "nodes"
        };
        return Ok(if quiet { format!("{value}\n") } else { format!("scope={scope}  name={name} value={value}\n") });
    };
    if known.get(name) != value.as_ref() {
        let (name, value, reboot) = (name.clone(), value.clone(), operation.reboot);
        cluster.execute(&Request::SetAttribute { node, name, value, reboot })?;
    }
    Ok(String::new())
}

fn updater(args: UpdaterArgs, cluster: &mut impl ClusterAccess) -> ToolResult {
    let (name, reboot) = (args.name, true);
    if let Some(change) = change(args.update.or(args.update_both), args.delete) {
        return apply(
            &AttributeOperation { name, node: args.node, cluster: false, reboot, change: Some(change) },
            None,
            true,
            cluster,
        );
    }
    if !args.query {
        return Err((EXIT_USAGE, "specify an operation: -U VALUE, -Q or -D".to_owned()));
    }
    let peers = cluster.peers()?;
    let named = args.node.as_deref().unwrap_or(&peers.here);
    let selected = peers.nodes.iter().filter(|(node, _)| args.all || node.eq_ignore_ascii_case(named));
    let found = selected.filter_map(|(node, peer)| {
        let value = peer.transient.get(&name)?;
        Some(format!("name=\"{name}\" host=\"{node}\" value=\"{value}\"\n"))
    });
    let output: String = found.collect();
    if output.is_empty() { Err((EXIT_ERROR, format!("{name} is not set"))) } else { Ok(output) }
}
