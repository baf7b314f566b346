//! Emulates the Pacemaker commands that OCF agents call.
//!
//! The binary is invoked under each command's name (see `baton_resources::ocf::tools`) and gets its
//! data from the running agent. Options and output follow Pacemaker 2.1.

mod attributes;
mod xml;

use std::{env, ffi::OsStr, path::Path, process::ExitCode};

use clap::Parser;

use super::{
    client::{Client, ClientError},
    exit::CliError,
};
use baton_api::protocol::{Request, Response};
use baton_config as config;
use baton_protocol::state::attributes::group_of;
use baton_resources::ocf::{
    peers::Peers,
    tools::{SOCKET, TOOLS},
};

/// The version reported to OCF agents, which check it before they use newer features.
const VERSION: &str = "Pacemaker 2.1.5";
/// Pacemaker's exit codes `CRM_EX_ERROR`, `CRM_EX_USAGE` and `CRM_EX_NOSUCH`.
const EXIT_ERROR: u8 = 1;
const EXIT_USAGE: u8 = 64;
const EXIT_NO_SUCH: u8 = 105;

/// The output of a command, or its exit code and error message.
type ToolResult = Result<String, (u8, String)>;

/// Shows information about nodes.
#[derive(Debug, Parser)]
#[command(name = "crm_node", infer_long_args = true)]
struct NodeArgs {
    /// Show the name of this node
    #[arg(short = 'n', long)]
    name: bool,
    /// Show the names of the reachable nodes
    #[arg(short = 'p', long)]
    partition: bool,
    /// Show 1 if there is a quorum, otherwise 0
    #[arg(short = 'q', long)]
    quorum: bool,
    /// Show all nodes with their IDs
    #[arg(short = 'l', long)]
    list: bool,
    /// Show the ID of this node
    #[arg(short = 'i', long)]
    cluster_id: bool,
}

/// Locates resource instances and bans them from nodes.
#[derive(Debug, Parser)]
#[command(name = "crm_resource", infer_long_args = true)]
struct ResourceArgs {
    /// Name of the instance
    #[arg(short = 'r', long)]
    resource: String,
    /// Show where the instance runs
    #[arg(short = 'W', long)]
    locate: bool,
    /// Ban the instance's group from a node
    #[arg(short = 'B', long)]
    ban: bool,
    /// Node to ban the group from
    #[arg(short = 'N', long, visible_alias = "host")]
    node: Option<String>,
    /// Use a meta attribute with --get-parameter
    #[arg(short = 'm', long)]
    meta: bool,
    /// Show a parameter of the calling instance
    #[arg(short = 'g', long)]
    get_parameter: Option<String>,
    /// Show only the node names
    #[arg(short = 'Q', long)]
    quiet: bool,
}

/// Runs the emulated command if the binary was invoked under its name.
pub(super) fn run_if_invoked_as_tool() -> Option<ExitCode> {
    let mut arguments = env::args_os();
    let name = arguments.next()?;
    let tool = Path::new(&name).file_name().and_then(OsStr::to_str)?;
    let tool = TOOLS.into_iter().find(|known| *known == tool)?;
    let arguments: Vec<String> = arguments.map(|argument| argument.to_string_lossy().into_owned()).collect();
    Some(match run(tool, &arguments, &mut LazyClient::default()) {
        Ok(output) => {
            print!("{output}");
            ExitCode::SUCCESS
        }
        Err((code, message)) => {
            eprintln!("{tool}: {message}");
            code.into()
        }
    })
}

fn run(tool: &str, arguments: &[String], cluster: &mut impl ClusterAccess) -> ToolResult {
    match tool {
        "pacemakerd" => Ok(format!("{VERSION}\n")),
        "crm_node" => node(&parse_options(tool, arguments)?, &cluster.peers()?),
        "crm_resource" => resource(&parse_options(tool, arguments)?, cluster),
        "crm_mon" => Ok(xml::monitor(&cluster.peers()?)),
        // OCF agents only pass this output on to `crm_mon`.
        "cibadmin" if arguments == ["-Q"] => Ok("<cib validate-with=\"none\"/>\n".to_owned()),
        "cibadmin" => Err((EXIT_ERROR, "Baton does not support CIB queries or updates".to_owned())),
        _ => attributes::run(tool, arguments, cluster),
    }
}

fn parse_options<T: Parser>(tool: &str, arguments: &[String]) -> Result<T, (u8, String)> {
    let arguments = std::iter::once(tool).chain(arguments.iter().map(String::as_str));
    T::try_parse_from(arguments).map_err(|error| (EXIT_USAGE, error.to_string()))
}

/// Access to the running agent. Tests replace it with a fake.
trait ClusterAccess {
    fn peers(&mut self) -> Result<Peers, (u8, String)>;
    fn execute(&mut self, request: &Request) -> Result<(), (u8, String)>;
}

/// A client that connects on first use.
#[derive(Default)]
struct LazyClient(Option<Client>);

impl LazyClient {
    fn client(&mut self) -> Result<&mut Client, CliError> {
        if self.0.is_none() {
            let path = env::var_os(SOCKET).map_or_else(|| config::socket_of(None), |path| Ok(path.into()))?;
            self.0 = Some(Client::connect(path)?);
        }
        self.0.as_mut().ok_or_else(|| ClientError::Unexpected.into())
    }
}

impl ClusterAccess for LazyClient {
    fn peers(&mut self) -> Result<Peers, (u8, String)> {
        let query = |cluster: &mut Self| -> Result<Peers, CliError> {
            let client = cluster.client()?;
            client.send(&Request::Peers {})?;
            match client.receive()? {
                Response::Peers { peers } => Ok(peers),
                _ => Err(ClientError::Unexpected.into()),
            }
        };
        query(self).map_err(|failure| (EXIT_ERROR, failure.to_string()))
    }

    fn execute(&mut self, request: &Request) -> Result<(), (u8, String)> {
        let send = |cluster: &mut Self| -> Result<(), CliError> { Ok(cluster.client()?.execute(request).map(drop)?) };
        send(self).map_err(|failure| (EXIT_ERROR, failure.to_string()))
    }
}

fn node(args: &NodeArgs, peers: &Peers) -> ToolResult {
    let online = peers.nodes.iter().filter(|(_, peer)| peer.online);
    Ok(if args.partition {
        online.map(|(name, _)| format!("{name} ")).collect::<String>() + "\n"
    } else if args.quorum {
        format!("{}\n", u8::from(peers.quorum))
    } else if args.list {
        let state = |online| if online { "member" } else { "lost" };
        peers.nodes.iter().map(|(name, peer)| format!("{} {name} {}\n", peer.id, state(peer.online))).collect()
    } else if args.cluster_id {
        let here =
            peers.nodes.get(&peers.here).ok_or_else(|| (EXIT_NO_SUCH, "this machine is not a node".to_owned()))?;
        format!("{}\n", here.id)
    } else {
        format!("{}\n", peers.here)
    })
}

fn resource(args: &ResourceArgs, cluster: &mut impl ClusterAccess) -> ToolResult {
    if let Some(name) = &args.get_parameter {
        let variable = if args.meta { format!("CRM_meta_{}", name.replace('-', "_")) } else { name.clone() };
        let value =
            env::var(format!("OCF_RESKEY_{variable}")).map_err(|_| (EXIT_NO_SUCH, format!("{name} is not set")))?;
        return Ok(format!("{value}\n"));
    }
    let peers = cluster.peers()?;
    let instance = &args.resource;
    if args.ban {
        let group = group_of(instance).unwrap_or(instance).to_owned();
        let node = args.node.as_deref().unwrap_or(&peers.here);
        let (node, _) = peers.node(node).ok_or_else(|| (EXIT_NO_SUCH, format!("unknown node {node}")))?;
        cluster.execute(&Request::Ban { group, node: node.to_owned(), for_ns: None, force: true })?;
        return Ok(String::new());
    }
    if !args.locate {
        return Err((EXIT_USAGE, "Baton supports only --locate, --ban and --get-parameter".to_owned()));
    }
    let running = peers.running(instance);
    if running.is_empty() {
        return Ok(format!("resource {instance} is NOT running\n"));
    }
    let role = |promoted| if promoted { "Promoted" } else { "" };
    let line = |(node, promoted): (&String, &bool)| match args.quiet {
        true => format!("{node}\n"),
        false => format!("resource {instance} is running on: {node} {}\n", role(*promoted)),
    };
    Ok(running.iter().map(line).collect())
}

#[cfg(test)]
mod tests;
