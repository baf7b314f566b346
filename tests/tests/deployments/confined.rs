//! Runs an HAProxy pair in two emulated machines: one with SELinux and the .rpm, and one with AppArmor and the .deb.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_lab::{lab_dir::LabDir, lock::Exclusive, manual_page::Page, process::Proc, vm::network::Network, wait};

use super::{await_text, output, release_file, token};

const PAGE: &str = include_str!("../../../docs/how-to/selinux-and-apparmor.md");
const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/confined/build.sh");
const TIMEOUT: Duration = Duration::from_secs(400);
const SELINUX: u8 = 1;
const APPARMOR: u8 = 2;

/// Debian's RPM database is empty, so a package stands for the base system of RHEL. Debian's policy has
/// no domain for RPM's scripts, so they run in that of dnf.
const INSTALL_RPM: &str = r"cat >baton.rpm
printf 'Name: glibc\nVersion: 2.28\nRelease: 1\nSummary: x\nLicense: x\nProvides: /bin/sh\n%%description\n%%files\n' >base.spec
echo '%__transaction_selinux %{nil}' >.rpmmacros
rpmbuild --quiet -bb base.spec
dnf --releasever=9 --assumeyes install rpmbuild/RPMS/*/glibc*.rpm ./baton.rpm";

const DOCTOR_WITH_LIMITS: &str = r"mkdir /etc/systemd/system/baton.service.d
printf '[Service]\nRestrictRealtime=yes\n' >/etc/systemd/system/baton.service.d/limits.conf
systemctl daemon-reload
baton doctor --seconds 0
systemctl revert baton";

const CONFIGURE: &str = r#"cat >>/etc/haproxy/haproxy.cfg <<END
peers mesh
    peer lb1 192.0.2.1:1024
    peer lb2 192.0.2.2:1024
frontend web
    bind :80
    stick-table type ip size 1k expire 10m store http_req_cnt peers mesh
    http-request track-sc0 src
    http-request return status 200 content-type text/plain string $(hostname)
END
printf '[[group.haproxy]]\nconfig = "/etc/haproxy/haproxy.cfg"\nmanaged = "systemd"\n' >>/etc/baton/baton.toml
# Emulated machines are slow.
sed -i 's/^profile = .*/interval = "200ms"\nlease = "2s"/' /etc/baton/baton.toml
systemctl enable --now haproxy baton"#;

struct Guests {
    machines: Vec<Proc>,
    network: Network,
    /// The directory of the disk, the kernel and the SSH key.
    files: PathBuf,
    dir: LabDir,
}

impl Guests {
    fn boot() -> Result<Self> {
        let files = Path::new(env!("CARGO_TARGET_TMPDIR")).join("confined");
        if !files.join("disk").exists() {
            fs::create_dir_all(&files)?;
            output(Command::new(BUILD).arg(&files))?;
        }
        let dir = LabDir::new("confined")?;
        let mut guests = Self { machines: Vec::new(), network: Network::new(&dir, &["front"])?, files, dir };
        guests.network.ns.ip("address add 192.0.2.254/24 dev front")?;
        for (id, security) in [(SELINUX, "selinux enforcing=1"), (APPARMOR, "apparmor")] {
            let tap = guests.network.nic("front")?.tap;
            let options = format!(
                "-cpu max -m 1024 -nographic -no-reboot -kernel kernel -initrd initrd -device virtio-rng-pci \
                 -drive file=disk,format=raw,if=virtio,snapshot=on \
                 -nic tap,ifname={tap},script=no,downscript=no,model=virtio-net-pci,mac=52:54:00:77:00:0{id}"
            );
            let kernel = format!(
                "console=ttyS0 root=/dev/vda rw quiet mitigations=off systemd.hostname=lb{id} security={security}"
            );
            let mut qemu = Command::new("qemu-system-x86_64");
            qemu.current_dir(&guests.files).args(options.split(' ')).args(["-append", &kernel]);
            guests.machines.push(Proc::spawn(&guests.dir, &guests.network.ns, &format!("lb{id}"), qemu)?);
        }
        Ok(guests)
    }

    fn ssh(&self, id: u8, script: &str) -> Command {
        let mut ssh = self.network.ns.command("ssh");
        ssh.args([
            "-q",
            "-F/dev/null",
            "-oStrictHostKeyChecking=no",
            "-oUserKnownHostsFile=/dev/null",
            "-oBatchMode=yes",
            "-i",
        ]);
        ssh.arg(self.files.join("key")).args([format!("root@192.0.2.{id}"), format!("set -e\n{script}")]);
        ssh
    }

    fn run(&self, id: u8, script: &str) -> Result<String> {
        output(&mut self.ssh(id, script)).inspect(|text| println!("lb{id}# {script}\n{text}"))
    }

    fn await_server(&self, id: u8) -> Result<()> {
        let mut curl = self.network.ns.command("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "2", "http://192.0.2.100/"]);
        await_text(TIMEOUT, &format!("lb{id}"), || output(&mut curl)).map(drop)
    }
}

// Support: platforms, real: SELinux and AppArmor
// Tested: An HAProxy pair on Debian 13 in enforcing mode; the .rpm with dnf.
// Not tested: The policies of RHEL and Ubuntu, containers under either.
#[test]
#[ignore = "needs the packages; run `cargo xtask package --test`"]
fn an_haproxy_pair_works_under_selinux_and_apparmor() -> Result<()> {
    let _lock = Exclusive::take()?;
    let guests = Guests::boot()?;
    await_text(TIMEOUT, "Enforcing", || guests.run(SELINUX, "getenforce"))?;
    await_text(TIMEOUT, "profiles are in enforce mode", || guests.run(APPARMOR, "aa-status | grep '^[1-9]'"))?;
    output(guests.ssh(SELINUX, INSTALL_RPM).stdin(File::open(release_file("BATON_RPM")?)?))?;
    output(
        guests.ssh(APPARMOR, "cat >baton.deb; dpkg --install baton.deb").stdin(File::open(release_file("BATON_DEB")?)?),
    )?;
    for commands in Page::commands(PAGE).remaining() {
        guests.run(SELINUX, commands)?;
    }

    let init =
        "baton cluster init --node lb1=192.0.2.1 --node lb2=192.0.2.2 --vip web=192.0.2.100/24 --tie-breaker network";
    let mut init = Proc::spawn(&guests.dir, &guests.network.ns, "init", guests.ssh(SELINUX, init))?;
    guests.run(APPARMOR, &format!("baton cluster join {}", token(&init)?))?;
    wait::until(TIMEOUT, "`init` to end", || Ok(!init.is_running()))?;
    let report = guests.run(APPARMOR, DOCTOR_WITH_LIMITS)?;
    ensure!(report.contains("no real-time priority"), "`doctor` ignores the service's limits: {report}");
    for id in [SELINUX, APPARMOR] {
        let report = guests.run(id, "baton doctor --seconds 0")?;
        ensure!(report.contains("settings of baton.service") && report.contains("BPF programs load"), "{report}");
        guests.run(id, CONFIGURE)?;
    }
    ensure!(guests.run(SELINUX, "cat /proc/$(pidof -s haproxy)/attr/current")?.contains("haproxy_t"));

    for (id, other) in [(SELINUX, APPARMOR), (APPARMOR, SELINUX)] {
        let status = await_text(TIMEOUT, "Health: OK", || guests.run(id, "baton status --verbose"))?;
        ensure!(status.contains("remaining (eBPF)"), "{status}");
        for target in [other, id] {
            guests.run(id, &format!("baton move web lb{target}"))?;
            guests.await_server(target)?;
        }
        guests.run(id, "systemctl kill --kill-whom=main --signal STOP baton")?;
        guests.await_server(other)?;
        guests.run(id, "systemctl kill --kill-whom=main --signal CONT baton")?;
    }
    for id in [SELINUX, APPARMOR] {
        guests.run(id, "! journalctl --boot | grep -E 'avc: +denied|DENIED' | grep baton")?;
    }
    guests.run(SELINUX, "dnf --releasever=9 --assumeyes remove baton; test ! -e /usr/bin/baton").map(drop)
}
