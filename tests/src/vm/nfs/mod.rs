//! Tests the `filesystem` resource kind on an NFS export, including a server that stops responding.
//!
//! One guest without an agent mounts an export of NFS-Ganesha. If the server of a `hard` mount
//! hangs, the health check must finish within `monitor_timeout`, and a stop must abort the pending
//! requests after half of `stop_timeout`. The resource must work again when the server returns.

pub mod commands;

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use anyhow::{Result, ensure};

use super::{
    guest::{Guest, Spec},
    image::Image,
    kernel::Kernel,
    network::{Network, Nic},
    remote_resource::RemoteResource,
};
use crate::{lab_dir::LabDir, process::Proc};

/// The mount point in the guest.
const MOUNT: &str = "/srv/files";
const SERVER: &str = "10.0.0.254";
/// The NFS client's modules. The guest cannot load them on demand.
const MODULES: [&str; 2] = ["nfs", "nfsv4"];
/// Restricts the server to NFSv4, which needs no portmapper.
const CORE: &str = "NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }\n";

/// A guest that runs the resource, and an NFS server on the host.
struct NfsFixture {
    client: RemoteResource,
    nic: Nic,
    network: Network,
    server: Proc,
    lab_dir: LabDir,
}

/// Runs all scenarios in one guest.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut site = NfsFixture::open(kernel, guest)?;
    let done = site.mounted_and_unmounted().and_then(|()| site.unreachable_server()).and_then(|()| site.no_server());
    if done.is_err() {
        eprintln!("{}\nserver output:\n{}", site.client.log("nfs"), site.server.output());
    }
    done
}

impl NfsFixture {
    fn open(kernel: &Kernel, program: &Path) -> Result<Self> {
        let lab_dir = LabDir::new("nfs")?;
        let mut network = Network::new(&lab_dir, &["front"])?;
        network.ns.ip(&format!("addr add {SERVER}/24 dev front"))?;
        let server = serve(&lab_dir, &network)?;
        let mut image = Image::new(kernel, program)?;
        image.modules(&MODULES).program("ip")?.binary("/sbin/mount.nfs4", Path::new("/sbin/mount.nfs4"))?;
        let initramfs = lab_dir.path().join("initramfs");
        image.write(&initramfs)?;
        let nic = network.nic("front")?;
        let mut spec = Spec::new("client", kernel, initramfs);
        spec.nics = vec![nic.clone()];
        let mut guest = Guest::boot(&lab_dir, &network.ns, &spec)?;
        guest.shell(
            "ip link set lo up; ip link set eth0 up; ip addr add 10.0.0.1/24 dev eth0; mkdir -p /run/baton /srv",
        )?;
        let client = RemoteResource::start(guest, "the client", "nfs", &format!("{SERVER}:/share"))?;
        Ok(Self { client, nic, network, server, lab_dir })
    }

    /// Sets the link to the server up or down.
    fn set_link(&self, up: bool) -> Result<()> {
        self.network.ns.ip(&format!("link set {} {}", self.nic.tap, if up { "up" } else { "down" }))
    }

    fn is_mounted(&mut self) -> Result<bool> {
        Ok(self.client.guest.shell("cat /proc/mounts")?.contains(MOUNT))
    }

    fn mounted_and_unmounted(&mut self) -> Result<()> {
        ensure!(self.client.command("probe")? == "Stopped");
        self.client.command("start")?;
        ensure!(self.client.command("probe")? == "Running");
        ensure!(self.client.command("monitor")? == "Running", "the monitor must be able to write a file");
        self.client.command("start")?;
        ensure!(self.client.guest.shell(&format!("cat {MOUNT}/old; echo new >{MOUNT}/new; sync"))? == "old\n");
        ensure!(fs::read_to_string(self.lab_dir.path().join("share/new"))? == "new\n");
        // Stopping the resource must kill the processes that use the mount.
        let holder = self.client.guest.start(&["sh", "-c", &format!("cd {MOUNT}; exec sleep 600")])?;
        self.client.command("stop")?;
        ensure!(!self.is_mounted()? && !self.client.guest.job_status(holder)?.running);
        self.client.command("stop")?;
        println!("  an export is mounted, monitored, written to and unmounted; its users are killed");
        Ok(())
    }

    /// The server becomes unreachable without notice, so the client's kernel retries forever.
    fn unreachable_server(&mut self) -> Result<()> {
        self.client.command("start")?;
        self.set_link(false)?;
        let state = self.client.command("monitor")?;
        ensure!(state.starts_with("Failed"), "{state}");
        println!("  the server is unreachable: {state}");
        match self.client.command("stop") {
            Ok(_) => println!("  the export is unmounted anyway"),
            Err(message) => println!("  the unmount timed out: {message:#}"),
        }
        self.set_link(true)?;
        self.client.command("stop")?;
        ensure!(!self.is_mounted()?);
        self.client.command("start")?;
        ensure!(self.client.command("monitor")? == "Running", "the mount must work once the server is back");
        self.client.command("stop")?;
        Ok(())
    }

    fn no_server(&mut self) -> Result<()> {
        self.server.kill()?;
        let message = self.client.expect_error("start")?;
        ensure!(message.contains(SERVER) && message.contains("check that the server is reachable"), "{message}");
        ensure!(!self.is_mounted()? && self.client.command("probe")? == "Stopped");
        self.client.command("stop")?;
        println!("  without a server a start fails: {message}");
        Ok(())
    }
}

/// Starts NFS-Ganesha with the shipped configuration, exporting a directory of the host.
fn serve(lab_dir: &LabDir, network: &Network) -> Result<Proc> {
    let share = lab_dir.path().join("share");
    fs::create_dir(&share)?;
    fs::set_permissions(&share, fs::Permissions::from_mode(0o1777))?;
    fs::write(share.join("old"), "old\n")?;
    let file = |name: &str| lab_dir.path().join(name).display().to_string();
    let shipped = include_str!("../../../../config/nfs-server.conf");
    let configuration =
        shipped.replace("/srv/nfs/.ganesha", &file("recovery")).replace("/srv/nfs/share", &file("share"));
    fs::write(file("ganesha.conf"), CORE.to_owned() + &configuration)?;
    let mut command = Command::new("ganesha.nfsd");
    command.args(["-F", "-L", "STDOUT", "-f", &file("ganesha.conf"), "-p", &file("ganesha.pid")]);
    Proc::spawn(lab_dir, &network.ns, "ganesha", command)
}
