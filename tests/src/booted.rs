//! A lab machine that runs systemd as PID 1, on an overlay of a root filesystem and in the
//! machine's network namespace.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};

use crate::{
    process::Proc,
    topology::{Lab, Machine},
    wait,
};

const BOOT_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../agent/resources/tests/systemd/boot.sh");
/// The file that holds the PID of the machine's init process.
const INIT_PID_FILE: &str = "init";
const TIMEOUT: Duration = Duration::from_secs(60);
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A handle for running commands and writing files on a booted machine.
#[derive(Clone, Debug)]
pub struct Booted {
    name: String,
    /// The PID of the machine's init process in the host's namespace.
    init: u32,
}

impl Booted {
    /// Boots a machine on an overlay of the root filesystem `base`. `additions` is a shell script
    /// that runs in the new root directory before the boot.
    ///
    /// Killing the returned process simulates a power failure.
    pub fn boot(lab: &Lab, machine: &Machine, base: &Path, additions: &str) -> Result<(Proc, Self)> {
        let dir = dir(lab, machine);
        let (root, script) = (dir.join("root"), dir.join("additions"));
        fs::create_dir_all(&root)?;
        // Without the entry, a program that resolves its own host name waits for a DNS timeout.
        let hosts = format!("printf '127.0.0.1 localhost\\n127.0.1.1 {}\\n' >etc/hosts", machine.name);
        fs::write(&script, format!("echo {} >etc/hostname\n{hosts}\n{additions}", machine.name))?;
        let group = lab.dir().cgroup()?.join(&machine.name);
        fs::create_dir_all(&group)?;
        let mut command = Command::new("/bin/sh");
        let enter = r#"echo $$ >"$0/cgroup.procs" && exec unshare -mpuiC --fork --kill-child /bin/sh "$@""#;
        command.args(["-c", enter]).arg(&group).arg(BOOT_SCRIPT).arg(&root).arg(&script).arg(base);
        let mut process = Proc::spawn(lab.dir(), &machine.ns, &format!("systemd-{}", machine.name), command)?;
        let init = wait::until_some(TIMEOUT, "a machine to boot", || {
            ensure!(process.is_running(), "{} failed to boot:\n{}", machine.name, process.output());
            Ok(find_init(process.pid()))
        })?;
        fs::write(dir.join(INIT_PID_FILE), init.to_string())?;
        Ok((process, Self { name: machine.name.clone(), init }))
    }

    /// Makes a machine keep its files from one boot to the next.
    pub fn keep_files(lab: &Lab, machine: &Machine) -> Result<()> {
        let root = dir(lab, machine).join("root");
        fs::create_dir_all(&root)?;
        mount("tmpfs", &root, "tmpfs", MountFlags::empty(), None).context("cannot mount a machine's disk")
    }

    /// Returns a handle for a machine that has already booted.
    pub fn of(lab: &Lab, machine: &Machine) -> Result<Self> {
        let init = fs::read_to_string(dir(lab, machine).join(INIT_PID_FILE));
        let init = init.with_context(|| format!("{} has not booted", machine.name))?.parse()?;
        Ok(Self { name: machine.name.clone(), init })
    }

    /// Returns the PID of the machine's init process.
    pub const fn init(&self) -> u32 {
        self.init
    }

    /// Returns the host path of the machine's root directory, which is valid while the machine
    /// runs.
    pub fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root", self.init))
    }

    /// Creates or replaces a file on the machine, and creates its parent directories. `path` is
    /// absolute.
    pub fn write(&self, path: &str, mode: u32, bytes: impl AsRef<[u8]>) -> Result<()> {
        let file = self.root().join(path.trim_start_matches('/'));
        let dir = file.parent().context("the path has no parent directory")?;
        fs::create_dir_all(dir)?;
        // Remove the file first, because an absolute symbolic link would resolve to the host's
        // files.
        match fs::remove_file(&file) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e.into()),
            _ => {}
        }
        fs::write(&file, bytes).with_context(|| format!("cannot write {path} on {}", self.name))?;
        Ok(fs::set_permissions(&file, fs::Permissions::from_mode(mode))?)
    }

    /// Runs a command on the machine and returns its standard output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.init.to_string(), "-m", "-p", "-n", "-u", "-i", "-C", "env", "-i", PATH]);
        let output = command.args(args).output().context("cannot run `nsenter`")?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(
            output.status.success(),
            "`{}` on {} failed ({}): {stdout}{}",
            args.join(" "),
            self.name,
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(stdout)
    }

    /// Returns one property of a unit from `systemctl show`.
    pub fn property(&self, unit: &str, name: &str) -> Result<String> {
        Ok(self.run(&["systemctl", "show", "--value", "--property", name, unit])?.trim().to_owned())
    }

    /// Returns the journal of a unit.
    pub fn journal(&self, unit: &str) -> String {
        self.run(&["journalctl", "--no-pager", "--output=short-precise", "--unit", unit]).unwrap_or_default()
    }
}

fn dir(lab: &Lab, machine: &Machine) -> PathBuf {
    lab.dir().path().join(format!("{}.machine", machine.name))
}

/// Returns the PID of the init process below `outer`, once it runs systemd and the D-Bus socket
/// exists.
fn find_init(outer: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{outer}/task/{outer}/children")).ok()?;
    let init = children.split_whitespace().next()?.parse().ok()?;
    let name = fs::read_to_string(format!("/proc/{init}/comm")).ok()?;
    let bus = format!("/proc/{init}/root/run/dbus/system_bus_socket");
    (name.trim() == "systemd" && Path::new(&bus).exists()).then_some(init)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_replaces_a_symlink_without_following_it() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("target"), dir.path().join("link"));
        fs::write(&target, "kept").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let here = Booted { name: "here".into(), init: std::process::id() };
        here.write(link.to_str().unwrap(), 0o644, "new").unwrap();
        assert_eq!([&target, &link].map(|file| fs::read_to_string(file).unwrap()), ["kept", "new"]);
    }
}
