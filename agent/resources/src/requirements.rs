//! Checks that this machine has the executables, users, files and interfaces that the configuration
//! names.

use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{Kind, check::tls, fencing::device::metadata, kinds, systemd::SYSTEMCTL};
use baton_config::{AlertReceiver, Config, Fence, Group, Mail};
use baton_host::process::{self, Account};
use baton_netlink::{RequestSocket, link};
use baton_types::ids::VoterId;

/// The kernel reads this many bytes of a script's first line.
const SHEBANG_BYTES: u64 = 256;
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that the configuration needs on a node.
#[derive(Debug)]
pub enum Requirement {
    Executable(PathBuf),
    /// A user, and optionally a group.
    Account(String, Option<String>),
    File(PathBuf),
    Directory(PathBuf),
    MountPoint(PathBuf),
    Certificates(PathBuf),
    Interface(String),
    /// A systemd unit.
    Unit(String),
}

/// Describes everything that is missing on this machine and would make a start or a failover fail.
pub fn missing(config: &Config) -> Vec<String> {
    let mut found = metadata::missing_requirements(config);
    // An arbiter receives no files from other members, and the nodes deliver what it cannot.
    let is_node = config.me().is_some_and(|me| me.role == baton_types::ids::Role::Node);
    let shared = if is_node { &config.shared.alerts[..] } else { &[] };
    for alert in config.this.alerts.iter().chain(shared) {
        if let AlertReceiver::Mail(Mail { login: Some(login), .. }) = &alert.receiver
            && let Err(error) = login.password_file.metadata()
        {
            found.push(format!("alert: cannot find {}: {error}", login.password_file.display()));
        }
        if let AlertReceiver::Url { ca_file: Some(file), .. } | AlertReceiver::Mail(Mail { ca_file: Some(file), .. }) =
            &alert.receiver
        {
            found.extend(tls::read_certificates(file).err().map(|problem| format!("alert `ca_file`: {problem}")));
        }
        if let AlertReceiver::Command { words: argv, user } = &alert.receiver {
            let problems = Requirement::command(argv, user.as_ref()).into_iter().filter_map(|need| need.problem());
            found.extend(problems.map(|problem| format!("alert command: {problem}")));
        }
    }
    for group in local_groups(config) {
        let resources = group.resources.iter().map(|resource| {
            (&resource.name, kinds::lookup(&resource.kind).map(Kind::requirements).unwrap_or_default())
        });
        let tracks = group
            .tracks
            .iter()
            .filter(|track| track.runs_on(config.this.id))
            .map(|track| (&track.name, track.check.requirements()));
        let notifies = group.notifies.iter().map(|n| (&n.name, Requirement::command(&n.command, n.user.as_ref())));
        let providers = group.providers.iter().map(|p| (&p.name, Requirement::command(&p.command, None)));
        for (name, needs) in resources.chain(tracks).chain(notifies).chain(providers) {
            let problems =
                needs.iter().filter(|need| !is_on_own_storage(config, need)).filter_map(Requirement::problem);
            found.extend(problems.map(|problem| format!("{}/{name}: {problem}", group.id)));
        }
        found.extend(kinds::section_problems(config, group));
    }
    found
}

/// Returns warnings about this machine's watchdog, if a group relies on it.
pub fn watchdog_warnings(config: &Config) -> Vec<String> {
    let groups = local_groups(config).filter(|group| group.fence.contains(&Fence::Watchdog));
    groups
        .flat_map(|group| watchdog_problems(&config.this.watchdog).map(|why| format!("warning: {}: {why}", group.id)))
        .collect()
}

/// Describes why a command cannot run on this machine. A name without a slash is looked up in the
/// `PATH` that commands get.
pub fn command_problem(command: &str) -> Option<String> {
    if command.contains('/') {
        return Requirement::Executable(command.into()).problem();
    }
    let is_found = process::PATH.split(':').any(|dir| cannot_run(&Path::new(dir).join(command)).is_none());
    (!is_found).then(|| format!("{command} is not installed; install it, or correct the name"))
}

/// Returns the TCP ports on which this node's resources replicate, each with the resource and the other node.
pub fn replication_ports(config: &Config) -> Vec<(String, VoterId, u16)> {
    let mut found = Vec::new();
    for group in config.as_written().groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        for resource in &group.resources {
            for port in kinds::lookup(&resource.kind).map(Kind::replication_ports).unwrap_or_default() {
                let others = group.nodes.iter().filter(|node| **node != config.this.id);
                found.extend(others.map(|node| (format!("{}/{}", group.id, resource.name), *node, port)));
            }
        }
    }
    found
}

fn local_groups(config: &Config) -> impl Iterator<Item = &Group> {
    config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id))
}

/// Returns whether a path exists only once a group has mounted its filesystem.
fn is_on_own_storage(config: &Config, need: &Requirement) -> bool {
    let path = match need {
        Requirement::Executable(path)
        | Requirement::File(path)
        | Requirement::Directory(path)
        | Requirement::Certificates(path) => path,
        Requirement::MountPoint(path) => path.parent().unwrap_or(Path::new("")),
        Requirement::Account(..) | Requirement::Interface(_) | Requirement::Unit(_) => return false,
    };
    let mut resources = local_groups(config).flat_map(|group| &group.resources);
    resources
        .any(|resource| resource.kind.properties().mount_point.as_ref().is_some_and(|mount| path.starts_with(mount)))
}

/// Returns the reasons why this machine's watchdog is unsuitable for fencing.
fn watchdog_problems(device: &Path) -> impl Iterator<Item = String> {
    let shown = device.display();
    let file_contains = |path: &str, word: &str| fs::read_to_string(path).is_ok_and(|text| text.contains(word));
    let is_virtual = baton_host::hardware::Hardware::default().is_virtual().then(|| {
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

impl Requirement {
    /// Returns the requirements of a command that runs as `user`.
    pub fn command(argv: &[String], user: Option<&String>) -> Vec<Self> {
        let executable = argv.first().map(|path| Self::Executable(path.into()));
        executable.into_iter().chain(user.map(|user| Self::Account(user.clone(), None))).collect()
    }

    /// Describes why the requirement is not met, and how to fix that.
    fn problem(&self) -> Option<String> {
        match self {
            Self::Executable(path) => {
                cannot_run(path).map(|why| format!("{} {why}; install it, or correct the path", path.display()))
            }
            Self::Account(user, group) => Account::find(user, group.as_deref())
                .err()
                .map(|error| format!("{error}; create it, or correct the name")),
            Self::File(path) => File::open(path).err().map(|error| format!("cannot read {}: {error}", path.display())),
            Self::Directory(path) | Self::MountPoint(path) => (!path.is_dir())
                .then(|| format!("the directory {} does not exist; create it, or correct the path", path.display())),
            Self::Certificates(path) => tls::read_certificates(path).err(),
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

/// Describes why a file cannot be executed on this machine.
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
        if !interpreter.ends_with("/env") {
            return None;
        }
        let named = argv.find(|word| !word.starts_with('-') && !word.contains('='))?;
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
