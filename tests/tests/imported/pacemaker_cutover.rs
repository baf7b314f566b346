//! The import of docs/how-to/migrate-from-pacemaker.md, and a manual cutover from a live Pacemaker pair.
//! HAProxy reads its configuration from the shared disk, so a response proves all three resources.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    disk::Disk,
    http::HttpClient,
    lock::Exclusive,
    manual_page::Page,
    pacemaker::{Method, Pacemaker},
    safety::Claimants,
    scene::Scene,
    system::System,
    topology::{Lab, Spec, VIP4},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(90);
const OWN_INIT: &str = r#"exec unshare --pid --fork --kill-child --mount-proc sh -c '"$0" "$@" & wait $!'"#;
const HAPROXY: &str = "frontend web\n mode http\n timeout client 5s\n bind :80\n http-request return status 200";

fn wait_until_served(client: &HttpClient, by: &str) -> Result<()> {
    let from = clock::now();
    wait::until(TIMEOUT, &format!("{by} to serve"), || Ok(client.report(from, clock::now()).answered >= 20))
}

/// Imports the CIB, verifies the result on both nodes, and returns its groups.
fn import(lab: &Lab, pacemaker: &Pacemaker) -> Result<String> {
    let mut page = Page::commands(include_str!("../../../docs/how-to/migrate-from-pacemaker.md"));
    let block = page.take("cibadmin")?.replace("node1", "lb1").replace("node2", "lb2");
    ensure!(page.remaining().is_empty(), "no test runs {:?}", page.remaining());
    let block = lab.voters().fold(block, |block, member| {
        let links = format!("{},{}", member.backplane[0], member.backplane[1]);
        block.replace(&format!("10.0.0.{0},192.0.2.1{0}", member.id), &links)
    });
    // A member's private mounts may hide the binary.
    let dir = lab.dir().path().display();
    fs::copy(Baton::binary()?, format!("{dir}/pacemaker-shared/baton"))?;
    let script = format!("cd /srv; PATH=/srv:$PATH\n{block}");
    pacemaker.run_checked(0, &["sh", "-ec", &script])?;
    let output = format!("{dir}/pacemaker-shared/baton.toml");
    for node in &lab.nodes {
        let verified =
            Baton::build_command(lab, node, &["import", "verify", &output, "--name", &node.name])?.output()?;
        ensure!(verified.status.success(), "{verified:?}");
    }
    let text = fs::read_to_string(output)?;
    Ok(text[text.find("\n[[group]]").context("the import has no group")?..].to_owned())
}

fn apply(lab: &Lab, text: &str) -> Result<()> {
    let file = lab.dir().path().join("next.toml");
    fs::write(&file, text)?;
    Baton::command(lab, &lab.nodes[0], &["config", "apply", "--yes", &file.display().to_string()]).map(drop)
}

#[test]
fn a_vip_haproxy_and_a_filesystem_move_to_baton_and_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let disk = Disk::new("ext4", 32 << 20)?;
    disk.populate("/srv/data", &format!("echo '{HAPROXY}' >/srv/data/haproxy.cfg"))?;
    let builder = Scene::builder(Spec::standard("cutover"))?;
    for node in &builder.lab.nodes {
        let srv = builder.lab.dir().path().join("pacemaker-shared");
        fs::create_dir_all(srv.join("data"))?;
        node.ns.mount_privately(&srv, Path::new("/srv"))?;
    }
    let profile = Profile::custom(Duration::from_millis(50), Duration::from_secs(1));
    let agents = Baton::new(profile).accepting_changes().with_vips(vec![[198, 51, 100, 1].into()]);
    // An agent mounts filesystems only in the mount namespace of its process 1.
    let launcher = format!("#!/bin/sh\n{OWN_INIT} '{}' \"$@\"\n", Baton::binary()?.display());
    let agents =
        agents.with_script("launcher", &launcher).with_initial_binary(builder.lab.dir().path().join("launcher"));
    let mut scene = builder.without_probe().start(Box::new(agents))?;
    // Pacemaker holds the VIP without a lease.
    scene.claimants = Claimants::Any;
    let (lab, device) = (&scene.lab, disk.device().display().to_string());
    let haproxy = [
        ("binfile", "/usr/sbin/haproxy"),
        ("cmdline_options", "-db -f /srv/data/haproxy.cfg"),
        ("pidfile", "/srv/data/haproxy.pid"),
    ];
    let mut pacemaker = Pacemaker::new(Method::Move)
        .with_resource("data", "Filesystem", &[("device", &device), ("directory", "/srv/data"), ("fstype", "ext4")])
        .with_resource("proxy", "anything", &haproxy);
    pacemaker.start(lab)?;
    let client = HttpClient::start(&lab.client()?.ns, VIP4.into())?;
    wait_until_served(&client, "Pacemaker").with_context(|| pacemaker.logs())?;
    let owner = wait::until_some(TIMEOUT, "both members", || pacemaker.owner(lab))?;
    wait::until(TIMEOUT, "the spare VIP", || scene.system.ready(lab))?;

    let groups = import(lab, &pacemaker)?.replace(&format!("name = \"{GROUP}\""), "name = \"site\"");
    for node in [1 - owner, owner] {
        pacemaker.shut_down(node)?;
    }
    let spare = fs::read_to_string(Baton::dir(lab, &lab.nodes[0]).join("baton.toml"))?;
    apply(lab, &(spare.clone() + &groups))?;
    wait_until_served(&client, "Baton").with_context(|| scene.system.logs())?;

    for node in &lab.nodes {
        Baton::move_group(lab, node, "site", &node.name, &[])?;
        wait_until_served(&client, &node.name)?;
    }

    Baton::command(lab, &lab.nodes[0], &["group", "stop", "site"])?;
    apply(lab, &spare)?;
    let from = clock::now();
    wait::until(TIMEOUT, "Baton to stop serving", || Ok(client.report(from, clock::now()).failed > 0))?;
    pacemaker.start(lab)?;
    wait_until_served(&client, "Pacemaker after the rollback").with_context(|| pacemaker.logs())?;
    (0..3).try_for_each(|member| scene.system.kill(member))?;
    pacemaker.stop()
}
