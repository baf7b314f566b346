//! A fixture of two guests that run the agent and replicate a disk with DRBD.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pair::{self, NAME};
use crate::{
    baton::{self, Baton, GROUP, STATUS_REQUEST},
    ipmi::Bmc,
    scene::Scene,
    topology::Spec,
    vm::{
        cluster::{self, Cluster},
        image::Image,
        power,
    },
    wait,
};

/// The timeout for any operation in an emulated guest on a loaded host.
pub const TIMEOUT: Duration = Duration::from_secs(300);
const PROBE_NS: u64 = 20_000_000;

/// The parameters of a service on the replicated disk.
pub struct Stack<'a> {
    /// The lab's name.
    pub name: &'a str,
    /// The group's resources, including the disk `r0`.
    pub resources: &'a str,
    pub disk_mib: u64,
    /// The memory of each guest.
    pub memory_mib: u32,
    /// A shell script that runs in a guest after each boot.
    pub setup: &'a str,
    /// A shell script that populates the new disk, `/dev/drbd0`.
    pub fill: &'a str,
    /// Whether the cluster has no arbiter, so that the surviving node fences the other.
    pub two_nodes: bool,
}

/// The cluster with its observers, and the BMCs of its guests.
pub struct Replicated {
    pub scene: Scene,
    /// The BMCs, which stop when they are dropped.
    pub controllers: Vec<Bmc>,
}

/// Boots both guests, creates and populates the replicated disk, and starts the agents.
pub fn start(mut image: Image, stack: &Stack<'_>) -> Result<Replicated> {
    pair::add_drbd(&mut image)?;
    let builder = Scene::builder(Spec { guests: true, arbiter: !stack.two_nodes, ..Spec::standard(stack.name) })?;
    let mut agents =
        Baton::new(cluster::profile()).with_group_settings("fence = [\"drbd\"]\n").with_resources(stack.resources);
    let (mut controllers, mut secret) = (Vec::new(), String::new());
    if stack.two_nodes {
        secret = power::add(&mut image, &builder.lab)?;
        let (started, sections) = power::start(&builder.lab)?;
        agents = agents.two_nodes_with(sections).with_script(power::AGENT, power::TEXT);
        controllers = started;
    }
    let drbd = pair::configuration(["lb1", "lb2"], ["10.77.0.1", "10.77.0.2"], "/dev/vdb");
    // Create the metadata only once. The marker file is on the agent's disk, which survives a power
    // failure.
    let setup = format!(
        "hostname $NODE
         mkdir -p /var/lib/drbd /var/run/drbd /var/lock /etc/baton /srv
         agent=$(echo /run/baton-lab/*/$NODE)
         ln -s $agent/baton.toml /etc/baton/baton.toml
         ln -s $agent/run /run/baton
         cat >/etc/drbd.conf <<'END'
{drbd}END
         [ -e $agent/data/drbd ] || {{ drbdadm create-md --force {NAME}; touch $agent/data/drbd; }}
{secret}
{}",
        stack.setup
    );
    let cluster = Cluster::new(agents, image)?.with_disks(&[stack.disk_mib]).with_memory(stack.memory_mib);
    let mut cluster = cluster.with_setup_script(&setup);
    cluster.boot(&builder.lab)?;
    for node in 0..2 {
        cluster.guest(node)?.run_checked(&["drbdadm", "up", NAME])?;
    }
    let first = cluster.guest(0)?;
    wait::until(TIMEOUT, "the replicas to connect", || {
        Ok(first.run_checked(&["drbdadm", "cstate", NAME])?.contains("Connected"))
    })?;
    let lines = format!(
        "drbdadm new-current-uuid --clear-bitmap {NAME}/0
         drbdadm primary {NAME}
{}
         drbdadm secondary {NAME}",
        stack.fill
    );
    let done = first.run_for(&["sh", "-e", "-c", &lines], "", TIMEOUT)?;
    ensure!(done.success(), "cannot populate the disk ({}):\n{}{}", done.describe_exit(), done.stdout, done.stderr);
    let scene = builder.probe_every(PROBE_NS).start(Box::new(cluster))?;
    Ok(Replicated { scene, controllers })
}

/// Returns `/proc/drbd` from both nodes.
pub fn progress(scene: &mut Scene) -> String {
    let mut read_state =
        |node| scene.system.guests().context("the nodes are not guests")?.guest(node)?.shell("cat /proc/drbd");
    [0, 1].map(|node| read_state(node).unwrap_or_else(|error| format!("{error:#}"))).join("\n")
}

/// Waits until all running agents report an outdated replica in the group, or none if `wanted` is
/// false.
pub fn wait_for_outdated(scene: &mut Scene, wanted: bool) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let what = if wanted { "a replica to be marked as outdated" } else { "all replicas to have caught up" };
    let found = wait::until(TIMEOUT, what, || {
        let guests = system.guests().context("the nodes are not guests")?;
        let mut outdated = Vec::new();
        for (node, machine) in lab.nodes.iter().enumerate() {
            // A node may be powered off.
            let response =
                guests.guest(node).and_then(|g| g.socket_request(&baton::socket(lab, machine), STATUS_REQUEST));
            let Some(response) = response.ok().filter(|response| !baton::is_forming(response)) else { continue };
            let status = baton::parse_status(&response)?;
            let group = status["groups"].as_array().and_then(|groups| groups.iter().find(|g| g["name"] == GROUP));
            outdated.push(group.is_some_and(|g| g["outdated"].as_array().is_some_and(|nodes| !nodes.is_empty())));
        }
        Ok(!outdated.is_empty() && outdated.iter().all(|o| *o == wanted))
    });
    found.with_context(|| format!("the members' logs:\n{}", system.logs()))
}
