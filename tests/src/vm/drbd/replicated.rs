//! Two guests with the whole agent, and a disk that they replicate.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pair::{self, NAME};
use crate::{
    baton::{self, ASK_STATUS, Baton, GROUP},
    ipmi::Bmc,
    scene::Scene,
    topology::{Lab, Spec},
    vm::{
        cluster::{self, Cluster},
        image::Image,
        power,
    },
    wait,
};

/// For anything that guests do under emulation, on a host under load.
pub const LIMIT: Duration = Duration::from_secs(300);
const PROBE_NS: u64 = 20_000_000;

/// What differs between services on such a disk.
pub struct Stack<'a> {
    /// The lab's name.
    pub name: &'a str,
    /// The group's resources, the disk `r0` among them.
    pub resources: &'a str,
    /// The size of the disk, MiB.
    pub disk_mib: u64,
    /// The memory of a guest, MiB.
    pub memory_mib: u32,
    /// Lines of shell that run in a guest each time it has booted.
    pub setup: &'a str,
    /// Lines of shell that fill the new disk, `/dev/drbd0`.
    pub fill: &'a str,
    /// Whether there is no arbiter: whoever is left switches the other off.
    pub two_nodes: bool,
}

/// The cluster with its observers, and what switches the power of its guests.
pub struct Replicated {
    pub scene: Scene,
    /// They end when dropped.
    pub controllers: Vec<Bmc>,
}

/// Boots both guests, makes and fills the replicated disk, and starts the agents.
pub fn start(mut image: Image, stack: &Stack<'_>) -> Result<Replicated> {
    pair::add_drbd(&mut image)?;
    let lab = Lab::new(Spec { guests: true, arbiter: !stack.two_nodes, ..Spec::usual(stack.name) })?;
    let mut agents =
        Baton::new(cluster::profile(), None).placed_by("fence = [\"drbd\"]\n").with_resources(stack.resources);
    let (mut controllers, mut secret) = (Vec::new(), String::new());
    if stack.two_nodes {
        secret = power::add(&mut image, &lab)?;
        let (started, sections) = power::start(&lab)?;
        agents = agents.two_nodes_with(sections).with_program(power::AGENT, power::TEXT);
        controllers = started;
    }
    let drbd = pair::configuration(["lb1", "lb2"], ["10.77.0.1", "10.77.0.2"], "/dev/vdb");
    // Meta-data is made once; what the agent keeps outlives a loss of power, and tells.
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
    let mut cluster = cluster.set_up_by(&setup);
    cluster.boot(&lab)?;
    for node in 0..2 {
        cluster.guest(node)?.must(&["drbdadm", "up", NAME])?;
    }
    let first = cluster.guest(0)?;
    wait::until(LIMIT, "the replicas to meet", || Ok(first.must(&["drbdadm", "cstate", NAME])?.contains("Connected")))?;
    let lines = format!(
        "drbdadm new-current-uuid --clear-bitmap {NAME}/0
         drbdadm primary {NAME}
{}
         drbdadm secondary {NAME}",
        stack.fill
    );
    let done = first.run_for(&["sh", "-e", "-c", &lines], "", LIMIT)?;
    ensure!(done.success(), "the disk cannot be filled ({}):\n{}{}", done.ending(), done.stdout, done.stderr);
    let scene = Scene::around(lab, Box::new(cluster), PROBE_NS)?;
    Ok(Replicated { scene, controllers })
}

/// How far DRBD is on both nodes, as its kernel part says it.
pub fn progress(scene: &mut Scene) -> String {
    let mut look = |node| scene.system.guests().context("these are guests")?.guest(node)?.shell("cat /proc/drbd");
    [0, 1].map(|node| look(node).unwrap_or_else(|error| format!("{error:#}"))).join("\n")
}

/// Waits until the log calls the replica of some node outdated, or none, as the agent tells it that leads the group.
pub fn until_outdated(scene: &mut Scene, wanted: bool) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let what = if wanted { "a replica to be called outdated" } else { "all replicas to have caught up" };
    let found = wait::until(LIMIT, what, || {
        let guests = system.guests().context("these are guests")?;
        let mut outdated = Vec::new();
        for (node, machine) in lab.nodes.iter().enumerate() {
            // One of them may be without power.
            let answer = guests.guest(node).and_then(|g| g.ask_socket(&baton::socket(lab, machine), ASK_STATUS));
            let Some(answer) = answer.ok().filter(|answer| !baton::is_forming(answer)) else { continue };
            let status = baton::status_in(&answer)?;
            let group = status["groups"].as_array().and_then(|groups| groups.iter().find(|g| g["name"] == GROUP));
            outdated.push(group.is_some_and(|g| g["outdated"].as_array().is_some_and(|nodes| !nodes.is_empty())));
        }
        Ok(!outdated.is_empty() && outdated.iter().all(|o| *o == wanted))
    });
    found.with_context(|| format!("the members' logs:\n{}", system.logs()))
}
