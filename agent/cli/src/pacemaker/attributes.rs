//! `crm_attribute`, `crm_master` and `attrd_updater`: three ways to the attributes of nodes.

use std::env;

use clap::Parser;

use super::{Asked, ERROR, NO_SUCH, ToolResult, USAGE, options};
use baton_api::protocol::Request;
use baton_cluster::state::attributes::SCORE;

/// Sets and shows the attributes of nodes and of the cluster.
#[derive(Debug, Parser)]
#[command(name = "crm_attribute", infer_long_args = true)]
struct Attribute {
    /// The attribute
    #[arg(short = 'n', long, visible_alias = "attr-name")]
    name: Option<String>,
    /// The promotion score of an instance, by default of the one that asks
    #[arg(short = 'p', long, num_args = 0..=1, default_missing_value = "")]
    promotion: Option<String>,
    /// Set it
    #[arg(short = 'v', long, visible_alias = "attr-value", allow_hyphen_values = true)]
    update: Option<String>,
    /// Forget it
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show it; without any other order, too
    #[arg(short = 'G', long)]
    query: bool,
    /// What is shown where it is not set
    #[arg(short = 'd', long, allow_hyphen_values = true)]
    default: Option<String>,
    /// "reboot" or "forever"
    #[arg(short = 'l', long)]
    lifetime: Option<String>,
    /// The node, by default this one
    #[arg(short = 'N', long, visible_alias = "uname", short_alias = 'U')]
    node: Option<String>,
    /// "crm_config": the cluster's own
    #[arg(short = 't', long = "type")]
    kind: Option<String>,
    /// Taken, and of no effect
    #[arg(short = 's', long, visible_alias = "set-id")]
    set_name: Option<String>,
    /// Show the value alone
    #[arg(short = 'q', long, short_alias = 'Q')]
    quiet: bool,
}

/// Sets and shows the promotion score of an instance.
#[derive(Debug, Parser)]
#[command(name = "crm_master", infer_long_args = true)]
struct Master {
    /// The instance, by default the one that asks
    #[arg(short = 'r', long)]
    resource: Option<String>,
    /// Set it
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    update: Option<String>,
    /// Forget it
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show it
    #[arg(short = 'G', long)]
    query: bool,
    /// "reboot" or "forever"
    #[arg(short = 'l', long)]
    lifetime: Option<String>,
    /// The node, by default this one
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Show the value alone
    #[arg(short = 'q', long, short_alias = 'Q')]
    quiet: bool,
}

/// Sets and shows attributes that last until a node boots again.
#[derive(Debug, Parser)]
#[command(name = "attrd_updater", infer_long_args = true)]
struct Updater {
    /// The attribute
    #[arg(short = 'n', long)]
    name: String,
    /// Set it
    #[arg(short = 'U', long, short_alias = 'v', allow_hyphen_values = true)]
    update: Option<String>,
    /// The same, with a delay, which is of no effect
    #[arg(short = 'B', long, allow_hyphen_values = true)]
    update_both: Option<String>,
    /// Forget it
    #[arg(short = 'D', long)]
    delete: bool,
    /// Show it
    #[arg(short = 'Q', long)]
    query: bool,
    /// On all nodes
    #[arg(short = 'A', long)]
    all: bool,
    /// The node, by default this one
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Taken, and of no effect
    #[arg(short = 'd', long, visible_alias = "dampen")]
    delay: Option<String>,
    /// Taken, and of no effect
    #[arg(short = 'S', long, short_alias = 's')]
    set: Option<String>,
    /// Taken, and of no effect: all attributes are seen everywhere
    #[arg(short = 'p', long)]
    private: bool,
    /// Say less
    #[arg(short = 'q', long)]
    quiet: bool,
}

/// What is asked for, by whichever command.
struct Wish {
    name: String,
    node: Option<String>,
    cluster: bool,
    reboot: bool,
    change: Option<Option<String>>,
}

pub(super) fn run(tool: &str, words: &[String], cluster: &mut impl Asked) -> ToolResult {
    match tool {
        "crm_master" => {
            let o: Master = options(tool, words)?;
            let wish = Wish {
                name: score_of(o.resource)?,
                node: o.node,
                cluster: false,
                reboot: o.lifetime.as_deref() != Some("forever"),
                change: change(o.update, o.delete),
            };
            settle(&wish, None, o.quiet, cluster)
        }
        "attrd_updater" => updater(options(tool, words)?, cluster),
        _ => {
            let o: Attribute = options(tool, words)?;
            let promotion = o.promotion.is_some();
            let name = match (o.promotion, o.name) {
                (Some(instance), _) => score_of(Some(instance).filter(|i| !i.is_empty()))?,
                (None, Some(name)) => name,
                (None, None) => return Err((USAGE, "name an attribute: -n NAME".to_owned())),
            };
            let cluster_wide = match o.kind.as_deref() {
                Some("crm_config") => true,
                // Without a node or a lifetime it is the cluster's, as for Pacemaker.
                None => !promotion && o.node.is_none() && o.lifetime.is_none(),
                Some(_) => false,
            };
            let reboot = promotion || o.kind.as_deref() == Some("status");
            let wish = Wish {
                name,
                node: o.node,
                cluster: cluster_wide,
                reboot: o.lifetime.map_or(reboot, |lifetime| lifetime == "reboot"),
                change: change(o.update, o.delete).filter(|_| !o.query),
            };
            settle(&wish, o.default, o.quiet, cluster)
        }
    }
}

fn change(update: Option<String>, delete: bool) -> Option<Option<String>> {
    update.map(Some).or_else(|| delete.then_some(None))
}

/// The attribute of an instance's promotion score.
fn score_of(instance: Option<String>) -> Result<String, (u8, String)> {
    let instance = instance.or_else(|| env::var("OCF_RESOURCE_INSTANCE").ok());
    let instance = instance.ok_or_else(|| (USAGE, "name an instance, such as web@redis".to_owned()))?;
    Ok(format!("{SCORE}{instance}"))
}

/// Shows or changes one attribute. What has the value already is left alone: agents set theirs at each look.
fn settle(wish: &Wish, default: Option<String>, quiet: bool, cluster: &mut impl Asked) -> ToolResult {
    let peers = cluster.peers()?;
    let Wish { name, .. } = wish;
    let (node, known) = if wish.cluster {
        (None, &peers.cluster)
    } else {
        let named = wish.node.as_deref().unwrap_or(&peers.here);
        let (node, peer) = peers.node(named).ok_or_else(|| (NO_SUCH, format!("unknown node {named}")))?;
        (Some(node.to_owned()), if wish.reboot { &peer.transient } else { &peer.forever })
    };
    let Some(value) = &wish.change else {
        let value = known.get(name).cloned().or(default);
        let value = value.ok_or_else(|| (NO_SUCH, format!("{name} is not set")))?;
        let scope = if node.is_none() {
            "crm_config"
        } else if wish.reboot {
            "status"
        } else {
            "nodes"
        };
        return Ok(if quiet { format!("{value}\n") } else { format!("scope={scope}  name={name} value={value}\n") });
    };
    if known.get(name) != value.as_ref() {
        let (name, value, reboot) = (name.clone(), value.clone(), wish.reboot);
        cluster.order(&Request::Remember { node, name, value, reboot })?;
    }
    Ok(String::new())
}

fn updater(o: Updater, cluster: &mut impl Asked) -> ToolResult {
    let (name, reboot) = (o.name, true);
    if let Some(change) = change(o.update.or(o.update_both), o.delete) {
        return settle(&Wish { name, node: o.node, cluster: false, reboot, change: Some(change) }, None, true, cluster);
    }
    if !o.query {
        return Err((USAGE, "specify an operation: -U VALUE, -Q or -D".to_owned()));
    }
    let peers = cluster.peers()?;
    let named = o.node.as_deref().unwrap_or(&peers.here);
    let asked = peers.nodes.iter().filter(|(node, _)| o.all || node.eq_ignore_ascii_case(named));
    let found = asked.filter_map(|(node, peer)| {
        let value = peer.transient.get(&name)?;
        Some(format!("name=\"{name}\" host=\"{node}\" value=\"{value}\"\n"))
    });
    let said: String = found.collect();
    if said.is_empty() { Err((ERROR, format!("{name} is not set"))) } else { Ok(said) }
}
