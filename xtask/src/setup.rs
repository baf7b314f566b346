//! `setup`: checks and installs the build and test dependencies.
//!
//! Either of two toolchains can compile the BPF programs: Debian's `rustc-web` with a prebuilt
//! `core` for BPF, or rustup's nightly, which builds `core` from source.

mod packages;

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

pub use self::packages::MKDOCS;
use self::packages::{
    ANSIBLE, CLOUDS, DEBIAN_TOOLCHAIN, Dependency, FOR_BUILDING, FOR_DEMO, FOR_IMAGE, FOR_PACKAGE_TESTS, FOR_PACKAGES,
    FOR_RECORDING, FOR_SITE, FOR_TESTS, IPMI, IPTABLES, KEEPALIVED, LINTERS, MOTO, PACEMAKER, ROUTERS, WRK,
};
use crate::run::{cargo, find, first_line, run, succeeds};

const LLVM: &str = "/usr/lib/llvm-22";
/// `cargo install` needs a full version or a requirement. This one accepts any 0.13 release.
const BPF_LINKER: &str = "~0.13";

/// Options of `setup`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Report what is installed and what is missing, and fail if anything is missing.
    #[arg(long)]
    check: bool,
    /// Which toolchain compiles the BPF programs.
    #[arg(long, value_enum, default_value_t)]
    toolchain: Toolchain,
    /// Also install the test dependencies (`cargo xtask test`): services, storage, and QEMU guests
    /// (`cargo xtask vm`).
    #[arg(long)]
    vm: bool,
}

/// The dependencies of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Requirements {
    /// Whether the BPF toolchain is needed.
    bpf: bool,
    programs: &'static [&'static [Dependency]],
}

const BUILDING: Requirements = Requirements { bpf: false, programs: &[FOR_BUILDING] };
const DEMO: Requirements = Requirements { bpf: false, programs: &[FOR_BUILDING, FOR_DEMO] };
const TESTS: Requirements = Requirements {
    bpf: true,
    programs: &[
        FOR_BUILDING,
        FOR_DEMO,
        KEEPALIVED,
        PACEMAKER,
        IPMI,
        ROUTERS,
        CLOUDS,
        ANSIBLE,
        LINTERS,
        FOR_SITE,
        FOR_TESTS,
    ],
};
const PACKAGES: Requirements = Requirements { bpf: false, programs: &[FOR_BUILDING, FOR_PACKAGES] };
const IMAGE: Requirements = Requirements { bpf: false, programs: &[FOR_IMAGE] };
const PACKAGE_TESTS: Requirements =
    Requirements { bpf: false, programs: &[FOR_BUILDING, FOR_PACKAGES, FOR_DEMO, FOR_PACKAGE_TESTS] };
const BPF_PROGRAMS: Requirements = Requirements { bpf: true, programs: &[FOR_BUILDING] };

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

/// Finds the missing dependencies, and installs them unless `check` is set.
fn set_up(check: bool, toolchain: Toolchain, requirements: Requirements) -> Result<()> {
    let mut packages: Vec<&str> = Vec::new();
    let mut missing = Vec::new();

    let toolchain = if requirements.bpf { choose(toolchain) } else { Toolchain::Auto };
    let (mut compiler, mut linker) = (true, true);
    if requirements.bpf {
        compiler = match toolchain {
            Toolchain::Nightly => has_nightly(),
            _ => debian_rustc().is_some(),
        };
        report(compiler, "compiler for BPF", &description(toolchain));
        let found = find("bpf-linker");
        linker = found.is_some();
        report(linker, "bpf-linker", &found.map_or_else(String::new, |file| file.display().to_string()));
        missing.extend((!compiler).then(|| description(toolchain)));
        missing.extend((!linker).then(|| "bpf-linker".to_owned()));
        if toolchain == Toolchain::Debian && (!compiler || !linker && !Path::new(LLVM).exists()) {
            packages.extend(DEBIAN_TOOLCHAIN);
        }
    }
    for &(program, package) in requirements.programs.iter().copied().flatten() {
        let found = find(program);
        report(found.is_some(), program, &found.as_ref().map_or_else(String::new, |f| f.display().to_string()));
        if found.is_none() {
            missing.push(program.to_owned());
            packages.push(package);
        }
    }
    let missing_features = report_host();

    if check {
        if !missing.is_empty() {
            let option = if requirements == TESTS { " --vm" } else { "" };
            bail!("missing {}; run `cargo xtask setup{option}` to install", missing.join(", "));
        }
        return warn_about_missing_features(&missing_features);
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
    warn_about_missing_features(&missing_features)
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    set_up(arguments.check, arguments.toolchain, if arguments.vm { TESTS } else { DEMO })?;
    if arguments.vm && !arguments.check {
        ensure_test_tools()?;
    }
    Ok(())
}

fn ensure_moto() -> Result<()> {
    let dir = crate::run::target_dir().join("moto");
    if !dir.join("bin/moto_server").exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
        run(Command::new(dir.join("bin/pip")).args(["install", "--quiet"]).args(MOTO))
            .context("cannot install moto from PyPI")?;
    }
    Ok(())
}

/// Installs the dependencies of the chaos and soak runs.
pub fn ensure_for_chaos() -> Result<()> {
    set_up(
        false,
        Toolchain::Auto,
        Requirements { bpf: false, programs: &[FOR_BUILDING, FOR_DEMO, ROUTERS, KEEPALIVED] },
    )
}

/// Installs the build dependencies. This is fast if nothing is missing.
pub fn ensure() -> Result<()> {
    set_up(false, Toolchain::Auto, BUILDING)
}

/// Installs the dependencies of the demo.
pub fn ensure_for_demo() -> Result<()> {
    set_up(false, Toolchain::Auto, DEMO)
}

/// Installs the tool that turns the demo's output into an animation.
pub fn ensure_for_recording() -> Result<()> {
    set_up(false, Toolchain::Auto, Requirements { bpf: false, programs: &[FOR_RECORDING] })
}

/// Installs the dependencies of a benchmark, including the systems that it compares Baton with.
pub fn ensure_for_bench(name: &str) -> Result<()> {
    let programs: &[&[Dependency]] = match name {
        "all" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, PACEMAKER, IPTABLES, IPMI, ROUTERS, WRK, FOR_TESTS],
        "overhead" => &[FOR_BUILDING, FOR_DEMO, WRK],
        "failover" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, ROUTERS],
        "stalls" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED],
        "move" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, PACEMAKER],
        "recovery" => &[FOR_BUILDING, FOR_DEMO, KEEPALIVED, PACEMAKER, IPTABLES],
        "database" => &[FOR_BUILDING, FOR_DEMO, PACEMAKER, FOR_TESTS],
        "pair" => &[FOR_BUILDING, FOR_DEMO, PACEMAKER, IPMI],
        "stack" => &[FOR_BUILDING, FOR_DEMO, &[("lxc-start", "lxc"), ("busybox", "busybox-static")]],
        "page" => &[FOR_BUILDING, FOR_DEMO, &[("chromium", "chromium")]],
        _ => DEMO.programs,
    };
    set_up(false, Toolchain::Auto, Requirements { bpf: false, programs })
}

/// Installs the dependencies of the tests and guests.
pub fn ensure_for_tests() -> Result<()> {
    set_up(false, Toolchain::Auto, TESTS)?;
    ensure_test_tools()
}

fn ensure_test_tools() -> Result<()> {
    ensure_moto()?;
    ensure_cargo_tool("cargo-nextest", "~0.9")?;
    ensure_hakari()
}

/// Installs the linters, and the tools that regenerate the committed files.
pub fn ensure_for_lints() -> Result<()> {
    set_up(false, Toolchain::Auto, Requirements { bpf: true, programs: &[FOR_BUILDING, LINTERS, FOR_SITE] })?;
    ensure_hakari()
}

/// Installs the tools that build the manual's site.
pub fn ensure_for_site() -> Result<()> {
    set_up(false, Toolchain::Auto, Requirements { bpf: false, programs: &[FOR_SITE] })
}

fn ensure_hakari() -> Result<()> {
    // Versions differ in the text that they generate.
    ensure_cargo_tool("cargo-hakari", "=0.9.39")
}

/// Installs a cargo subcommand if it is missing. These tools run for seconds, so optimizing them
/// would cost minutes and save nothing.
pub fn ensure_cargo_tool(program: &str, version: &str) -> Result<()> {
    if find(program).is_some() {
        return Ok(());
    }
    eprintln!("setup: building {program}, which takes a few minutes");
    let mut install = cargo("install");
    install.args([program, "--version", version, "--debug", "--config", "profile.dev.debug=false"]);
    // The tools share many dependencies.
    install.arg("--target-dir").arg(crate::run::target_dir().join("tools"));
    run(&mut install).with_context(|| format!("cannot build {program}"))
}

/// Installs the dependencies for building packages.
pub fn ensure_for_packages() -> Result<()> {
    set_up(false, Toolchain::Auto, PACKAGES)
}

pub fn ensure_for_image() -> Result<()> {
    set_up(false, Toolchain::Auto, IMAGE)
}

/// Installs the dependencies for testing packages.
pub fn ensure_for_package_tests() -> Result<()> {
    set_up(false, Toolchain::Auto, PACKAGE_TESTS)
}

/// Installs the BPF toolchain.
pub fn ensure_toolchain() -> Result<()> {
    set_up(false, Toolchain::Auto, BPF_PROGRAMS)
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

/// Returns the version of Debian's compiler, if its `core` for BPF is also installed.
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

/// Returns whether apt offers `rustc-web`, which is in the security suite since Debian 12.
fn has_debian_package() -> bool {
    first_line(Command::new("apt-cache").args(["--names-only", "search", "^rustc-web$"])).is_some_and(|l| !l.is_empty())
}

fn install_packages(packages: &[&str]) -> Result<()> {
    let manual_command = format!("apt-get install {}", packages.join(" "));
    if find("apt-get").is_none() {
        bail!(
            "apt-get not found; install the equivalents of these Debian packages and run setup again: {}",
            packages.join(" ")
        );
    }
    if !rustix::process::geteuid().is_root() {
        bail!("installing packages requires root; run: sudo {manual_command}");
    }
    eprintln!("setup: installing Debian packages: {}", packages.join(" "));
    let mut update = apt();
    if run(update.args(["update", "-q"])).is_err() {
        eprintln!("setup: cannot update the package lists; using the existing ones");
    }
    let before = enabled_units();
    run(apt().args(["install", "-y", "-q", "--no-install-recommends"]).args(packages))
        .with_context(|| format!("cannot install the packages; see the output above, or run: {manual_command}"))?;
    // Keep the new services from starting at the next boot. They can only be identified if the
    // earlier list is available.
    let new: Vec<String> = before.map_or_else(Vec::new, |before| {
        enabled_units().into_iter().flatten().filter(|unit| !before.contains(unit)).collect()
    });
    if new.is_empty() { Ok(()) } else { run(systemctl().arg("disable").args(new)) }
}

/// Returns the units that start at boot, or `None` without systemd.
fn enabled_units() -> Option<Vec<String>> {
    let output = systemctl().args(["list-unit-files", "--state=enabled", "--no-legend"]).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    output
        .status
        .success()
        .then(|| text.lines().filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect())
}

/// Creates a systemctl command that works on the unit files, even if systemd is not running.
fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.arg("--root=/");
    command
}

/// Creates a non-interactive apt-get command that writes to standard error and starts no services.
/// `SYSTEMD_OFFLINE` ensures that under systemd, and `RUNLEVEL` elsewhere.
fn apt() -> Command {
    let mut command = Command::new("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1").env("SYSTEMD_OFFLINE", "1");
    command.stdin(std::process::Stdio::null()).stdout(std::io::stderr());
    command
}

fn install_linker(toolchain: Toolchain) -> Result<()> {
    eprintln!("setup: building bpf-linker, which takes a minute or two");
    let mut command = cargo("install");
    command.args(["bpf-linker", "--version", BPF_LINKER]);
    if toolchain == Toolchain::Debian {
        command.env("LLVM_PREFIX", LLVM).env("LLVM_SYS_221_PREFIX", LLVM);
        command.args(["--no-default-features", "--features", "llvm-22"]);
    }
    run(&mut command).context("cannot build bpf-linker; see the output above")
}

/// Reports the host's features, and returns the missing ones that the tests, the demo and the
/// benchmarks need.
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
    for (is_present, name, purpose) in facts {
        report(is_present, name, purpose);
    }
    facts.into_iter().filter(|(is_present, ..)| !is_present).map(|(_, name, _)| name).collect()
}

fn warn_about_missing_features(missing_features: &[&str]) -> Result<()> {
    if !missing_features.is_empty() {
        eprintln!(
            "setup: you can build Baton, but the demo, tests and benchmarks also require: {}",
            missing_features.join(", ")
        );
    }
    Ok(())
}

fn report(is_present: bool, name: &str, detail: &str) {
    eprintln!(
        "setup: {} {name}{}{detail}",
        if is_present { "found  " } else { "missing" },
        if detail.is_empty() { "" } else { ": " }
    );
}
