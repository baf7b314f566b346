//! Installs Debian packages in the overlays of the nodes. The host only downloads them, because a
//! network manager, a firewall or Docker would change its network.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};

use super::{BootedSite, NODES};

const INSTALL: &str = "rm -f /var/lib/man-db/auto-update
DEBIAN_FRONTEND=noninteractive dpkg --install /run/packages/*.deb >/dev/null
rm -r /run/packages
systemctl daemon-reload";
/// The host's settings and wrappers could point the client at another engine. Docker's storage
/// cannot be on an overlay.
const ISOLATE_DOCKER: &str = "rm -rf /etc/docker /etc/containerd /root/.docker /usr/local/bin/docker*
mount --mkdir -t tmpfs tmpfs /var/lib/docker
mount --mkdir -t tmpfs tmpfs /var/lib/containerd";

impl BootedSite {
    /// Installs a package on both nodes without starting it. The downloads are kept below `cache`.
    pub fn install(&self, cache: &str, package: &str) -> Result<()> {
        let cache = Path::new(cache).join("debian-packages");
        fs::create_dir_all(cache.join("lists/partial"))?;
        let lock = File::create(cache.join("lock"))?;
        lock.lock()?;
        for entry in fs::read_dir(download(&cache, package)?)? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|extension| extension == "deb") {
                let path = format!("/run/packages/{}", entry.file_name().display());
                let bytes = fs::read(entry.path())?;
                NODES.iter().try_for_each(|node| self.members[*node].write(&path, 0o644, &bytes))?;
            }
        }
        drop(lock);
        for node in NODES {
            self.members[node].write("/usr/sbin/policy-rc.d", 0o755, "#!/bin/sh\nexit 101\n")?;
        }
        self.run_on_nodes(INSTALL)
    }

    /// Starts a separate Docker engine on each node, with its socket in the node's private `/run`.
    pub fn start_docker(&self, cache: &str) -> Result<()> {
        self.run_on_nodes(ISOLATE_DOCKER)?;
        self.install(cache, "docker.io")?;
        self.run_on_nodes("systemctl start docker")
    }
}

/// Returns a directory with a package and those of its dependencies that the host lacks.
fn download(cache: &Path, package: &str) -> Result<PathBuf> {
    let archives = cache.join(package);
    // The set of dependencies changes with the host's packages.
    let stamp = archives.join(format!("complete-{}", fs::metadata("/var/lib/dpkg/status")?.mtime()));
    if stamp.exists() {
        return Ok(archives);
    }
    if archives.exists() {
        fs::remove_dir_all(&archives)?;
    }
    fs::create_dir_all(archives.join("partial"))?;
    apt(cache, &archives, &["update"])?;
    apt(cache, &archives, &["install", "--download-only", "--reinstall", "--no-install-recommends", package])?;
    fs::write(stamp, "")?;
    Ok(archives)
}

/// Runs apt with the host's sources, but with private lists and archives.
fn apt(cache: &Path, archives: &Path, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new("apt-get");
    for option in [
        &format!("Dir::State::lists={}", cache.join("lists").display()),
        &format!("Dir::Cache={}", cache.display()),
        &format!("Dir::Cache::archives={}", archives.display()),
        "APT::Sandbox::User=root",
        "Acquire::Languages=none",
        "Acquire::Retries=3",
        "Debug::NoLocking=true",
    ] {
        command.args(["-o", option]);
    }
    let output = command.arg("-qq").args(arguments).output()?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
