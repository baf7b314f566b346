//! The shipped Ansible role, run by ansible-core against machines with systemd.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::Baton,
    booted::Booted,
    load::Proxied,
    load::{
        http::{self, Load},
        server::{self},
    },
    lock::Exclusive,
    manual::Manual,
    scene::Scene,
    topology::{Spec, VIP4},
    wait,
};
use serde_json::json;

use super::TIMEOUT;

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../config");
const MANUAL: &str = include_str!("../../../docs/how-to/configuration-management.md");
/// Takes the place of ssh. The host is the process ID of a machine's systemd.
const ENTER: &str = "#!/bin/sh\nwhile [ $# -gt 2 ]; do shift; done\n\
    exec nsenter -t \"$1\" -m -p -n -u -i -C env -i HOME=/root PATH=/usr/sbin:/usr/bin sh -c \"$2\"\n";

/// Builds a .deb from the binary under test and the shipped units and scripts.
fn package(dir: &Path, version: u32) -> Result<PathBuf> {
    let (root, deb) = (dir.join(format!("package-{version}")), dir.join(format!("baton-{version}.deb")));
    for part in ["DEBIAN", "usr/bin", "usr/lib/systemd/system", "usr/share/baton"] {
        fs::create_dir_all(root.join(part))?;
    }
    let control = format!("Package: baton\nVersion: {version}\nArchitecture: all\nMaintainer: lab\nDescription: lab\n");
    fs::write(root.join("DEBIAN/control"), control)?;
    fs::write(root.join("usr/share/baton/layout"), baton_ebpf::layout::LAYOUT_VERSION.to_string())?;
    for (name, place) in [("package/preinst", "DEBIAN/preinst"), ("package/postinst", "DEBIAN/postinst")] {
        fs::copy(Path::new(CONFIG).join(name), root.join(place))?;
        fs::set_permissions(root.join(place), fs::Permissions::from_mode(0o755))?;
    }
    for unit in ["baton.service", "baton@.service"] {
        fs::copy(Path::new(CONFIG).join(unit), root.join("usr/lib/systemd/system").join(unit))?;
    }
    ensure!(Command::new("strip").arg("-o").arg(root.join("usr/bin/baton")).arg(Baton::binary()?).status()?.success());
    ensure!(Command::new("dpkg-deb").args(["-Znone", "--build"]).args([&root, &deb]).output()?.status.success());
    Ok(deb)
}

/// Runs the manual's playbook, and returns its output if it succeeds.
fn play(dir: &Path, package: &Path, options: &[&str]) -> Result<String> {
    let mut command = Command::new("ansible-playbook");
    command
        .current_dir(dir)
        .args(["-i", "inventory.json", "site.yml", "-e"])
        .arg(json!({ "baton_package_file": package }).to_string());
    command.env("HOME", dir).env("LC_ALL", "C.UTF-8").env("ANSIBLE_SSH_EXECUTABLE", dir.join("enter"));
    command
        .env("ANSIBLE_SSH_TRANSFER_METHOD", "piped")
        .env("ANSIBLE_PIPELINING", "true")
        .env("ANSIBLE_GATHERING", "explicit");
    let output = command.args(options).stdin(Stdio::null()).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

// Support: procedures, real: Ansible role
// Tested: Installation, a change and an upgrade, with ansible-core on Debian.
// Not tested: The RPM tasks.
#[test]
fn the_role_installs_changes_and_upgrades_a_cluster() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = Manual { lease: Duration::from_millis(1_500) };
    let scene = Scene::builder(Spec::standard("ansible"))?.with_load(Proxied::No).start(Box::new(agents))?;
    let lab = &scene.lab;
    let dir = lab.dir().path();
    let boot = |machine| Booted::boot(lab, machine, Path::new("/"), "mount -t bpf bpf sys/fs/bpf\n");
    let (_processes, machines): (Vec<_>, Vec<Booted>) =
        lab.voters().map(boot).collect::<Result<Vec<_>>>()?.into_iter().unzip();
    let host = |(machine, booted): (&baton_lab::topology::Machine, &Booted)| {
        (
            machine.name.clone(),
            json!({ "ansible_host": booted.init().to_string(), "ansible_python_interpreter": "/usr/bin/python3" }),
        )
    };
    let hosts: serde_json::Map<_, _> = lab.voters().zip(&machines).map(host).collect();
    fs::write(dir.join("inventory.json"), json!({ "baton": { "hosts": hosts } }).to_string())?;
    fs::write(
        dir.join("site.yml"),
        MANUAL.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap_or_default(),
    )?;
    fs::write(dir.join("enter"), ENTER)?;
    fs::set_permissions(dir.join("enter"), fs::Permissions::from_mode(0o755))?;
    symlink(Path::new(CONFIG).join("ansible/roles"), dir.join("roles"))?;
    ensure!(
        Command::new(Baton::binary()?)
            .args(["key", "generate"])
            .arg(dir.join("cluster.key"))
            .output()?
            .status
            .success()
    );
    let voters: String = lab.voters().map(|machine| Baton::section(lab, machine)).collect();
    let configuration = format!(
        "[cluster]\nname = \"lab\"\nkey_file = \"/etc/baton/cluster.key\"\ninterval = \"50ms\"\nlease = \"1500ms\"\n\
         {voters}[[group]]\nname = \"web\"\n[[group.vip]]\naddress = \"{VIP4}/24\"\n"
    );
    fs::write(dir.join("baton.toml"), &configuration)?;
    let wait_until_ok = || {
        wait::until(TIMEOUT, "a healthy cluster", || {
            Ok(machines[0].run(&["baton", "status"]).is_ok_and(|it| it.starts_with("Health: OK")))
        })
    };

    let first = package(dir, 1)?;
    play(dir, &first, &["--check"])?;
    ensure!(!machines[0].root().join("etc/baton/cluster.key").exists());
    play(dir, &first, &[])?;
    wait_until_ok()?;
    let second_run = play(dir, &first, &[])?;
    ensure!(second_run.matches("changed=0 ").count() == 3, "{second_run}");

    let spec = http::Spec::standard((VIP4, server::PORT).into()).scaled(0.02);
    let load = Load::start(&lab.client()?.ns, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let from = clock::now();
    fs::write(dir.join("baton.toml"), configuration.replace("1500ms", "1600ms"))?;
    play(dir, &package(dir, 2)?, &[])?;
    wait_until_ok()?;
    for machine in &machines {
        let program = machine.run(&["readlink", &format!("/proc/{}/exe", machine.property("baton", "MainPID")?)])?;
        ensure!(
            program.trim() == "/usr/bin/baton" && machine.run(&["baton", "status", "--json"])?.contains("1600000000")
        );
    }
    let refusal = machines[0].run(&["baton", "key", "rotate"]).err().map(|error| error.to_string());
    ensure!(refusal.is_some_and(|text| text.contains("managed by Ansible")));

    // The arbiter's agent also runs as an instance of the template unit.
    let script = "systemctl stop baton; mv /var/lib/baton /var/lib/baton-one; cd /etc/baton; mkdir one; mv *.toml one; \
        printf 'data_dir = \"/var/lib/baton-one\"\\nrun_dir = \"/run/baton-one\"\\n' >>one/baton.local.toml; systemctl start baton@one";
    machines[2].run(&["sh", "-ec", script])?;
    wait_until_ok()?;
    machines[2].run(&["systemctl", "reload", "baton@one"])?;
    replace_the_instance(&machines[0], &machines[2])?;
    wait_until_ok()?;
    load.finish(from)?.ensure_no_loss()
}

/// Replaces the arbiter's instance by a new one, which `baton cluster join --start` has to start.
fn replace_the_instance(node: &Booted, arbiter: &Booted) -> Result<()> {
    arbiter.run(&["systemctl", "stop", "baton@one"])?;
    wait::until(TIMEOUT, "the arbiter to be down", || Ok(node.run(&["baton", "member", "list"])?.contains("stopped")))?;
    node.run(&["systemd-run", "--unit=replace", "sh", "-c", "baton member replace arb >/run/replace"])?;
    let join = wait::until_some(TIMEOUT, "the join command", || {
        let output = fs::read_to_string(node.root().join("run/replace")).unwrap_or_default();
        Ok(output.lines().find(|line| line.ends_with("--start")).map(str::to_owned))
    })?;
    let paths = "--config /etc/baton/two/baton.toml --set data_dir=/var/lib/baton-two --set run_dir=/run/baton-two";
    arbiter.run(&["sh", "-c", &format!("{join} {paths}")])?;
    ensure!(arbiter.property("baton@two", "ActiveState")? == "active", "{}", arbiter.journal("baton@two"));
    wait::until(TIMEOUT, "the replacement", || Ok(node.property("replace", "ActiveState")? == "inactive"))
}
