//! The kind `filesystem` on an export of NFS: a guest mounts it, and its server stops answering.

pub mod orders;

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use anyhow::{Result, ensure};

use super::{
    guest::{Guest, Spec},
    image::Image,
    kernel::Kernel,
    network::{Network, Nic},
    told::Told,
};
use crate::{home::Home, process::Proc};

/// Where the guest mounts it.
const MOUNT: &str = "/srv/files";
const SERVER: &str = "10.0.0.254";
/// What the client is made of; nothing in the guest loads modules on demand.
const MODULES: [&str; 2] = ["nfs", "nfsv4"];
/// The server has no port mapper: NFSv4 needs none.
const CORE: &str = "NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }\n";

/// A guest with the resource, and a server in the host's namespace.
struct Site {
    client: Told,
    nic: Nic,
    network: Network,
    server: Proc,
    home: Home,
}

/// Runs all of it in one guest.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut site = Site::open(kernel, guest)?;
    let done = site.mounted_and_unmounted().and_then(|()| site.silent_server()).and_then(|()| site.no_server());
    if done.is_err() {
        eprintln!("{}\nthe server said:\n{}", site.client.log("nfs"), site.server.output());
    }
    done
}

impl Site {
    fn open(kernel: &Kernel, program: &Path) -> Result<Self> {
        let home = Home::new("nfs")?;
        let mut network = Network::new(&home, &["front"])?;
        network.ns.ip(&format!("addr add {SERVER}/24 dev front"))?;
        let server = serve(&home, &network)?;
        let mut image = Image::new(kernel, program)?;
        image.modules(&MODULES).program("ip")?.binary("/sbin/mount.nfs4", Path::new("/sbin/mount.nfs4"))?;
        let initramfs = home.path().join("initramfs");
        image.write(&initramfs)?;
        let nic = network.nic("front")?;
        let mut spec = Spec::new("client", kernel, initramfs);
        spec.nics = vec![nic.clone()];
        let mut guest = Guest::boot(&home, &network.ns, &spec)?;
        guest.shell(
            "ip link set lo up; ip link set eth0 up; ip addr add 10.0.0.1/24 dev eth0; mkdir -p /run/baton /srv",
        )?;
        let client = Told::start(guest, "the client", "nfs", &format!("{SERVER}:/share"))?;
        Ok(Self { client, nic, network, server, home })
    }

    /// Cuts the way to the server, or mends it.
    fn link(&self, up: bool) -> Result<()> {
        self.network.ns.ip(&format!("link set {} {}", self.nic.tap, if up { "up" } else { "down" }))
    }

    fn is_mounted(&mut self) -> Result<bool> {
        Ok(self.client.guest.shell("cat /proc/mounts")?.contains(MOUNT))
    }

    fn mounted_and_unmounted(&mut self) -> Result<()> {
        ensure!(self.client.order("probe")? == "Stopped");
        self.client.order("start")?;
        ensure!(self.client.order("probe")? == "Running");
        ensure!(self.client.order("monitor")? == "Running", "each look writes a file there");
        self.client.order("start")?;
        ensure!(self.client.guest.shell(&format!("cat {MOUNT}/old; echo new >{MOUNT}/new; sync"))? == "old\n");
        ensure!(fs::read_to_string(self.home.path().join("share/new"))? == "new\n");
        // Who holds it is ended.
        let holder = self.client.guest.start(&["sh", "-c", &format!("cd {MOUNT}; exec sleep 600")])?;
        self.client.order("stop")?;
        ensure!(!self.is_mounted()? && !self.client.guest.look(holder)?.running);
        self.client.order("stop")?;
        println!("  an export is mounted, looked at, written to and unmounted; who holds it is ended");
        Ok(())
    }

    /// The server's machine is gone without a word, which the client's kernel waits out for ever.
    fn silent_server(&mut self) -> Result<()> {
        self.client.order("start")?;
        self.link(false)?;
        let seen = self.client.order("monitor")?;
        ensure!(seen.starts_with("Failed"), "{seen}");
        println!("  its server is silent: {seen}");
        match self.client.order("stop") {
            Ok(_) => println!("  it is unmounted all the same"),
            Err(why) => println!("  it is not unmounted in time: {why:#}"),
        }
        self.link(true)?;
        self.client.order("stop")?;
        ensure!(!self.is_mounted()?);
        self.client.order("start")?;
        ensure!(self.client.order("monitor")? == "Running", "with the server back it works again");
        self.client.order("stop")?;
        Ok(())
    }

    fn no_server(&mut self) -> Result<()> {
        self.server.kill()?;
        let why = self.client.refused("start")?;
        ensure!(why.contains(SERVER) && why.contains("check that the server is reachable"), "{why}");
        ensure!(!self.is_mounted()? && self.client.order("probe")? == "Stopped");
        self.client.order("stop")?;
        println!("  without a server a start fails: {why}");
        Ok(())
    }
}

/// NFS-Ganesha with the shipped configuration, on a folder of the host.
fn serve(home: &Home, network: &Network) -> Result<Proc> {
    let share = home.path().join("share");
    fs::create_dir(&share)?;
    fs::set_permissions(&share, fs::Permissions::from_mode(0o1777))?;
    fs::write(share.join("old"), "old\n")?;
    let file = |name: &str| home.path().join(name).display().to_string();
    let shipped = include_str!("../../../../config/nfs-server.conf");
    let configuration =
        shipped.replace("/srv/nfs/.ganesha", &file("recovery")).replace("/srv/nfs/share", &file("share"));
    fs::write(file("ganesha.conf"), CORE.to_owned() + &configuration)?;
    let mut command = Command::new("ganesha.nfsd");
    command.args(["-F", "-L", "STDOUT", "-f", &file("ganesha.conf"), "-p", &file("ganesha.pid")]);
    Proc::spawn(home, &network.ns, "ganesha", command)
}
