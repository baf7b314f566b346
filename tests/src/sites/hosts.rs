//! Imitates the kernels and the containers in which a site's agents run.

use std::{ffi::OsStr, path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use aya::programs::{
    LinkOrder, TcAttachType,
    tc::{SchedClassifierLink, TcAttach},
};
use baton_testbed::{bpf::foreign_program, namespace::BpfMount};
use rustix::mount::{MountFlags, mount};

use super::Trait::*;
use crate::{
    netns::NetNs,
    topology::{Lab, Machine},
};

const OTHER_KERNEL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/other_kernel.rs");
const AS_IN_DOCKER: &str = "mount -o bind,ro /proc/sys /proc/sys && mount -t sysfs -o ro sysfs /sys && exec setpriv \
    --bounding-set -all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap,+setpcap,\
    +net_bind_service,+sys_chroot,+kill,+audit_write,+net_admin \"$@\"";

impl Lab {
    /// Whether the nodes can attach their BPF programs.
    pub fn has_bpf(&self) -> bool {
        !(self.has(UnprivilegedLxc) || self.has(DockerCapabilities) || (self.has(NoTcx) && self.has(IngressQdisc)))
    }

    /// Whether connections survive a change of owner.
    pub fn can_drain(&self) -> bool {
        self.has_bpf() && !self.has(NoAtomicExchange)
    }
}

pub(super) fn set_up(lab: &Lab, node: &Machine) -> Result<()> {
    if lab.has(IngressQdisc) {
        node.ns.run_with_input("tc", &["qdisc", "add", "dev", "front0", "ingress"], "")?;
    }
    if lab.has(ManyInterfaces) {
        node.ns.ip(&String::from_iter((0..200).map(|n| format!("link add idle{n} type veth peer name peer{n}\n"))))?;
    }
    if lab.has(BackportedTcx) {
        for direction in [TcAttachType::Ingress, TcAttachType::Egress] {
            // The program stays until the interface is deleted.
            std::mem::forget(attach_foreign_program(&node.ns, direction)?);
        }
    }
    Ok(())
}

/// Puts a TCX program that accepts every packet first on the client interface, until the link is dropped.
pub fn attach_foreign_program(ns: &NetNs, direction: TcAttachType) -> Result<SchedClassifierLink> {
    let bpffs = BpfMount::new();
    std::fs::create_dir(bpffs.path())?;
    mount("bpf", bpffs.path(), "bpf", MountFlags::empty(), None)?;
    let mut program = foreign_program::load(bpffs.path());
    ns.run(move || {
        let id = program.attach(c"front0", TcAttach::Tcx { attach_type: direction, order: LinkOrder::first() })?;
        Ok(program.take_link(id)?)
    })?
}

/// Returns a command that runs a program as a member of the site would. It keeps its PID.
pub fn command(lab: &Lab, member: &Machine, program: impl AsRef<OsStr>) -> Result<Command> {
    let mut command = Command::new("prlimit");
    command.args(["--memlock=8388608", "--rtprio=0"]);
    if let Some(user) = member.ns.owner() {
        command.args(["nsenter", &format!("--user={user}"), "--preserve-credentials"]).arg(program);
    } else if lab.has(DockerCapabilities) {
        command.args(["unshare", "--mount", "--propagation=slave", "sh", "-c", AS_IN_DOCKER, "sh"]).arg(program);
    } else {
        command = Command::new(program);
    }
    if [BackportedTcx, NoTcx, NoAtomicExchange, NoPidfd, NoRealtime].iter().any(|it| lab.has(*it)) {
        command.env("LD_PRELOAD", other_kernel(lab)?).env("OTHER_KERNEL", format!("{:?}", lab.spec.traits));
    }
    Ok(command)
}

fn other_kernel(lab: &Lab) -> Result<PathBuf> {
    let library = lab.dir().path().join("other_kernel.so");
    if !library.exists() {
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "--crate-type=cdylib", "-Cstrip=symbols", OTHER_KERNEL, "-o"]).arg(&library);
        ensure!(rustc.status()?.success(), "cannot compile {OTHER_KERNEL}");
    }
    Ok(library)
}
