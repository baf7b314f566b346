//! `package`: builds a .deb and an .rpm for distributions whose glibc is at least as new as that of
//! RHEL 8, and the container image.
//!
//! `agent/Cargo.toml` lists their contents, and `config/package/` has their scripts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use crate::{
    image, licenses,
    run::{cargo, cargo_tool, first_line, run, target_dir},
    setup,
};

/// The version that all crates of the workspace share.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The glibc version that the binary is linked against and the packages depend on. This is the
/// version of RHEL 8; Debian 11 has 2.31.
const GLIBC: (u32, u32) = (2, 28);
/// The Cargo profile of the packaged binary.
const PROFILE: &str = "dist";
/// Zig can link against any glibc version. Both tools are installed from PyPI.
const ZIG: [&str; 2] = ["cargo-zigbuild~=0.24", "ziglang~=0.17"];
/// The Debian releases on which the packages are tested.
const DEBIAN_RELEASES: [&str; 3] = ["bullseye", "bookworm", "trixie"];

/// Options of `package`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Target CPU architecture
    #[arg(long, value_enum, default_value_t)]
    arch: Arch,
    /// Also test installation, upgrade, removal and purge in a small cluster with systemd, under
    /// SELinux and AppArmor, and the image with Podman (takes about half an hour)
    #[arg(long)]
    test: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Arch {
    #[cfg_attr(target_arch = "x86_64", default)]
    #[value(name = "x86_64")]
    X86,
    #[cfg_attr(not(target_arch = "x86_64"), default)]
    #[value(name = "aarch64")]
    Arm,
}

impl Arch {
    pub const fn target(self) -> &'static str {
        match self {
            Self::X86 => "x86_64-unknown-linux-gnu",
            Self::Arm => "aarch64-unknown-linux-gnu",
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::X86 => "x86_64",
            Self::Arm => "aarch64",
        }
    }

    /// The name in Debian and in container images.
    pub const fn debian_name(self) -> &'static str {
        match self {
            Self::X86 => "amd64",
            Self::Arm => "arm64",
        }
    }

    /// The conventional file name of a .deb for this architecture.
    fn deb_name(self, revision: &str) -> String {
        format!("baton_{VERSION}-{revision}_{}.deb", self.debian_name())
    }

    /// The conventional file name of an .rpm for this architecture.
    fn rpm_name(self, revision: &str) -> String {
        format!("baton-{VERSION}-{revision}.{}.rpm", self.name())
    }
}

/// Builds the packages, and tests them on request.
pub fn execute(arguments: &Arguments) -> Result<Vec<PathBuf>> {
    let (arch, target) = (arguments.arch, arguments.arch.target());
    ensure!(
        !arguments.test || arguments.arch == Arch::default(),
        "cannot test packages for another CPU architecture on this machine"
    );
    if arguments.test {
        setup::ensure_for_package_tests()?;
    } else {
        setup::ensure_for_packages()?;
    }
    let built = target_dir().join(target).join(PROFILE);
    build(target)?;
    check_glibc_version(&built.join("baton"))?;
    // A binary for another architecture cannot run here.
    let mut baton = if arch == Arch::default() {
        Command::new(built.join("baton"))
    } else {
        let mut native = cargo("run");
        native.args(["--package", "baton", "--"]);
        native
    };
    run(baton.arg("package-files").arg(built.join("reference")))?;
    fs::write(built.join("reference").join(licenses::FILE), licenses::text(arch)?)?;

    fs::create_dir_all(package_dir()).with_context(|| format!("cannot create {}", package_dir().display()))?;
    let first = [deb(arch, "1")?, rpm(arch, "1")?];
    println!("{}\n{}", first[0].display(), first[1].display());
    let image = image::build(&built.join("baton"), arch)?;
    if arguments.test {
        let mut deploy = cargo("test");
        deploy.args(["--workspace", "--test", "deployments", "--", "--ignored", "--test-threads=1"]);
        run(deploy.env("BATON_DEB", &first[0]).env("BATON_RPM", &first[1]).env("BATON_IMAGE", &image))?;
        test(&first, &[deb(arch, "2")?, rpm(arch, "2")?])?;
    }
    Ok(first.into_iter().chain([image]).collect())
}

fn package_dir() -> PathBuf {
    target_dir().join("package")
}

/// Builds the binary of this machine's packages, and returns its path.
pub fn build_native() -> Result<PathBuf> {
    setup::ensure_for_packages()?;
    let target = Arch::default().target();
    build(target)?;
    Ok(target_dir().join(target).join(PROFILE).join("baton"))
}

/// Builds the binary for [`GLIBC`].
fn build(target: &str) -> Result<()> {
    let tools = package_dir().join("zig");
    if !tools.join("ziglang/zig").exists() {
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--quiet", "--root-user-action=ignore", "--target"]).arg(&tools).args(ZIG);
        run(&mut pip).context("cannot install Zig from PyPI; see the output above")?;
    }
    let sysroot = first_line(Command::new("rustc").args(["--print", "sysroot"])).context("cannot run `rustc`")?;
    if !Path::new(&sysroot).join("lib/rustlib").join(target).exists() {
        run(Command::new("rustup").args(["target", "add", target]))?;
    }
    let (major, minor) = GLIBC;
    let mut build = cargo("zigbuild");
    // cargo-zigbuild must be invoked as a cargo subcommand, so add it to `PATH`.
    let path = std::env::join_paths(
        [tools.join("bin")].into_iter().chain(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())),
    )?;
    build.env("PATH", path).env("CARGO_ZIGBUILD_ZIG_PATH", tools.join("ziglang/zig"));
    build.args(["--profile", PROFILE, "--package", "baton", "--bin", "baton"]);
    run(build.args(["--target", &format!("{target}.{major}.{minor}")]))
}

/// Fails if a binary needs a newer glibc than [`GLIBC`].
fn check_glibc_version(program: &Path) -> Result<()> {
    let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    let newest =
        newest_glibc(&bytes).with_context(|| format!("{} does not reference any glibc version", program.display()))?;
    if newest > GLIBC {
        bail!("{} needs glibc {}.{}, which older distributions do not provide", program.display(), newest.0, newest.1);
    }
    Ok(())
}

/// Returns the newest glibc symbol version that a binary references.
fn newest_glibc(program: &[u8]) -> Option<(u32, u32)> {
    const NAME: &[u8] = b"GLIBC_";
    let version = |at: usize| {
        let rest = program.get(at + NAME.len()..)?;
        let text = std::str::from_utf8(rest.split(|byte| *byte == 0).next()?).ok()?;
        let mut numbers = text.split('.').map(|part| part.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    let offsets = program.windows(NAME.len()).enumerate().filter(|(_, window)| *window == NAME);
    offsets.filter_map(|(at, _)| version(at)).max()
}

/// Builds the .deb. `revision` distinguishes packages of the same version.
fn deb(arch: Arch, revision: &str) -> Result<PathBuf> {
    let target = arch.target();
    setup::ensure_cargo_tool("cargo-deb", "~3.8")?;
    let file = package_dir().join(arch.deb_name(revision));
    let mut deb = cargo("deb");
    // Cargo has already stripped the debug information. Keep the symbols for backtraces.
    deb.args([
        "--no-build",
        "--profile",
        PROFILE,
        "--no-strip",
        "--package",
        "baton",
        "--target",
        target,
        "--deb-revision",
        revision,
    ]);
    run(deb.arg("--output").arg(&file))?;
    Ok(file)
}

/// Builds the .rpm. `revision` distinguishes packages of the same version.
fn rpm(arch: Arch, revision: &str) -> Result<PathBuf> {
    let target = arch.target();
    setup::ensure_cargo_tool("cargo-generate-rpm", "~0.21")?;
    let file = package_dir().join(arch.rpm_name(revision));
    let mut rpm = cargo_tool("generate-rpm");
    // Every version of rpm in RHEL 8 can read gzip.
    rpm.args(["--profile", PROFILE, "--package", "agent", "--target", target, "--payload-compress", "gzip"]);
    rpm.args(["--set-metadata", &format!("release = \"{revision}\"")]).arg("--target-dir").arg(target_dir());
    run(rpm.arg("--output").arg(&file))?;
    Ok(file)
}

/// Installs `first` and upgrades to `next` in a clean root of each Debian release.
fn test(first: &[PathBuf], next: &[PathBuf]) -> Result<()> {
    run(cargo("build").args(["--package", "baton"]))?;
    for debian in DEBIAN_RELEASES {
        let base = package_dir().join("roots").join(debian);
        // debootstrap removes its working directory last, so a root that still has it is
        // incomplete.
        if !base.join("etc/debian_version").exists() || base.join("debootstrap").exists() {
            fs::create_dir_all(&base)?;
            let packages = "--include=systemd,dbus,iproute2,rpm";
            run(Command::new("debootstrap").args(["--variant=minbase", packages, debian]).arg(&base))?;
        }
        for (first, next) in first.iter().zip(next) {
            let mut test = cargo("test");
            test.args(["--package", "baton-lab", "--test", "cluster", "packages::", "--", "--ignored"]);
            test.env("BATON_PACKAGE", first).env("BATON_NEXT_PACKAGE", next).env("BATON_PACKAGE_ROOT", &base);
            run(&mut test).with_context(|| format!("the test of {} failed on Debian {debian}", first.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Arch, VERSION, newest_glibc};

    #[test]
    fn packages_are_named_by_version_and_architecture() {
        assert_eq!(Arch::X86.deb_name("1"), format!("baton_{VERSION}-1_amd64.deb"));
        assert_eq!(Arch::Arm.deb_name("2"), format!("baton_{VERSION}-2_arm64.deb"));
        assert_eq!(Arch::X86.rpm_name("1"), format!("baton-{VERSION}-1.x86_64.rpm"));
        assert_eq!(Arch::Arm.rpm_name("1"), format!("baton-{VERSION}-1.aarch64.rpm"));
    }

    #[test]
    fn glibc_versions_are_compared_numerically() {
        assert_eq!(newest_glibc(b"\0GLIBC_2.4\0GLIBC_2.28\0GLIBC_2.3.4\0GLIBC_PRIVATE\0"), Some((2, 28)));
        assert_eq!(newest_glibc(b"no version"), None);
    }
}
