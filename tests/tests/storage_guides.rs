//! Runs the commands with which the DRBD and Ceph how-to pages prepare their storage, and checks that
//! the second host can use the result. `drbd` and `storage` test the agent on such storage.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_lab::{
    ceph::Ceph,
    lab_dir::LabDir,
    lock::Exclusive,
    manual_page::Page,
    process::Proc,
    scene::Scene,
    topology,
    vm::{
        guest::{Guest, Spec},
        image::Image,
        kernel::Kernel,
        network::Network,
    },
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(600);
const MODULES: [&str; 7] = ["virtiofs", "overlay", "dm_mod", "drbd", "rbd", "cbc", "aes_generic"];
/// Serves a read-only view of the root filesystem on the socket `$0`. Debian 12 ships virtiofsd with
/// QEMU, and later releases as a separate package.
const SHARE_ROOT: &str = r#"mount --bind -o ro / /mnt
PATH=/usr/libexec:/usr/lib/qemu exec virtiofsd --socket-path="$0" -o source=/mnt -o cache=always"#;
/// Makes the host's Debian installation writable in memory, and starts udev, which creates the device
/// names that the pages use.
const ENTER_DEBIAN: &str = "mkdir /host /debian /tmp/upper /tmp/work
mount -t virtiofs -o ro host /host
mount -t overlay -o lowerdir=/host,upperdir=/tmp/upper,workdir=/tmp/work overlay /debian
mkdir -p /dev/shm /run/lock
mount -t tmpfs tmpfs /dev/shm
for dir in proc sys dev run; do mount -o rbind /$dir /debian/$dir; done
for dir in root tmp srv etc/ceph etc/drbd.d var/lib/lxc; do mount -t tmpfs tmpfs /debian/$dir; done
chroot /debian /lib/systemd/systemd-udevd --daemon >/dev/null 2>&1";

/// A guest with Debian's programs and an empty disk.
struct Host {
    guest: Guest,
    _files: Proc,
}

impl Host {
    fn boot(dir: &LabDir, network: &mut Network, name: &str, address: &str) -> Result<Self> {
        let kernel = Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), "6.1")?;
        let [initramfs, disk, socket] =
            ["initramfs", "disk", "files"].map(|kind| dir.path().join(format!("{name}.{kind}")));
        Image::new(&kernel, Path::new(env!("CARGO_BIN_EXE_baton-guest")))?.modules(&MODULES).write(&initramfs)?;
        File::create_new(&disk)?.set_len(1 << 30)?;
        let mut share = Command::new("unshare");
        share.args(["--mount", "sh", "-ec", SHARE_ROOT]).arg(&socket);
        let mut files = Proc::spawn(dir, &network.ns, &format!("virtiofsd-{name}"), share)?;
        wait::until(TIMEOUT, "virtiofsd to listen", || {
            ensure!(files.is_running(), "virtiofsd has exited: {}", files.output());
            Ok(socket.exists())
        })?;
        let (nics, disks) = (vec![network.nic("lan")?], vec![disk]);
        let spec = Spec { nics, disks, shared_files: Some(socket), ..Spec::new(name, &kernel, initramfs) };
        let mut guest = Guest::boot(dir, &network.ns, &spec)?;
        guest.shell(&format!(
            "hostname {name}; ip link set lo up; ip link set eth0 up; ip addr add {address} dev eth0"
        ))?;
        guest.shell(ENTER_DEBIAN)?;
        Ok(Self { guest, _files: files })
    }

    /// Runs a script with a hundredth of its disk sizes. The packages are already installed, and
    /// systemd is not running.
    fn run(&mut self, script: &str) -> Result<String> {
        let changes = [("0G ", "00M "), ("apt-get install", "dpkg-query -W"), ("disable --now", "disable")];
        let script = changes.iter().fold(format!("cd /root\n{script}"), |script, (old, new)| script.replace(old, new));
        let done = self.guest.run_for(&["chroot", "/debian", "/bin/sh", "-exc", &script], "", TIMEOUT)?;
        ensure!(done.success(), "{}\n{}{}", done.describe_exit(), done.stdout, done.stderr);
        Ok(done.stdout)
    }

    fn write(&mut self, path: &str, text: &str) -> Result<()> {
        self.guest.write(Path::new(&format!("/debian{path}")), text, 0o600)
    }
}

/// Follows a DRBD page, and returns the output of `check` on the second host. `prepare` runs on both.
fn replicate(page: &str, prefix: &str, resource: &str, prepare: &str, check: &str) -> Result<String> {
    let (_lock, dir, mut page) = (Exclusive::take()?, LabDir::new(prefix)?, Page::commands(page));
    let (mut network, create) = (Network::new(&dir, &["lan"])?, page.take("drbdadm create-md")?);
    let mut boot = |id: u8| -> Result<Host> {
        let mut host = Host::boot(&dir, &mut network, &format!("{prefix}{id}"), &format!("10.0.0.{id}/24"))?;
        // The default timeout of 5 s is too short under emulation.
        host.write("/etc/drbd.d/global_common.conf", "global { usage-count no; cmd-timeout-short 90; }")?;
        host.write("/etc/drbd.d/guide.res", resource)?;
        host.run(&format!("vgcreate vg0 /dev/vda\n{prepare}\n{create}"))?;
        Ok(host)
    };
    let (mut first, mut second) = (boot(1)?, boot(2)?);
    first.run(&page.take("drbdadm primary")?)?;
    ensure!(page.remaining().is_empty(), "no test runs {:?}", page.remaining());
    second.run(&format!("drbdadm primary all\n{check}"))
}

#[test]
fn the_second_node_can_open_the_new_database() -> Result<()> {
    let output = replicate(
        include_str!("../../docs/how-to/postgresql-on-drbd.md"),
        "db",
        include_str!("../../config/postgresql-drbd.res"),
        "",
        "mount --mkdir /dev/drbd0 /srv/postgresql
         echo 'show listen_addresses' |
             runuser -u postgres -- /usr/lib/postgresql/15/bin/postgres --single -D /srv/postgresql/main",
    )?;
    ensure!(output.contains("listen_addresses = \"*\""), "{output}");
    Ok(())
}

#[test]
fn the_second_host_can_read_the_volume_of_the_virtual_machine() -> Result<()> {
    let output = replicate(
        include_str!("../../docs/how-to/kvm-on-drbd.md"),
        "kvm",
        include_str!("../../config/kvm-hosts.res"),
        "echo bootable >raw; qemu-img convert -f raw -O qcow2 raw image.qcow2",
        "vgchange -ay web1; head -n 1 /dev/web1/system",
    )?;
    ensure!(output.ends_with("bootable\n"), "{output}");
    Ok(())
}

#[test]
fn the_second_host_finds_the_container_on_its_image() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut page = Page::commands(include_str!("../../docs/how-to/lxc-on-ceph.md"));
    let builder = Scene::builder(topology::Spec { backends: 1, ..topology::Spec::standard("lxc-guide") })?;
    let (dir, server) = (builder.lab.dir(), &builder.lab.backends[0]);
    let ceph = Ceph::start(dir, server, "")?;
    ceph.run("ceph", &["auth", "rm", "client.baton"])?;
    let mut shell = server.ns.command("sh");
    shell.args(["-ec", &format!("cd \"$0\"\n{}", page.take("ceph auth")?)]).arg(dir.path());
    let created = shell.env("CEPH_CONF", dir.path().join("ceph/ceph.conf")).output()?;
    ensure!(created.status.success(), "{created:?}");

    let mut network = Network::new(dir, &["lan"])?;
    server
        .ns
        .ip(&format!("link add name guests up type veth peer name ceph netns {}/guests.net", dir.path().display()))?;
    server.ns.ip("address add 10.0.0.9/24 dev guests")?;
    network.ns.ip("link set ceph master lan up")?;
    let mut boot = |id: u8| -> Result<Host> {
        let mut host = Host::boot(dir, &mut network, &format!("host{id}"), &format!("10.0.0.{id}/24"))?;
        host.run("ip route add default via 10.0.0.9")?;
        for file in ["ceph.conf", "ceph.client.baton.keyring"] {
            host.write(&format!("/etc/ceph/{file}"), &fs::read_to_string(dir.path().join(file))?)?;
        }
        Ok(host)
    };
    // The Debian template would download its packages.
    boot(1)?.run(&page.take("lxc-create")?.replace("-t debian", "-t busybox"))?;
    ensure!(page.remaining().is_empty(), "no test runs {:?}", page.remaining());
    let output = boot(2)?.run(
        "mount --mkdir $(rbd --id baton device map rbd/ct101) /var/lib/lxc/ct101
         chroot /var/lib/lxc/ct101/rootfs /bin/true
         lxc-info -n ct101 -c lxc.net.0.type",
    )?;
    ensure!(output.contains("lxc.net.0.type = none"), "{output}");
    Ok(())
}
