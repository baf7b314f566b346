//! A VIP that follows the primary of a real Patroni cluster.

use std::{
    fs,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    process::Proc,
    scene::Scene,
    topology::{Lab, Machine, Spec, VIP4},
    wait,
};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_secs(120);
const MILLISECOND: u64 = 1_000_000;
const CHECK: &str = "[[group.resource]]\nname = \"patroni\"\nkind = \"check\"\nscope = \"primary\"\nhttp = \"http://127.0.0.1:8008/primary\"\n";

fn address(machine: &Machine) -> Result<Ipv4Addr> {
    Ok(machine.client_addresses.context("the machine has no client interface")?.0)
}

fn patroni(lab: &Lab, node: &Machine, directory: &Path) -> Result<Proc> {
    let (name, own, etcd) = (&node.name, address(node)?, address(lab.client()?)?);
    let binaries =
        fs::read_dir("/usr/lib/postgresql")?.next().context("PostgreSQL is not installed")??.path().join("bin");
    let (file, data) = (directory.join(format!("{name}.yml")), directory.join(name));
    let text = format!(
        "scope: lab\nname: {name}\nrestapi: {{listen: '0.0.0.0:8008', connect_address: '{own}:8008'}}\netcd3: {{host: '{etcd}:2379'}}\n\
         watchdog: {{mode: 'off'}}\nbootstrap:\n  dcs: {{ttl: 20, loop_wait: 1, retry_timeout: 5}}\n  initdb: [no-sync]\n\
         postgresql:\n  listen: '0.0.0.0:5432'\n  connect_address: '{own}:5432'\n  data_dir: {data:?}\n  bin_dir: {binaries:?}\n  \
         pgpass: {:?}\n  parameters: {{unix_socket_directories: '', fsync: 'off'}}\n  \
         pg_hba: ['host all all all trust', 'host replication all all trust']\n  \
         authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}\n",
        data.with_extension("pgpass")
    );
    fs::write(&file, text)?;
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--init-groups", "/usr/bin/patroni"]).arg(file);
    command.current_dir(directory).env("HOME", directory);
    Proc::spawn(lab.dir(), &node.ns, &format!("patroni-{name}"), command)
}

/// Requests a path of a node's REST API, and returns whether that has succeeded.
fn request(node: &Machine, path: &str, arguments: &[&str]) -> Result<bool> {
    let mut curl = node.ns.command("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*"]).args(arguments).arg(format!("http://127.0.0.1:8008/{path}"));
    Ok(curl.output()?.status.success())
}

/// Waits for the promotion of a node, and then until a client can write through the VIP.
fn wait_for_vip_on_primary(scene: &Scene, node: usize) -> Result<()> {
    wait::until(TIMEOUT, "the promotion", || request(&scene.lab.nodes[node], "primary", &[]))?;
    let promoted = Instant::now();
    wait::until(TIMEOUT, "the VIP to follow", || {
        Ok(scene.probe.steady_owner(5 * MILLISECOND).map(usize::from) == Some(node))
    })?;
    eprintln!("the VIP followed after {:?}", promoted.elapsed());
    let mut psql = scene.lab.client()?.ns.command("psql");
    psql.args(["-U", "postgres", "-h", &VIP4.to_string(), "-c", "create temporary table written ()"]);
    wait::until(TIMEOUT, "a write through the VIP", || Ok(psql.output()?.status.success()))
}

// Support: services, real: Patroni
// Tested: Switchover and a crash of the primary.
#[test]
fn the_vip_follows_a_switchover_and_a_crash() -> Result<()> {
    let _lock = Exclusive::take()?;
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777))?;
    let builder = Scene::builder(Spec::standard("patroni"))?;
    let url = format!("http://{}:2379", address(builder.lab.client()?)?);
    let mut etcd = Command::new("etcd");
    etcd.args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"])
        .arg(directory.path().join("etcd"));
    let _etcd = Proc::spawn(builder.lab.dir(), &builder.lab.client()?.ns, "etcd", etcd)?;
    let nodes = builder.lab.nodes.clone();
    let _first = patroni(&builder.lab, &nodes[0], directory.path())?;
    wait::until(TIMEOUT, "the first primary", || request(&nodes[0], "primary", &[]))?;
    let mut second = patroni(&builder.lab, &nodes[1], directory.path())?;

    let profile = Profile::custom(Duration::from_millis(20), Duration::from_secs(1));
    let mut scene = builder.start(Box::new(Baton::new(profile).with_resources(CHECK)))?;
    wait_for_vip_on_primary(&scene, 0)?;
    wait::until(TIMEOUT, "the replica", || request(&nodes[1], "replica", &[]))?;
    let status = Baton::status(&scene.lab, &nodes[1])?.context("the agent does not respond")?;
    ensure!(
        !status["warnings"].to_string().contains("patroni"),
        "a replica is reported as a failure: {}",
        status["warnings"]
    );

    let body = format!(r#"{{"leader": "{}", "candidate": "{}"}}"#, nodes[0].name, nodes[1].name);
    std::thread::scope(|scope| {
        scope.spawn(|| wait::until(TIMEOUT, "the switchover", || request(&nodes[0], "switchover", &["--data", &body])));
        wait_for_vip_on_primary(&scene, 1)
    })?;

    wait::until(TIMEOUT, "the former primary to follow", || request(&nodes[0], "replica", &[]))?;
    let pid_file = fs::read_to_string(directory.path().join(&nodes[1].name).join("postmaster.pid"))?;
    let postmaster = pid_file.lines().next().and_then(|pid| Pid::from_raw(pid.parse().ok()?)).context("invalid PID")?;
    second.kill()?;
    kill_process(postmaster, Signal::QUIT)?;
    wait_for_vip_on_primary(&scene, 0)?;
    scene.check_safety()
}
