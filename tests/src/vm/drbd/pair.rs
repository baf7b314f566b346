//! A fixture of two guests that replicate a disk.

use std::{
    fs::File,
    ops::{Deref, DerefMut},
    path::Path,
};

use anyhow::Result;

use crate::{
    lab_dir::LabDir,
    vm::{
        guest::{Guest, Spec},
        image::Image,
        kernel::Kernel,
        network::Network,
        remote_resource::RemoteResource,
    },
};

/// The name of the DRBD resource.
pub const NAME: &str = "r0";
const MODULES: [&str; 1] = ["drbd"];
const DISK_MIB: u64 = 32;
/// DRBD's tools, at the paths where they expect each other, and `mkfs.ext4`.
const PROGRAMS: [&str; 6] = [
    "/sbin/drbdadm",
    "/sbin/drbdsetup",
    "/sbin/drbdmeta",
    "/lib/drbd/drbdadm-84",
    "/lib/drbd/drbdsetup-84",
    "/sbin/mkfs.ext4",
];
/// Raises the 5 s timeout of `drbdadm`'s commands, which is too short under emulation.
const GLOBAL: &str = "usage-count no; cmd-timeout-short 90;";
/// The fence-peer handler, which runs when a primary loses its peer. The test sets its exit code.
const HANDLER: &str = "exit $(cat /tmp/fenced)";

/// Adds the DRBD module and tools to an image.
pub fn add_drbd(image: &mut Image) -> Result<()> {
    image.modules(&MODULES);
    for program in PROGRAMS {
        image.binary(program, Path::new(program))?;
    }
    Ok(())
}

/// One of the guests.
pub struct Node {
    resource: RemoteResource,
    spec: Spec,
}

/// Both guests and the network between them.
pub struct Pair {
    pub a: Node,
    pub b: Node,
    network: Network,
    lab_dir: LabDir,
}

impl Pair {
    /// Boots both guests with a new resource whose disks are in sync.
    pub fn boot(kernel: &Kernel, guest: &Path) -> Result<Self> {
        let lab_dir = LabDir::new("drbd")?;
        let mut network = Network::new(&lab_dir, &["back"])?;
        let mut image = Image::new(kernel, guest)?;
        add_drbd(&mut image)?;
        image.program("ip")?;
        let initramfs = lab_dir.path().join("initramfs");
        image.write(&initramfs)?;
        let mut node = |name: &'static str| {
            let mut spec = Spec::new(name, kernel, initramfs.clone());
            spec.memory_mib = 320;
            // DRBD's tools have their own timeouts, so do not lower the priority.
            spec.nice = 0;
            spec.nics = vec![network.nic("back")?];
            let disk = lab_dir.path().join(format!("{name}.disk"));
            File::create_new(&disk)?.set_len(DISK_MIB << 20)?;
            spec.disks = vec![disk];
            Node::boot(&lab_dir, &network, name, spec, &format!("drbdadm create-md --force {NAME}"))
        };
        let (a, b) = (node("a")?, node("b")?);
        let mut pair = Self { a, b, network, lab_dir };
        pair.a.command("attend")?;
        pair.b.command("attend")?;
        pair.a.wait_for_state("Connected Secondary")?;
        pair.a.guest.run_checked(&["drbdadm", "new-current-uuid", "--clear-bitmap", &format!("{NAME}/0")])?;
        pair.b.wait_for_state("Secondary UpToDate; peer 10.0.0.1 Connected Secondary UpToDate")?;
        Ok(pair)
    }

    /// Boots the first guest again after a power failure.
    pub fn boot_a(&mut self) -> Result<()> {
        let spec = self.a.spec.clone();
        self.a = Node::boot(&self.lab_dir, &self.network, "a", spec, "")?;
        Ok(())
    }

    /// Sets the replication link up or down.
    pub fn set_link(&self, up: bool) -> Result<()> {
        let state = if up { "up" } else { "down" };
        self.network.ns.ip(&format!("link set {} {state}", self.b.spec.nics[0].tap))
    }
}

impl Node {
    fn boot(lab_dir: &LabDir, network: &Network, name: &'static str, spec: Spec, first: &str) -> Result<Self> {
        eprintln!("vm: {}: {name}", spec.kernel.release);
        let mut guest = Guest::boot(lab_dir, &network.ns, &spec)?;
        let host = if name == "a" { 1 } else { 2 };
        guest.shell(&format!(
            "hostname {name}
             ip link set lo up
             ip link set eth0 up
             ip addr add 10.0.0.{host}/24 dev eth0
             mkdir -p /etc /run/baton /var/lib/baton /var/lib/drbd /var/run/drbd /var/lock /mnt
             echo 4 >/tmp/fenced
             cat >/etc/drbd.conf <<'END'
{}
END
             {first}",
            configuration(["a", "b"], ["10.0.0.1", "10.0.0.2"], "/dev/vda")
                .replace("/usr/bin/baton drbd-fence-peer", HANDLER)
        ))?;
        Ok(Self { resource: RemoteResource::start(guest, name, "drbd", NAME)?, spec })
    }

    /// Waits until the resource's state contains `wanted`.
    pub fn wait_for_state(&mut self, wanted: &str) -> Result<()> {
        self.wait_for_response("state", wanted)
    }
}

impl Deref for Node {
    type Target = RemoteResource;

    fn deref(&self) -> &RemoteResource {
        &self.resource
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut RemoteResource {
        &mut self.resource
    }
}

/// Returns the shipped DRBD example configuration, adapted to the given machines.
pub fn configuration(names: [&str; 2], addresses: [&str; 2], disk: &str) -> String {
    include_str!("../../../../config/postgresql-drbd.res")
        .replace("resource postgresql", &format!("global {{ {GLOBAL} }}\nresource {NAME}"))
        .replace("/dev/vg0/postgresql", disk)
        .replace("on db1 { address 10.0.0.1", &format!("on {} {{ address {}", names[0], addresses[0]))
        .replace("on db2 { address 10.0.0.2", &format!("on {} {{ address {}", names[1], addresses[1]))
}
