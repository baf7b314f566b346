//! Pacemaker's commands, as far as OCF agents call them: this program answers by their names (`resources::ocf::tools`), from what the
//! running agent knows. Options and output are those of Pacemaker 2.1.

mod attributes;
mod xml;

use std::{env, ffi::OsStr, path::Path, process::ExitCode};

use clap::Parser;

use super::{
    client::{Client, ClientError},
    exit::Failure,
};
use baton_api::protocol::{Request, Response};
use baton_cluster::state::attributes::group_of;
use baton_config as config;
use baton_resources::ocf::{
    peers::Peers,
    tools::{SOCKET, TOOLS},
};

/// The version that agents are told: they compare it before they use what is newer.
const VERSION: &str = "Pacemaker 2.1.5";
/// Pacemaker's codes: of any failure, of a wrong call, and of something that is not there (CRM_EX_ERROR, _USAGE, _NOSUCH).
const ERROR: u8 = 1;
const USAGE: u8 = 64;
const NO_SUCH: u8 = 105;

/// What a command comes to: what it prints, or its exit code and why.
type ToolResult = Result<String, (u8, String)>;

/// Reports on nodes.
#[derive(Debug, Parser)]
#[command(name = "crm_node", infer_long_args = true)]
struct Node {
    /// This node's name
    #[arg(short = 'n', long)]
    name: bool,
    /// The names of the nodes that are heard
    #[arg(short = 'p', long)]
    partition: bool,
    /// 1 with a quorum, else 0
    #[arg(short = 'q', long)]
    quorum: bool,
    /// All nodes with their numbers
    #[arg(short = 'l', long)]
    list: bool,
    /// This node's number
    #[arg(short = 'i', long)]
    cluster_id: bool,
}

/// Finds instances, and keeps them off nodes.
#[derive(Debug, Parser)]
#[command(name = "crm_resource", infer_long_args = true)]
struct Resource {
    /// The instance
    #[arg(short = 'r', long)]
    resource: String,
    /// Where it runs
    #[arg(short = 'W', long)]
    locate: bool,
    /// Keep its group off a node
    #[arg(short = 'B', long)]
    ban: bool,
    /// The node
    #[arg(short = 'N', long, visible_alias = "host")]
    node: Option<String>,
    /// Say less
    #[arg(short = 'Q', long)]
    quiet: bool,
}

/// Answers if the program was called by the name of one of the commands.
pub(super) fn answer() -> Option<ExitCode> {
    let mut words = env::args_os();
    let name = words.next()?;
    let tool = Path::new(&name).file_name().and_then(OsStr::to_str)?;
    let tool = TOOLS.into_iter().find(|known| *known == tool)?;
    let words: Vec<String> = words.map(|word| word.to_string_lossy().into_owned()).collect();
    Some(match run(tool, &words, &mut Cluster::default()) {
        Ok(said) => {
            print!("{said}");
            ExitCode::SUCCESS
        }
        Err((code, why)) => {
            eprintln!("{tool}: {why}");
            code.into()
        }
    })
}

fn run(tool: &str, words: &[String], cluster: &mut impl Asked) -> ToolResult {
    match tool {
        "pacemakerd" => Ok(format!("{VERSION}\n")),
        "crm_node" => node(&options(tool, words)?, &cluster.peers()?),
        "crm_resource" => resource(&options(tool, words)?, cluster),
        "crm_mon" => Ok(xml::monitor(&cluster.peers()?)),
        // Only to be handed on to crm_mon.
        "cibadmin" if words == ["-Q"] => Ok("<cib validate-with=\"none\"/>\n".to_owned()),
        "cibadmin" => Err((ERROR, "Baton does not support CIB queries or updates".to_owned())),
        _ => attributes::run(tool, words, cluster),
    }
}

/// Reads the options of a command.
fn options<T: Parser>(tool: &str, words: &[String]) -> Result<T, (u8, String)> {
    let words = std::iter::once(tool).chain(words.iter().map(String::as_str));
    T::try_parse_from(words).map_err(|error| (USAGE, error.to_string()))
}

/// The running agent, as the commands ask it.
trait Asked {
    fn peers(&mut self) -> Result<Peers, (u8, String)>;
    fn order(&mut self, request: &Request) -> Result<(), (u8, String)>;
}

/// A connection, once something was asked.
#[derive(Default)]
struct Cluster(Option<Client>);

impl Cluster {
    fn client(&mut self) -> Result<&mut Client, Failure> {
        if self.0.is_none() {
            let path = env::var_os(SOCKET).map_or_else(|| config::socket_of(None), |path| Ok(path.into()))?;
            self.0 = Some(Client::connect(path)?);
        }
        self.0.as_mut().ok_or_else(|| ClientError::Unexpected.into())
    }
}

impl Asked for Cluster {
    fn peers(&mut self) -> Result<Peers, (u8, String)> {
        let ask = |cluster: &mut Self| -> Result<Peers, Failure> {
            let client = cluster.client()?;
            client.ask(&Request::Peers {})?;
            match client.hear()? {
                Response::Peers { peers } => Ok(peers),
                _ => Err(ClientError::Unexpected.into()),
            }
        };
        ask(self).map_err(|failure| (ERROR, failure.to_string()))
    }

    fn order(&mut self, request: &Request) -> Result<(), (u8, String)> {
        let order = |cluster: &mut Self| -> Result<(), Failure> { Ok(cluster.client()?.order(request).map(drop)?) };
        order(self).map_err(|failure| (ERROR, failure.to_string()))
    }
}

fn node(asked: &Node, peers: &Peers) -> ToolResult {
    let online = peers.nodes.iter().filter(|(_, peer)| peer.online);
    Ok(if asked.partition {
        online.map(|(name, _)| format!("{name} ")).collect::<String>() + "\n"
    } else if asked.quorum {
        format!("{}\n", u8::from(peers.quorum))
    } else if asked.list {
        let state = |online| if online { "member" } else { "lost" };
        peers.nodes.iter().map(|(name, peer)| format!("{} {name} {}\n", peer.id, state(peer.online))).collect()
    } else if asked.cluster_id {
        let here = peers.nodes.get(&peers.here).ok_or_else(|| (NO_SUCH, "this machine is not a node".to_owned()))?;
        format!("{}\n", here.id)
    } else {
        format!("{}\n", peers.here)
    })
}

fn resource(asked: &Resource, cluster: &mut impl Asked) -> ToolResult {
    let peers = cluster.peers()?;
    let instance = &asked.resource;
    if asked.ban {
        let group = group_of(instance).unwrap_or(instance).to_owned();
        let node = asked.node.as_deref().unwrap_or(&peers.here);
        let (node, _) = peers.node(node).ok_or_else(|| (NO_SUCH, format!("unknown node {node}")))?;
        cluster.order(&Request::Ban { group, node: node.to_owned(), for_ns: None, force: true })?;
        return Ok(String::new());
    }
    if !asked.locate {
        return Err((USAGE, "Baton supports only --locate and --ban".to_owned()));
    }
    let running = peers.running(instance);
    if running.is_empty() {
        return Ok(format!("resource {instance} is NOT running\n"));
    }
    let role = |promoted| if promoted { "Promoted" } else { "" };
    let line = |(node, promoted): (&String, &bool)| match asked.quiet {
        true => format!("{node}\n"),
        false => format!("resource {instance} is running on: {node} {}\n", role(*promoted)),
    };
    Ok(running.iter().map(line).collect())
}

#[cfg(test)]
mod tests;
