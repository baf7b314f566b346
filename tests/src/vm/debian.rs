//! Downloads Debian's kernel packages with apt, without installing them.
//!
//! apt uses a private configuration, so the host's sources and package lists are not changed and do
//! not need to include the requested release. apt verifies the archive's signature and the
//! package's digest.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail};

/// The archive to use if the host's sources specify no mirror.
const ARCHIVE: &str = "http://deb.debian.org/debian/";
/// The security archive to use if the host's sources specify no mirror.
const SECURITY: &str = "http://deb.debian.org/debian-security/";
/// The archive's keys (package debian-archive-keyring).
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// apt with private sources and state.
#[derive(Debug)]
pub struct Apt {
    dir: PathBuf,
}

impl Apt {
    /// Downloads the package lists of a Debian release, such as `bookworm`, into a directory.
    pub fn new(dir: PathBuf, release: &str) -> Result<Self> {
        if !Path::new(KEYS).exists() {
            bail!("{KEYS} is missing; install debian-archive-keyring");
        }
        for part in ["state/lists/partial", "cache/archives/partial"] {
            let part = dir.join(part);
            fs::create_dir_all(&part).with_context(|| format!("cannot create {}", part.display()))?;
        }
        let (archive, security) = mirrors();
        let source = |uri: &str, suite: &str| format!("deb [arch=amd64 signed-by={KEYS}] {uri} {suite} main\n");
        let sources = [source(&archive, release), source(&security, &format!("{release}-security"))].concat();
        fs::write(dir.join("sources.list"), sources)?;
        let apt = Self { dir };
        output(apt.command("apt-get").args(["update", "-q"]))?;
        Ok(apt)
    }

    /// Downloads and unpacks the kernel of a metapackage, and returns the directory that has
    /// it.
    pub fn kernel(&self, metapackage: &str) -> Result<PathBuf> {
        let depends = output(self.command("apt-cache").args(["depends", metapackage]))?;
        let package = depends
            .lines()
            .find_map(|line| line.trim().strip_prefix("Depends: ").filter(|name| name.starts_with("linux-image-")))
            .with_context(|| format!("{metapackage} depends on no kernel:\n{depends}"))?;
        output(self.command("apt-get").args(["download", "-q", package]))?;
        let files = fs::read_dir(&self.dir)?.collect::<Result<Vec<_>, _>>()?;
        let file = files.iter().map(fs::DirEntry::path).find(|path| path.extension().is_some_and(|e| e == "deb"));
        let unpacked = self.dir.join("unpacked");
        output(Command::new("dpkg-deb").arg("-x").arg(file.context("apt-get downloaded no package")?).arg(&unpacked))?;
        Ok(unpacked)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let set = |name: &str, value: &Path| format!("{name}={}", value.display());
        command.current_dir(&self.dir);
        for option in [
            set("Dir::Etc::sourcelist", &self.dir.join("sources.list")),
            set("Dir::State", &self.dir.join("state")),
            set("Dir::Cache", &self.dir.join("cache")),
            "Dir::Etc::sourceparts=-".into(),
            "Dir::State::status=/dev/null".into(),
            "APT::Sandbox::User=root".into(),
            "APT::Architecture=amd64".into(),
            "APT::Architectures=amd64".into(),
            "Acquire::Languages=none".into(),
            "Acquire::Retries=3".into(),
        ] {
            command.args(["-o", &option]);
        }
        command
    }
}

/// Returns the host's mirrors for the Debian archive and for its security updates.
fn mirrors() -> (String, String) {
    let listed = Command::new("apt-get").args(["indextargets", "--format", "$(REPO_URI)", "Origin: Debian"]).output();
    let listed = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let named = |end: &str, otherwise: &str| {
        listed.lines().find(|uri| uri.trim_end_matches('/').ends_with(end)).unwrap_or(otherwise).to_owned()
    };
    (named("/debian", ARCHIVE), named("/debian-security", SECURITY))
}

/// Runs a command and returns its standard output. An error includes its standard error.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .env("LC_ALL", "C")
        .stdin(std::process::Stdio::null())
        .output()
        .with_context(|| format!("cannot run `{program}`; `cargo xtask setup --vm` installs what guests need"))?;
    if !output.status.success() {
        bail!("`{program}` failed ({}):\n{}", output.status, String::from_utf8_lossy(&output.stderr).trim_end());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
