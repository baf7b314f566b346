//! `setup`: finds or installs what building and testing need, and says what it did.
//!
//! The BPF programs are compiled by one of two toolchains: Debian's `rustc-web` with a ready `core` for BPF, or rustup's
//! nightly, which builds `core` from source. Either will do.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use crate::run::{cargo, find, first_line, run, succeeds};

/// Debian packages for the BPF toolchain, with what bpf-linker needs to be built.
const DEBIAN_TOOLCHAIN: [&str; 8] = [
    "rustc-web",
    "libstd-rust-web-dev-bpf",
    "llvm-22-dev",
    "libclang-22-dev",
    "libpolly-22-dev",
    "zlib1g-dev",
    "libzstd-dev",
    "libxml2-dev",
];
const LLVM: &str = "/usr/lib/llvm-22";
/// What `cargo install` takes for any release of 0.13: it wants a whole version, or a requirement.
const BPF_LINKER: &str = "~0.13";
/// A program, or a path where a package has none, and the Debian package that it comes from.
type Need = (&'static str, &'static str);

/// What building the agent needs beside Rust.
const FOR_BUILDING: &[Need] = &[("cc", "gcc")];
/// What the demo runs.
const FOR_DEMO: &[Need] = &[("ip", "iproute2"), ("nft", "nftables"), ("ping", "iputils-ping"), ("haproxy", "haproxy")];
/// Those that Baton is measured against.
const KEEPALIVED: &[Need] = &[("keepalived", "keepalived")];
const PACEMAKER: &[Need] =
    &[("corosync", "corosync"), ("pacemakerd", "pacemaker"), ("crm_resource", "pacemaker-cli-utils")];
/// A fence device, and its agent.
const IPMI: &[Need] = &[
    ("fence_ipmilan", "fence-agents"),
    // It calls this one, and Debian's package does not say so.
    ("ipmitool", "ipmitool"),
    ("ipmi_sim", "openipmi"),
];
/// What packages are made with, beside cargo's tools.
const FOR_PACKAGES: &[Need] = &[("python3", "python3"), ("pip3", "python3-pip")];
/// What their tests need beside what all tests do.
const FOR_PACKAGE_TESTS: &[Need] = &[("debootstrap", "debootstrap")];

/// What tests need beside all of these: services, storage, and guests. Debian's own keys verify the guests' kernels.
const FOR_TESTS: &[Need] = &[
    ("ocf-tester", "resource-agents"),
    ("busybox", "busybox-static"),
    ("lxc-start", "lxc"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("systemd-notify", "systemd"),
    ("dbus-daemon", "dbus-daemon"),
    ("promtool", "prometheus"),
    ("strace", "strace"),
    ("curl", "curl"),
    ("tmux", "tmux"),
    ("pg_ctlcluster", "postgresql"),
    ("patroni", "patroni"),
    ("etcd", "etcd-server"),
    ("/usr/lib/python3/dist-packages/etcd/__init__.py", "python3-etcd"),
    ("conntrackd", "conntrackd"),
    ("conntrack", "conntrack"),
    ("mariadbd-safe", "mariadb-server"),
    ("redis-server", "redis-server"),
    ("nginx", "nginx"),
    ("apache2ctl", "apache2"),
    ("ganesha.nfsd", "nfs-ganesha"),
    ("/etc/ganesha/vfs.conf", "nfs-ganesha-vfs"),
    ("nfs-cp", "libnfs-utils"),
    ("mount.nfs4", "nfs-common"),
    ("rbd", "ceph-common"),
    ("rbd-nbd", "rbd-nbd"),
    ("ceph-mon", "ceph-mon"),
    ("ceph-osd", "ceph-osd"),
    ("openssl", "openssl"),
    ("lvm", "lvm2"),
    ("pdata_tools", "thin-provisioning-tools"),
    ("drbdadm", "drbd-utils"),
    ("libvirtd", "libvirt-daemon-system"),
    ("virsh", "libvirt-clients"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("teamd", "libteam-utils"),
    ("strip", "binutils"),
    ("ldd", "libc-bin"),
    ("dpkg-deb", "dpkg"),
    ("xz", "xz-utils"),
    ("zstd", "zstd"),
    ("lz4", "lz4"),
    ("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring"),
];

/// Options of `setup`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Report what is installed and what is missing, and fail if anything is missing.
    #[arg(long)]
    check: bool,
    /// Which toolchain compiles the BPF programs.
    #[arg(long, value_enum, default_value_t)]
    toolchain: Toolchain,
    /// Also install the test dependencies (`cargo xtask test`): services, storage, and QEMU guests (`cargo xtask vm`).
    #[arg(long)]
    vm: bool,
}

/// What a task needs beyond a build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Needs {
    /// The toolchain of the BPF programs.
    bpf: bool,
    programs: &'static [&'static [Need]],
}

const BUILDING: Needs = Needs { bpf: false, programs: &[FOR_BUILDING] };
const DEMO: Needs = Needs { bpf: false, programs: &[FOR_BUILDING, FOR_DEMO] };
const TESTS: Needs = Needs { bpf: true, programs: &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, PACEMAKER, IPMI, FOR_TESTS] };
const PACKAGES: Needs = Needs { bpf: false, programs: &[FOR_BUILDING, FOR_PACKAGES] };
const PACKAGE_TESTS: Needs = Needs { bpf: false, programs: &[FOR_BUILDING, FOR_PACKAGES, FOR_DEMO, FOR_PACKAGE_TESTS] };
const PROGRAMS_OF_BPF: Needs = Needs { bpf: true, programs: &[FOR_BUILDING] };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Toolchain {
    /// The installed toolchain. If there is none, rustup's nightly or Debian's packages.
    #[default]
    Auto,
    /// Debian's rustc-web.
    Debian,
    /// rustup's nightly with rust-src.
    Nightly,
}

/// Finds what is missing and, unless asked only to check, installs it.
fn set_up(check: bool, toolchain: Toolchain, needs: Needs) -> Result<()> {
    let mut packages: Vec<&str> = Vec::new();
    let mut missing = Vec::new();

    let toolchain = if needs.bpf { choose(toolchain) } else { Toolchain::Auto };
    let (mut compiler, mut linker) = (true, true);
    if needs.bpf {
        compiler = match toolchain {
            Toolchain::Nightly => has_nightly(),
            _ => debian_rustc().is_some(),
        };
        say(compiler, "compiler for BPF", &description(toolchain));
        let found = find("bpf-linker");
        linker = found.is_some();
        say(linker, "bpf-linker", &found.map_or_else(String::new, |file| file.display().to_string()));
        missing.extend((!compiler).then(|| description(toolchain)));
        missing.extend((!linker).then(|| "bpf-linker".to_owned()));
        if toolchain == Toolchain::Debian && (!compiler || !linker && !Path::new(LLVM).exists()) {
            packages.extend(DEBIAN_TOOLCHAIN);
        }
    }
    for &(program, package) in needs.programs.iter().copied().flatten() {
        let found = find(program);
        say(found.is_some(), program, &found.as_ref().map_or_else(String::new, |f| f.display().to_string()));
        if found.is_none() {
            missing.push(program.to_owned());
            packages.push(package);
        }
    }
    let unfit = report_host();

    if check {
        if !missing.is_empty() {
            let option = if needs == TESTS { " --vm" } else { "" };
            bail!("missing {}; run `cargo xtask setup{option}` to install", missing.join(", "));
        }
        return refuse(&unfit);
    }
    packages.sort_unstable();
    packages.dedup();
    if !packages.is_empty() {
        install_packages(&packages)?;
    }
    if toolchain == Toolchain::Nightly && !compiler {
        let arguments = ["toolchain", "install", "nightly", "--profile", "minimal", "--component", "rust-src"];
        run(Command::new("rustup").args(arguments))?;
    }
    if !linker {
        install_linker(toolchain)?;
    }
    if missing.is_empty() {
        eprintln!("setup: all dependencies are already installed");
    } else {
        eprintln!("setup: installed {}", missing.join(", "));
    }
    refuse(&unfit)
}

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    set_up(arguments.check, arguments.toolchain, if arguments.vm { TESTS } else { DEMO })?;
    if arguments.vm && !arguments.check { ensure_nextest() } else { Ok(()) }
}

/// What tasks call that build: quick when everything is there.
pub fn ensure() -> Result<()> {
    set_up(false, Toolchain::Auto, BUILDING)
}

/// The same for the demo.
pub fn ensure_for_demo() -> Result<()> {
    set_up(false, Toolchain::Auto, DEMO)
}

/// The same for the bench of this name, and those that it measures Baton against.
pub fn ensure_for_bench(name: &str) -> Result<()> {
    let programs: &[&[Need]] = match name {
        "failover" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED],
        "move" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, PACEMAKER],
        "pair" => &[FOR_BUILDING, FOR_DEMO, PACEMAKER, IPMI],
        "stack" => &[FOR_BUILDING, FOR_DEMO, &[("lxc-start", "lxc"), ("busybox", "busybox-static")]],
        "page" => &[FOR_BUILDING, FOR_DEMO, &[("chromium", "chromium")]],
        _ => DEMO.programs,
    };
    set_up(false, Toolchain::Auto, Needs { bpf: false, programs })
}

/// The same for tests and guests.
pub fn ensure_for_tests() -> Result<()> {
    set_up(false, Toolchain::Auto, TESTS)?;
    ensure_nextest()
}

fn ensure_nextest() -> Result<()> {
    if find("cargo-nextest").is_some() {
        return Ok(());
    }
    eprintln!("setup: building cargo-nextest, which takes several minutes");
    run(cargo().args(["install", "cargo-nextest", "--locked", "--debug"])).context("cannot build cargo-nextest")
}

/// The same for making packages.
pub fn ensure_for_packages() -> Result<()> {
    set_up(false, Toolchain::Auto, PACKAGES)
}

/// The same for testing them.
pub fn ensure_for_package_tests() -> Result<()> {
    set_up(false, Toolchain::Auto, PACKAGE_TESTS)
}

/// The same for compiling the BPF programs.
pub fn ensure_toolchain() -> Result<()> {
    set_up(false, Toolchain::Auto, PROGRAMS_OF_BPF)
}

fn choose(wanted: Toolchain) -> Toolchain {
    if wanted != Toolchain::Auto {
        return wanted;
    }
    match (debian_rustc().is_some(), find("rustup").is_some()) {
        (true, _) => Toolchain::Debian,
        (false, true) if has_nightly() || find("apt-get").is_none() => Toolchain::Nightly,
        _ if has_debian_package() => Toolchain::Debian,
        (false, true) => Toolchain::Nightly,
        (false, false) => Toolchain::Debian,
    }
}

fn description(toolchain: Toolchain) -> String {
    match toolchain {
        Toolchain::Nightly => "rustup's nightly with rust-src".to_owned(),
        _ => debian_rustc().unwrap_or_else(|| "Debian's rustc-web with libstd-rust-web-dev-bpf".to_owned()),
    }
}

/// The version of Debian's compiler, if its `core` for BPF is there too.
fn debian_rustc() -> Option<String> {
    let sysroot = first_line(Command::new("/usr/bin/rustc").args(["--print", "sysroot"]))?;
    let core = Path::new(&sysroot).join("lib/rustlib/bpfel-unknown-none");
    core.exists().then(|| first_line(Command::new("/usr/bin/rustc").arg("--version")))?
}

fn has_nightly() -> bool {
    let Some(sysroot) = first_line(Command::new("rustc").args(["+nightly", "--print", "sysroot"])) else {
        return false;
    };
    Path::new(&sysroot).join("lib/rustlib/src/rust/library/core").exists()
}

/// Whether this Debian knows the package (it is in the security suite from 12 on).
fn has_debian_package() -> bool {
    first_line(Command::new("apt-cache").args(["--names-only", "search", "^rustc-web$"])).is_some_and(|l| !l.is_empty())
}

fn install_packages(packages: &[&str]) -> Result<()> {
    let by_hand = format!("apt-get install {}", packages.join(" "));
    if find("apt-get").is_none() {
        bail!(
            "apt-get not found; install the equivalents of these Debian packages and run setup again: {}",
            packages.join(" ")
        );
    }
    if !rustix::process::geteuid().is_root() {
        bail!("installing packages requires root; run: sudo {by_hand}");
    }
    eprintln!("setup: installing Debian packages: {}", packages.join(" "));
    let mut update = apt();
    if run(update.args(["update", "-q"])).is_err() {
        eprintln!("setup: cannot update the package lists; using the existing ones");
    }
    let before = enabled();
    run(apt().args(["install", "-y", "-q", "--no-install-recommends"]).args(packages))
        .with_context(|| format!("cannot install the packages; see the output above, or run: {by_hand}"))?;
    // Nor does any start at the next boot. Without a list of before nobody knows which are new.
    let new: Vec<String> = before.map_or_else(Vec::new, |before| {
        enabled().into_iter().flatten().filter(|unit| !before.contains(unit)).collect()
    });
    if new.is_empty() { Ok(()) } else { run(systemctl().arg("disable").args(new)) }
}

/// The units that start at a boot; `None` where there is no systemd.
fn enabled() -> Option<Vec<String>> {
    let output = systemctl().args(["list-unit-files", "--state=enabled", "--no-legend"]).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    output
        .status
        .success()
        .then(|| text.lines().filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect())
}

/// systemctl on this machine's files, whether systemd runs or not.
fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.arg("--root=/");
    command
}

/// apt-get that asks nothing, keeps standard output clean, and starts no service that it installs: `SYSTEMD_OFFLINE` sees to that
/// where systemd runs, `RUNLEVEL` elsewhere.
fn apt() -> Command {
    let mut command = Command::new("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1").env("SYSTEMD_OFFLINE", "1");
    command.stdin(std::process::Stdio::null()).stdout(std::io::stderr());
    command
}

fn install_linker(toolchain: Toolchain) -> Result<()> {
    eprintln!("setup: building bpf-linker, which takes a minute or two");
    let mut command = cargo();
    command.args(["install", "bpf-linker", "--version", BPF_LINKER, "--locked"]);
    if toolchain == Toolchain::Debian {
        command.env("LLVM_PREFIX", LLVM).env("LLVM_SYS_221_PREFIX", LLVM);
        command.args(["--no-default-features", "--features", "llvm-22"]);
    }
    run(&mut command).context("cannot build bpf-linker; see the output above")
}

/// Says what this host offers; returns what tests, demo and benches cannot do without.
fn report_host() -> Vec<&'static str> {
    let bpffs = std::fs::read_to_string("/proc/filesystems").is_ok_and(|f| f.lines().any(|l| l.ends_with("\tbpf")));
    let facts = [
        (rustix::process::geteuid().is_root(), "root", "the demo, tests and benchmarks create network namespaces"),
        (Path::new("/sys/kernel/btf/vmlinux").exists(), "kernel BTF", "required to load the BPF programs"),
        (bpffs, "BPF file system", "programs and maps are pinned there"),
        (
            succeeds(Command::new("unshare").args(["--net", "true"])),
            "network namespaces",
            "required by the demo, tests and benchmarks",
        ),
    ];
    for (there, what, why) in facts {
        say(there, what, why);
    }
    facts.into_iter().filter(|(there, ..)| !there).map(|(_, what, _)| what).collect()
}

fn refuse(unfit: &[&str]) -> Result<()> {
    if !unfit.is_empty() {
        eprintln!("setup: you can build Baton, but the demo, tests and benchmarks also require: {}", unfit.join(", "));
    }
    Ok(())
}

fn say(there: bool, what: &str, detail: &str) {
    eprintln!(
        "setup: {} {what}{}{detail}",
        if there { "found  " } else { "missing" },
        if detail.is_empty() { "" } else { ": " }
    );
}
