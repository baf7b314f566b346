//! A minimal Ceph cluster on one lab machine: one monitor and one in-memory OSD.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};

use crate::{lab_dir::LabDir, process::Proc, topology::Machine};

/// The Ceph user that Baton authenticates as.
pub const USER: &str = "baton";
/// The capabilities that Baton's documentation requires for [`USER`].
const CAPABILITIES: [&str; 4] = ["--cap", "mon", "profile rbd", "--cap"];
/// The timeout of one command, which allows for a loaded machine.
const TIMEOUT_SECONDS: &str = "60";
/// The port on which guests reach the proxy of [`Ceph::start_rbd_proxy`].
const RBD_PROXY_PORT: u16 = 7_421;
/// The directory of the RADOS object classes on Debian.
const CLASSES: &str = "/usr/lib/x86_64-linux-gnu/rados-classes";

/// A running Ceph cluster. Dropping it kills the daemons.
#[derive(Debug)]
pub struct Ceph {
    // The fields are dropped in this order.
    osd: Proc,
    mon: Proc,
    dir: PathBuf,
    machine: Machine,
}

impl Ceph {
    /// Starts Ceph on the machine's client network address, and creates the pool `rbd`. `settings`
    /// are additional lines for `ceph.conf`.
    pub fn start(lab_dir: &LabDir, machine: &Machine, settings: &str) -> Result<Self> {
        let (address, _) = machine.client_addresses.context("the Ceph machine is not on the client network")?;
        let dir = lab_dir.path().join("ceph");
        for part in ["mon", "osd"] {
            fs::create_dir_all(dir.join(part))?;
        }
        let dir_path = dir.display().to_string();
        let id = || -> Result<String> { Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned()) };
        let fsid = id()?;
        let monitor = format!("[v2:{address}:3300,v1:{address}:6789]");
        // The monitor exits if the free space, in whole percent, is at most `mon_data_avail_crit`.
        // On a large disk, 0% can be gigabytes.
        fs::write(
            dir.join("ceph.conf"),
            format!(
                "[global]\nfsid = {fsid}\nmon_host = {monitor}\nmon_initial_members = a\npublic_addr = {address}\n\
                 keyring = {dir_path}/keyring\nmon_data = {dir_path}/mon\nosd_data = {dir_path}/osd\nrun_dir = {dir_path}\n\
                 admin_socket =\nlog_file =\nlog_to_stderr = true\nosd_objectstore = memstore\n\
                 memstore_device_bytes = 536870912\nosd_class_dir = {CLASSES}\nosd_crush_chooseleaf_type = 0\n\
                 osd_pool_default_size = 1\nosd_pool_default_min_size = 1\nmon_warn_on_pool_no_redundancy = false\n\
                 mon_data_avail_crit = -1\nmon_data_avail_warn = 0\n{settings}\n"
            ),
        )?;
        let run = |program: &str, args: &[&str]| run(machine, &dir, program, args);
        let keyring = format!("{dir_path}/keyring");
        let key = |create: &str, name: &str, caps: &[&str]| {
            let first: &[&str] = if create.is_empty() { &[] } else { &[create] };
            run("ceph-authtool", &[first, &[&keyring, "--gen-key", "-n", name], caps].concat())
        };
        key("--create-keyring", "mon.", &["--cap", "mon", "allow *"])?;
        key("", "client.admin", &["--cap", "mon", "allow *", "--cap", "osd", "allow *", "--cap", "mgr", "allow *"])?;
        key("", &format!("client.{USER}"), &[&CAPABILITIES[..], &["osd", "profile rbd"]].concat())?;
        key("", "osd.0", &["--cap", "mon", "allow profile osd", "--cap", "osd", "allow *"])?;
        let (monmap, osdmap) = (format!("{dir_path}/monmap"), format!("{dir_path}/osdmap"));
        run("monmaptool", &["--create", "--fsid", &fsid, "--addv", "a", &monitor, "--enable-all-features", &monmap])?;
        run("osdmaptool", &["--createsimple", "1", &osdmap])?;
        run("ceph-mon", &["--mkfs", "-i", "a", "--monmap", &monmap, "--osdmap", &osdmap, "--keyring", &keyring])?;
        let daemon = |program: &str, id: &str| {
            let mut command = Command::new(program);
            command.arg("-c").arg(dir.join("ceph.conf")).args(["-i", id, "-f"]);
            Proc::spawn(lab_dir, &machine.ns, program, command)
        };
        let mut mon = daemon("ceph-mon", "a")?;
        // This command fetches its configuration from the monitor.
        run("ceph-osd", &["--mkfs", "-i", "0", "--osd-uuid", &id()?]).with_context(|| {
            let state = if mon.is_running() { "is running" } else { "has exited" };
            format!("the monitor {state}, and its output ends with: {}", last_lines(&mon.output()))
        })?;
        let osd = daemon("ceph-osd", "0")?;
        let ceph = Self { osd, mon, dir, machine: machine.clone() };
        ceph.run("ceph", &["osd", "pool", "create", "rbd", "8"])
            .with_context(|| format!("Ceph output: {}", last_lines(&ceph.log())))?;
        Ok(ceph)
    }

    /// Runs a Ceph command as the administrator and returns its standard output.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<String> {
        run(&self.machine, &self.dir, program, args)
    }

    /// Returns the keyring, which has the keys of all users including [`USER`].
    pub fn keyring(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join("keyring"))?)
    }

    /// Returns the blocklisted client addresses.
    pub fn blocklist(&self) -> Result<Vec<String>> {
        let list = self.run("ceph", &["osd", "blocklist", "ls"])?;
        Ok(list
            .lines()
            .filter_map(|line| line.split_whitespace().next())
            .filter(|a| a.contains(':'))
            .map(str::to_owned)
            .collect())
    }

    /// Returns the monitor's process, so that a test can pause it.
    pub fn monitor(&mut self) -> &mut Proc {
        &mut self.mon
    }

    /// Starts a proxy that runs `rbd` on the host for guests, because `rbd` takes almost a minute
    /// to start under emulation.
    ///
    /// Returns a script for the guest that forwards its arguments and prints the result. A keyring
    /// path in the arguments is resolved on the host.
    pub fn start_rbd_proxy(&self) -> Result<String> {
        let (address, _) = self.machine.client_addresses.context("the Ceph machine is not on the client network")?;
        let listener = self.machine.ns.run(move || TcpListener::bind((address, RBD_PROXY_PORT)))??;
        let machine = self.machine.clone();
        // The thread runs until the process exits, but becomes unreachable when the lab is dropped.
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let machine = machine.clone();
                std::thread::spawn(move || {
                    if let Err(error) = serve(&machine, stream) {
                        eprintln!("baton-lab: cannot run `rbd` for a guest: {error:#}");
                    }
                });
            }
        });
        let nc = format!("nc {address} {RBD_PROXY_PORT}");
        Ok(format!("#!/bin/sh\nprintf '%s\\n' \"$@\" . | {nc} | {{ read -r code; cat; exit \"${{code:-1}}\"; }}\n"))
    }

    /// Returns the output of the monitor and the OSD.
    pub fn log(&self) -> String {
        format!("{}{}", self.mon.output(), self.osd.output())
    }
}

/// Returns the end of a log, which shows why a daemon exited.
fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(12)..].join("\n")
}

/// Reads one argument per line up to a single dot, runs `rbd`, and responds with its exit code and
/// output.
fn serve(machine: &Machine, stream: TcpStream) -> Result<()> {
    let mut args = Vec::new();
    for line in BufReader::new(&stream).lines() {
        match line? {
            end if end == "." => break,
            word => args.push(word),
        }
    }
    let output = machine.ns.command("timeout").args([TIMEOUT_SECONDS, "rbd"]).args(&args).output()?;
    writeln!(&stream, "{}", output.status.code().unwrap_or(1))?;
    (&stream).write_all(&output.stderr)?;
    Ok((&stream).write_all(&output.stdout)?)
}

fn run(machine: &Machine, dir: &Path, program: &str, args: &[&str]) -> Result<String> {
    // Ceph's commands wait forever for an unhealthy cluster.
    let mut command = machine.ns.command("timeout");
    command.args([TIMEOUT_SECONDS, program, "-c"]).arg(dir.join("ceph.conf")).args(args);
    let output =
        command.output().with_context(|| format!("cannot run {program}; `cargo xtask setup --vm` installs it"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.code() == Some(124) {
        bail!("{program} {args:?} timed out after {TIMEOUT_SECONDS} s");
    }
    ensure!(output.status.success(), "{program} {args:?}: {}\n{}", output.status, text(&output.stderr));
    Ok(text(&output.stdout))
}
