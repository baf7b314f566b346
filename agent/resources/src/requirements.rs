//! Checks that this machine has the programs, users, files and interfaces that the configuration names.

use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use crate::{check::tls, drbd, fencing::device::metadata, haproxy, libvirt, lvm, lxc, rbd, systemd::SYSTEMCTL};
use baton_config::{
    AlertReceiver, Config, Fence, Group, Kind,
    kinds::{Check, Probe, Ready, Tls},
};
use baton_host::process::{self, Account};
use baton_netlink::{RequestSocket, link};

/// The kernel reads this many bytes of a script's first line.
const SHEBANG_BYTES: u64 = 256;
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that the configuration needs on a node.
#[derive(Debug)]
enum Requirement {
    Executable(String),
    /// A user, and optionally a group.
    Account(String, Option<String>),
    File(String),
    Directory(String),
    MountPoint(String),
    Certificates(String),
    Interface(String),
    Unit(String),
}

/// Describes everything that is missing on this machine, and would make a start or a failover fail here.
pub fn missing(config: &Config) -> Vec<String> {
    let mut found = metadata::missing_requirements(config);
    for alert in &config.this.alerts {
        if let AlertReceiver::Url { ca_file: Some(file), .. } = &alert.receiver {
            found.extend(tls::read_certificates(file).err().map(|problem| format!("alert `ca_file`: {problem}")));
        }
        if let AlertReceiver::Command { words: argv, user } = &alert.receiver {
            let problems = of_command(argv, user.as_ref()).into_iter().filter_map(|need| need.problem());
            found.extend(problems.map(|problem| format!("alert command: {problem}")));
        }
    }
    for group in local_groups(config) {
        let resources = group.resources.iter().map(|resource| (&resource.name, of_kind(&resource.kind)));
        let tracks = group.tracks.iter().map(|track| (&track.name, of_check(&track.check)));
        let notifies = group.notifies.iter().map(|n| (&n.name, of_command(&n.command, n.user.as_ref())));
        for (name, needs) in resources.chain(tracks).chain(notifies) {
            let problems =
                needs.iter().filter(|need| !is_on_own_storage(config, need)).filter_map(Requirement::problem);
            found.extend(problems.map(|problem| format!("{}/{name}: {problem}", group.id)));
        }
        found.extend(haproxy::problems(config, group));
    }
    found
}

/// Warnings about this machine's watchdog, if a group relies on it.
pub fn watchdog_warnings(config: &Config) -> Vec<String> {
    let groups = local_groups(config).filter(|group| group.fence.contains(&Fence::Watchdog));
    groups
        .flat_map(|group| watchdog_problems(&config.this.watchdog).map(|why| format!("warning: {}: {why}", group.id)))
        .collect()
}

fn local_groups(config: &Config) -> impl Iterator<Item = &Group> {
    config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id))
}

/// Whether a path exists only once a group has mounted its filesystem.
fn is_on_own_storage(config: &Config, need: &Requirement) -> bool {
    let path = match need {
        Requirement::Executable(path)
        | Requirement::File(path)
        | Requirement::Directory(path)
        | Requirement::Certificates(path) => Path::new(path),
        Requirement::MountPoint(path) => Path::new(path).parent().unwrap_or(Path::new("")),
        Requirement::Account(..) | Requirement::Interface(_) | Requirement::Unit(_) => return false,
    };
    let mut resources = local_groups(config).flat_map(|group| &group.resources);
    resources.any(|resource| matches!(&resource.kind, Kind::Filesystem(fs) if path.starts_with(&fs.mount)))
}

/// What speaks against the watchdog of this machine as a fence.
fn watchdog_problems(device: &Path) -> impl Iterator<Item = String> {
    let shown = device.display();
    let file_contains = |path: &str, word: &str| fs::read_to_string(path).is_ok_and(|text| text.contains(word));
    let is_virtual = file_contains("/proc/cpuinfo", " hypervisor").then(|| {
        "this is a virtual machine, and its watchdog stops while the VM is \
         paused; use `fence = [\"device\"]` instead"
            .to_owned()
    });
    let real = fs::canonicalize(device).unwrap_or_default();
    let name = real.file_name().and_then(|name| name.to_str()).unwrap_or_default().replace("watchdog", "");
    let number = if name.is_empty() { "0".to_owned() } else { name };
    let unstoppable = file_contains(&format!("/sys/class/watchdog/watchdog{number}/nowayout"), "1")
        .then(|| format!("{shown} cannot be disarmed (`nowayout`), so stopping the agent resets this machine"));
    [is_virtual, unstoppable].into_iter().flatten()
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn of_command(argv: &[String], user: Option<&String>) -> Vec<Requirement> {
    let program = argv.first().cloned().map(Requirement::Executable);
    program.into_iter().chain(user.map(|user| Requirement::Account(user.clone(), None))).collect()
}

fn of_check(check: &Check) -> Vec<Requirement> {
    match &check.probe {
        Probe::Command(argv) => of_command(argv, check.user.as_ref()),
        Probe::Link(name) => vec![Requirement::Interface(name.clone())],
        Probe::Http(http) => match &http.tls {
            Some(Tls::CaFile(file)) => vec![Requirement::Certificates(text(file))],
            _ => Vec::new(),
        },
        // The absence of these is a result of the check.
        Probe::Ping(_) | Probe::Tcp(_) | Probe::Process(_) | Probe::File(_) => Vec::new(),
    }
}

fn of_kind(kind: &Kind) -> Vec<Requirement> {
    let tool = |path: &str| Requirement::Executable(path.to_owned());
    let with_file = |path: &str, file: Option<&Path>| {
        [tool(path)].into_iter().chain(file.map(text).map(Requirement::File)).collect()
    };
    match kind {
        Kind::Script(script) => of_command(&script.command, None),
        Kind::Check(check) => of_check(check),
        Kind::Process(process) => {
            let mut needs = of_command(&process.command, None);
            if let Some(Ready::Command(argv)) = &process.ready {
                needs.extend(of_command(argv, None));
            }
            if process.user.is_some() || process.group.is_some() {
                needs.push(Requirement::Account(
                    process.user.clone().unwrap_or_else(|| "root".to_owned()),
                    process.group.clone(),
                ));
            }
            let directories =
                [process.directory.as_path()].into_iter().chain(process.log.as_deref().and_then(Path::parent));
            // An earlier resource may create what is below /run.
            needs.extend(directories.filter(|path| !path.starts_with("/run")).map(text).map(Requirement::Directory));
            needs
        }
        Kind::Systemd(systemd) => vec![Requirement::Unit(systemd.unit.clone())],
        Kind::Filesystem(fs) => (!fs.create).then(|| Requirement::MountPoint(text(&fs.mount))).into_iter().collect(),
        Kind::Ocf(ocf) => vec![Requirement::Executable(text(&ocf.path()))],
        Kind::Drbd(_) => vec![tool(drbd::DRBDADM)],
        Kind::Lvm(_) => vec![tool(lvm::tools::LVM)],
        Kind::Rbd(image) => with_file(rbd::tool::TOOL, Some(&image.keyring)),
        Kind::Libvirt(guest) => with_file(libvirt::virsh::VIRSH, guest.definition.as_deref()),
        Kind::Lxc(container) => with_file(&format!("{}/lxc-start", lxc::tools::BIN_DIR), container.config.as_deref()),
    }
}

impl Requirement {
    /// Why the need is not met, and what to do.
    fn problem(&self) -> Option<String> {
        match self {
            Self::Executable(path) => {
                cannot_run(Path::new(path)).map(|why| format!("{path} {why}; install it, or correct the path"))
            }
            Self::Account(user, group) => Account::find(user, group.as_deref())
                .err()
                .map(|error| format!("{error}; create it, or correct the name")),
            Self::File(path) => File::open(path).err().map(|error| format!("cannot read {path}: {error}")),
            Self::Directory(path) | Self::MountPoint(path) => (!Path::new(path).is_dir())
                .then(|| format!("the directory {path} does not exist; create it, or correct the path")),
            Self::Certificates(path) => tls::read_certificates(Path::new(path)).err(),
            Self::Interface(name) => {
                let found = RequestSocket::open().and_then(|mut socket| link::by_name(&mut socket, name));
                found.is_err().then(|| format!("the interface {name} does not exist; create it, or correct the name"))
            }
            Self::Unit(name) => {
                let arguments = ["show", "--value", "--property=LoadState", "--", name];
                match process::run(Path::new(SYSTEMCTL), &arguments, SYSTEMCTL_TIMEOUT) {
                    Ok(done) if done.success && done.output.trim() == "loaded" => None,
                    Ok(done) if done.success => Some(format!(
                        "systemd cannot load {name} ({}); install it, or correct the name",
                        done.output.trim()
                    )),
                    _ => Some(format!(
                        "cannot query systemd about {name}; this resource kind requires a running systemd"
                    )),
                }
            }
        }
    }
}

/// Why a program cannot be executed here.
fn cannot_run(program: &Path) -> Option<String> {
    not_executable(program).or_else(|| {
        let mut start = Vec::new();
        File::open(program).ok()?.take(SHEBANG_BYTES).read_to_end(&mut start).ok()?;
        let line =
            String::from_utf8_lossy(start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?).into_owned();
        if line.ends_with('\r') {
            return Some("has Windows line endings, so its interpreter cannot be found".to_owned());
        }
        let mut argv = line.split_whitespace();
        let interpreter = argv.next()?;
        if let Some(why) = not_executable(Path::new(interpreter)) {
            return Some(format!("needs the interpreter {interpreter:?}, which {why}"));
        }
        let named = argv
            .find(|word| !word.starts_with('-') && !word.contains('='))
            .filter(|_| interpreter.ends_with("/env"))?;
        let is_found =
            process::PATH.split(':').any(|directory| not_executable(&Path::new(directory).join(named)).is_none());
        (!is_found).then(|| format!("needs the interpreter {named:?}, which cannot be found"))
    })
}

fn not_executable(program: &Path) -> Option<String> {
    match fs::metadata(program) {
        Err(error) => Some(format!("cannot be found ({error})")),
        Ok(found) if !found.is_file() => Some("is not a file".to_owned()),
        Ok(found) if found.permissions().mode() & 0o111 == 0 => Some("is not executable (run `chmod +x`)".to_owned()),
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_cannot_run_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("check");
        assert!(cannot_run(&script).unwrap().contains("cannot be found"));
        fs::write(&script, "#!/bin/sh\n").unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(cannot_run(&script).unwrap().contains("not executable"));
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(cannot_run(&script), None);
        assert!(cannot_run(dir.path()).unwrap().contains("not a file"));
        for (line, expected) in [
            ("#!/usr/bin/python2.0", Some("interpreter \"/usr/bin/python2.0\"")),
            ("#! /usr/bin/env -S A=1 python2.0 -u", Some("interpreter \"python2.0\"")),
            ("#!/bin/sh\r", Some("Windows line endings")),
            ("#!/usr/bin/env sh", None),
        ] {
            fs::write(&script, format!("{line}\n")).unwrap();
            let why = cannot_run(&script);
            assert_eq!(why.is_some(), expected.is_some(), "{line}: {why:?}");
            assert!(why.unwrap_or_default().contains(expected.unwrap_or_default()), "{line}");
        }
    }
}
