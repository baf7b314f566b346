//! A fixture of two guests that run the agent and share a Ceph image. Ceph runs on the host.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use super::{
    cluster::{self, Cluster},
    guest::Guest,
    image::Image,
};
use crate::{
    baton::Baton,
    ceph::{Ceph, USER},
    scene::Scene,
    topology::Spec,
};

/// The timeout for any operation in an emulated guest on a loaded host.
pub const TIMEOUT: Duration = Duration::from_secs(240);
/// The RBD driver, and the ciphers that Ceph authentication needs.
const MODULES: [&str; 3] = ["rbd", "cbc", "aes_generic"];
/// The timeout for populating the image. The guest enforces it with a clock that runs fast when the
/// host is loaded.
const FILL_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The probe interval.
const PROBE_NS: u64 = 20_000_000;
/// How long a node must be the only one to respond before it counts as serving.
const SERVED_NS: u64 = 60_000_000;

/// Maps the image manually while no agent has it, runs `@DO`, and unmaps it. The unmap is retried,
/// because an agent that scans for volume groups briefly opens every device.
const MANUAL_MAP_SCRIPT: &str = "echo \"@M:6789 name=baton,secret=@KEY rbd @IMAGE -\" >/sys/bus/rbd/add_single_major
export LVM_SUPPRESS_FD_WARNINGS=1
@DO
tries=0
until echo 0 >/sys/bus/rbd/remove_single_major; do
  tries=$((tries + 1))
  [ $tries -lt 300 ]
  sleep 0.1
done
";

/// The parameters of a service on the Ceph image.
pub struct Stack<'a> {
    /// The lab's name.
    pub name: &'a str,
    /// The group's resources. `@M` is replaced by the monitor's address.
    pub resources: &'a str,
    /// The image's name.
    pub image: &'a str,
    /// A shell script that runs in a guest after each boot.
    pub setup: &'a str,
    /// A shell script that populates the new image, `/dev/rbd0`.
    pub fill: &'a str,
}

/// The cluster and its storage.
pub struct CephCluster {
    pub scene: Scene,
    pub ceph: Ceph,
    manual_map: String,
}

impl CephCluster {
    /// Starts Ceph, boots both guests, creates and populates the image, and starts the agents.
    pub fn start(mut image: Image, stack: &Stack<'_>) -> Result<Self> {
        let builder = Scene::builder(Spec { guests: true, backends: 1, backplanes: 1, ..Spec::standard(stack.name) })?;
        let server = builder.lab.backends[0].clone();
        let (address, _) = server.client_addresses.context("the monitor is not on the client network")?;
        let ceph = Ceph::start(builder.lab.dir(), &server, "")?;
        ceph.run("rbd", &["create", "--size", "64", &format!("rbd/{}", stack.image)])?;
        image.modules(&MODULES);
        for program in ["/sbin/mkfs.ext4", "/sbin/e2fsck"] {
            image.binary(program, Path::new(program))?;
        }
        // `rbd` runs on the host, where the keyring has the same path.
        let user = format!("user = \"{USER}\"");
        ensure!(stack.resources.contains(&user), "the resources do not use the Ceph user {USER}");
        let resources = stack.resources.replace(&user, &format!("{user}\nkeyring = \"{{lab}}/ceph.keyring\""));
        let baton = Baton::new(cluster::profile())
            .with_group_settings("fence = [\"rbd\"]\nfailure_timeout = \"10s\"\n")
            .with_resources(&resources.replace("@M", &address.to_string()))
            .with_script("ceph.keyring", &ceph.keyring()?);
        let setup = format!(
            "mkdir -p /srv\ncat >/usr/bin/rbd <<'END'\n{}END\nchmod +x /usr/bin/rbd\n{}",
            ceph.start_rbd_proxy()?,
            stack.setup
        );
        let mut cluster = Cluster::new(baton, image)?.with_memory(640).with_setup_script(&setup);
        cluster.boot(&builder.lab)?;
        let key = ceph.run("ceph", &["auth", "get-key", &format!("client.{USER}")])?;
        let manual_map = MANUAL_MAP_SCRIPT.replace("@M", &address.to_string()).replace("@KEY", key.trim());
        let manual_map = manual_map.replace("@IMAGE", stack.image);
        let fill = manual_map.replace("@DO", stack.fill);
        let done = cluster.guest(0)?.run_for(&["sh", "-e", "-c", &fill], "", FILL_TIMEOUT)?;
        ensure!(
            done.success(),
            "cannot populate the image ({}):\n{}{}",
            done.describe_exit(),
            done.stdout,
            done.stderr
        );
        Ok(Self { scene: builder.probe_every(PROBE_NS).start(Box::new(cluster))?, ceph, manual_map })
    }

    /// Waits until the cluster is steady, and returns the owner.
    pub fn wait_until_steady(&mut self) -> Result<usize> {
        self.scene.wait_until_steady(TIMEOUT)
    }

    /// Waits until the node other than `owner` serves, and returns it.
    pub fn wait_for_other_owner(&mut self, owner: usize) -> Result<usize> {
        let other = self.scene.wait_for_other_owner(owner, SERVED_NS, TIMEOUT);
        other.with_context(|| format!("the members' logs:\n{}\n{}", self.scene.system.logs(), self.ceph.log()))
    }

    /// Returns the guest of a node.
    pub fn guest(&mut self, node: usize) -> Result<&mut Guest> {
        self.scene.system.guests().context("the nodes are not guests")?.guest(node)
    }

    /// Returns the agents' logs and the blocked tasks in a guest's kernel.
    pub fn hang_diagnostics(&mut self, node: usize) -> String {
        let kernel = self.guest(node).map_or_else(|error| format!("{error:#}"), Guest::blocked_tasks);
        format!("{}\n{kernel}", self.scene.system.logs())
    }

    /// Runs a `baton` command on a node and returns its standard output.
    pub fn command(&mut self, node: usize, args: &[&str]) -> Result<String> {
        let Scene { system, lab, .. } = &mut self.scene;
        system.guests().context("the nodes are not guests")?.command(lab, node, args)
    }

    /// Requests a switchover from `owner` to the other node.
    pub fn move_from(&mut self, owner: usize) -> Result<()> {
        let Scene { system, lab, .. } = &mut self.scene;
        system.planned_move(lab, owner, 1 - owner)
    }

    /// Runs a shell script on a node with the image mapped manually. No agent may have the image
    /// mapped.
    pub fn manual_map(&mut self, node: usize, lines: &str) -> Result<()> {
        let lines = self.manual_map.replace("@DO", lines);
        let done = self.guest(node)?.run_for(&["sh", "-e", "-c", &lines], "", TIMEOUT)?;
        ensure!(done.success(), "{lines}: {}\n{}{}", done.describe_exit(), done.stdout, done.stderr);
        Ok(())
    }
}
