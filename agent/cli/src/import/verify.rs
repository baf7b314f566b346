//! `baton import verify`: compares an imported configuration with this node, while the old daemon
//! is still running.

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    net::IpAddr,
    path::{Path, PathBuf},
};

use crate::{
    check,
    exit::{CliError, Exit},
};
use baton_api::plan_input::{self, ConfigSource};
use baton_config::{self as config, Check, ClusterKey, Config, Group, Probe, Route};
use baton_host::sanitize;
use baton_netlink::{RequestSocket, address, link, route};
use baton_placement::plan;
use baton_resources::{
    ResourceInfo,
    check::{Prober, node_check, score_file},
    requirements,
};
use baton_types::ids::{Role, VoterId};

/// Arguments of `baton import verify`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Imported configuration file [default: the value of --config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Member name of this node [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Ok,
    Warn,
    Fail,
}

/// Collects findings about one node.
struct Verifier<'c> {
    config: &'c Config,
    socket: RequestSocket,
    /// The addresses that this node has now, including the old daemon's VIPs.
    addresses: BTreeSet<IpAddr>,
    findings: Vec<(Level, String)>,
}

pub(super) fn run(args: &Args, default: &Path) -> Result<Exit, CliError> {
    let file = args.file.as_deref().unwrap_or(default);
    // The cluster key does not exist yet, and nothing here uses it.
    let key = ClusterKey::from_bytes([1; 32]);
    let mut config = config::check_text(
        file,
        &config::read_with_local(file)?,
        args.name.as_deref(),
        &key,
        baton_resources::parsers(),
    )?
    .config;
    // Check commands write their output below `run_dir`.
    let run_dir = tempfile::tempdir()?;
    config.this.run_dir = run_dir.path().to_owned();
    let netlink = |error| CliError::Agent(anyhow::Error::new(error));
    let mut socket = RequestSocket::open().map_err(netlink)?;
    let addresses = address::list(&mut socket, 0).map_err(netlink)?.iter().map(|address| address.ip).collect();
    let mut verifier = Verifier { config: &config, socket, addresses, findings: Vec::new() };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(verifier.verify());

    let mut out = io::stdout().lock();
    for (level, text) in &verifier.findings {
        writeln!(out, "{:<4}  {}", format!("{level:?}").to_uppercase(), sanitize::strip_controls(text))?;
    }
    let name = &config.this.name;
    if verifier.findings.iter().any(|(level, _)| *level == Level::Fail) {
        writeln!(out, "\n{name} is not ready for the cutover; fix the failures, and keep the old daemon running")?;
        return Ok(Exit::Error);
    }
    let port = config.shared.port;
    writeln!(out, "\nThe firewalls were not tested: they must allow TCP and UDP port {port} between the members.")?;
    writeln!(out, "A trial (`baton cluster init --trial`) tests that too.")?;
    writeln!(out, "\n{name} is ready for the cutover")?;
    Ok(Exit::Success)
}

impl Verifier<'_> {
    fn record(&mut self, subject: &str, result: Result<&str, String>) {
        self.findings.push(match result {
            Ok(text) => (Level::Ok, format!("{subject}: {text}")),
            Err(text) => (Level::Fail, format!("{subject}: {text}")),
        });
    }

    async fn verify(&mut self) {
        let config = self.config;
        self.verify_member();
        let problems = [requirements::missing(config), check::validate_resources(config).0].concat();
        if problems.is_empty() {
            self.record("requirements", Ok("all executables, users, files and units exist"));
        }
        self.findings.extend(problems.into_iter().map(|text| (Level::Fail, text)));
        let mut input = plan_input::world(&config.shared, None, ConfigSource::File);
        let groups = || config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
        for group in groups() {
            self.verify_wrapped_scripts(group);
            group.routes.iter().for_each(|route| self.verify_route(group, route));
            let penalty = self.run_checks(group).await;
            if let Some(planned) = input.groups.get_mut(&group.id) {
                *planned.scores.entry(config.this.id).or_default() -= penalty;
            }
        }
        // A group that starts after another is placed only once that one runs.
        for _ in 0..config.shared.groups.len().min(16) {
            input = input.after(&plan(&input));
        }
        if config.me().is_some_and(|me| me.role == Role::Node) {
            for group in config.shared.groups.values() {
                let owner = input.groups.get(&group.id).and_then(|planned| planned.owner);
                self.verify_owner(group, owner.map(|owner| config.shared.name_of(owner).to_string()));
            }
        }
    }

    fn verify_member(&mut self) {
        let Some(me) = self.config.me() else { return };
        for link in &me.links {
            let result = self.addresses.contains(&link.address).then_some("assigned to this machine");
            let missing = format!("not assigned to this machine; add it, or check that this is {}", me.name);
            self.record(&format!("backplane address {}", link.address), result.ok_or(missing));
        }
        if me.links.len() == 1
            && let Some(advice) = baton_doctor::second_link_advice(self.config)
        {
            let text = format!("backplane: only one link, which is a single point of failure; {advice}");
            self.findings.push((Level::Warn, text));
        }
        for name in &me.interfaces {
            let result = match link::by_name(&mut self.socket, name) {
                Ok(link) => link.problem().map_or(Ok("up"), |problem| Err(problem.to_owned())),
                Err(_) => Err("does not exist; correct `interfaces`".to_owned()),
            };
            self.record(&format!("interface {name}"), result);
        }
    }

    /// Verifies the scripts that the importer put behind a shell, where `baton check` does not see them.
    /// A missing script would make a reversed check pass.
    fn verify_wrapped_scripts(&mut self, group: &Group) {
        let of_checks = checks(group, self.config.this.id).filter_map(|(name, check, _)| match &check.probe {
            Probe::Command(argv) => Some((name, argv)),
            _ => None,
        });
        for (name, argv) in of_checks.chain(group.notifies.iter().map(|script| (&script.name, &script.command))) {
            let program =
                baton_import::wrapped_program(argv, &self.config.this.name).filter(|program| *program != argv[0]);
            if let Some(problem) = program.and_then(requirements::command_problem) {
                self.record(&format!("{}/{name}", group.id), Err(problem));
            }
        }
    }

    /// Verifies that the kernel would accept a route, which requires a directly reachable gateway.
    fn verify_route(&mut self, group: &Group, route: &Route) {
        let me = self.config.this.id;
        let Some(gateway) = route.gateway(me) else { return };
        let interface = if route.any_interface { None } else { route.interface.get(&me) };
        let is_on_interface = |other: Option<&String>| interface.is_none() || other == interface;
        let contains = |network: IpAddr, prefix| address::share_network(network, gateway, prefix);
        let is_direct = |other: &&Route| other.gateway(me).is_none() && is_on_interface(other.interface.get(&me));
        let group_reaches =
            group.vips.iter().any(|vip| is_on_interface(vip.interface.get(&me)) && contains(vip.address, vip.prefix))
                || group.routes.iter().filter(is_direct).any(|other| contains(other.to, other.prefix));
        let is_link_local = matches!(gateway, IpAddr::V6(v6) if v6.is_unicast_link_local());
        // A lookup that names an interface always succeeds for IPv4, so the result is compared instead.
        let index = interface.and_then(|name| link::by_name(&mut self.socket, name).ok()).map(|link| link.index);
        let hop = route::next_hop(&mut self.socket, gateway, None);
        let node_reaches = hop.is_some_and(|hop| hop.gateway.is_none() && index.is_none_or(|index| index == hop.index));
        let result = (route.onlink || is_link_local || group_reaches || node_reaches)
            .then_some("the gateway is on a connected network");
        let on = interface.map(|name| format!(" of {name}")).unwrap_or_default();
        let problem =
            format!("the gateway is not on a connected network{on}; correct `via` or `device`, or set `onlink`");
        self.record(
            &format!("{}: route to {}/{} via {gateway}", group.id, route.to, route.prefix),
            result.ok_or(problem),
        );
    }

    /// Runs each check once, and returns the total weight of the weighted checks that fail.
    async fn run_checks(&mut self, group: &Group) -> i64 {
        let mut penalty = 0;
        let me = self.config.this.id;
        for track in group.tracks.iter().filter(|track| track.runs_on(me)) {
            if let Some(adjustment) = score_file::adjustment(track).await {
                penalty -= adjustment.as_ref().unwrap_or(&0);
                let text = adjustment.map(|adjustment| format!("the file adds {adjustment} to the node's score"));
                self.record(&format!("{}/{}", group.id, track.name), text.as_deref().map_err(Clone::clone));
            }
        }
        for (name, check, weight) in checks(group, me) {
            let prober = Prober::for_track(ResourceInfo::of_track(self.config, group, name), check.clone());
            let subject = format!("{}/{name}", group.id);
            match (prober.probe().await.map_err(|reason| prober.describe_failure(1, &reason)), weight) {
                (Ok(()), _) => self.record(&subject, Ok("the check passes")),
                (Err(failure), None) => {
                    self.record(&subject, Err(format!("{failure}; this node could not own the group")))
                }
                (Err(failure), Some(weight)) => {
                    penalty += weight;
                    self.findings
                        .push((Level::Warn, format!("{subject}: {failure}; this lowers the node's score by {weight}")));
                }
            }
        }
        penalty
    }

    /// Compares the node that has the group's VIPs now with the owner that a new cluster would choose.
    fn verify_owner(&mut self, group: &Group, owner: Option<String>) {
        // Every node can have the same link-local address.
        let vips = group.addresses();
        let vips: Vec<IpAddr> = vips.filter(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local())).collect();
        let present = vips.iter().filter(|ip| self.addresses.contains(ip)).count();
        let me = &*self.config.this.name;
        let result = match owner {
            None => Err("no node would own the group; see `baton plan`".to_owned()),
            Some(_) if vips.is_empty() => return,
            Some(_) if (1..vips.len()).contains(&present) => {
                Err(format!("this node has only {present} of the {} VIPs, which would all move together", vips.len()))
            }
            Some(owner) => match (present > 0, owner == me) {
                (true, true) => Ok("this node has the VIPs, and would be the owner"),
                (false, false) => Ok("this node does not have the VIPs, and would be a standby"),
                (true, false) => Err(format!(
                    "this node has the VIPs, but {owner} would be the owner; move them there first, or change `prefer`"
                )),
                (false, true) => Err(
                    "this node would be the owner, but does not have the VIPs; move them here first, or change `prefer`".to_owned(),
                ),
            },
        };
        self.record(&group.id.to_string(), result);
    }
}

/// Returns the checks that every node of a group runs, with their names and any weight.
fn checks(group: &Group, me: VoterId) -> impl Iterator<Item = (&String, &Check, Option<i64>)> {
    let required = group.resources.iter().filter_map(|resource| Some((&resource.name, node_check(resource)?, None)));
    required.chain(
        group
            .tracks
            .iter()
            .filter(move |track| track.score_factor.is_none() && track.runs_on(me))
            .map(|track| (&track.name, &track.check, Some(track.weight))),
    )
}
