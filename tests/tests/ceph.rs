//! Tests the RBD fence against a real Ceph cluster. The fenced client uses librbd, so no kernel
//! driver is needed.

use std::{
    fs,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_config::{self as config, ClusterKey};
use baton_lab::{
    ceph::{Ceph, USER},
    lock::Exclusive,
    process::Proc,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    wait,
};
use baton_protocol::entry::Writer;
use baton_resources::fencing::{self, Target, device::PowerControl, fence_all, watchdog::Watchdog};
use baton_types::ids::{GroupId, VoterId};

const TIMEOUT: Duration = Duration::from_secs(60);
const IMAGE: &str = "rbd/db";

/// Builds a configuration whose group uses the image and the RBD fence.
fn configuration(lab: &Lab, monitor: &Machine, ceph: &Ceph) -> Result<config::Config> {
    let dir = lab.dir().path();
    let (keyring, key) = (dir.join("baton.keyring"), dir.join("cluster.key"));
    fs::write(&keyring, ceph.keyring()?)?;
    ClusterKey::generate(&key)?;
    let mut text = format!("[cluster]\nname = \"c\"\nkey_file = \"{}\"\n[this]\nname = \"b\"\n", key.display());
    for (id, name, role) in [(1, "a", "node"), (2, "b", "node"), (3, "c", "arbiter")] {
        let front = if role == "node" { "front = [\"front0\"]\n" } else { "" };
        text.push_str(&format!(
            "[[voter]]\nid = {id}\nname = \"{name}\"\nrole = \"{role}\"\nbackplane = [\"10.0.0.{id}\"]\n{front}"
        ));
    }
    let (address, _) = monitor.client_addresses.context("the monitor has no client interface")?;
    text.push_str(&format!(
        "[[group]]\nname = \"g\"\nfence = [\"rbd\"]\n[[group.resource]]\nname = \"disk\"\nkind = \"rbd\"\nimage = \"db\"\n\
         monitors = [\"{address}\"]\nuser = \"{USER}\"\nkeyring = \"{}\"\n",
        keyring.display()
    ));
    let file = dir.join("baton.toml");
    fs::write(&file, text)?;
    Ok(config::load(&file, None, baton_resources::parsers()).map_err(|error| anyhow::anyhow!("{error}"))?.config)
}

/// Returns the address of the client that holds the image's lock, as `rbd` prints it.
fn lock_holder(ceph: &Ceph) -> Result<Option<String>> {
    let list = ceph.run("rbd", &["lock", "list", IMAGE, "--format", "json"])?;
    let list: serde_json::Value = serde_json::from_str(&list)?;
    Ok(list[0]["address"].as_str().map(str::to_owned))
}

#[test]
fn hung_client_is_blocklisted_before_its_lock_is_released() -> Result<()> {
    let _lock = Exclusive::take()?;
    let lab = Scene::builder(Spec { backends: 1, ..Spec::standard("ceph") })?.lab;
    let (server, node) = (&lab.backends[0], &lab.nodes[1]);
    let mut ceph = Ceph::start(lab.dir(), server, "")?;
    ceph.run("rbd", &["create", "--size", "256", IMAGE])?;
    let config = configuration(&lab, server, &ceph)?;
    let group = &config.shared.groups[&GroupId::new("g")];

    let mut writer = Command::new("rbd");
    writer.arg("-c").arg(lab.dir().path().join("ceph/ceph.conf"));
    writer.args(["bench", "--io-type", "write", "--io-size", "4K", "--io-threads", "1", "--io-total", "1T", IMAGE]);
    let mut writer = Proc::spawn(lab.dir(), &lab.nodes[0].ns, "writer", writer)?;
    let address = wait::until_some(TIMEOUT, "the writer to acquire the lock", || lock_holder(&ceph))?;
    writer.pause()?;

    let target = Target {
        group: group.id.clone(),
        epoch: 2,
        writer: Writer { node: VoterId(1), epoch: 1 },
        name: "a".into(),
        claims: [("disk".to_owned(), format!("{IMAGE} {address}"))].into(),
    };
    let switch = PowerControl::new(&config, Arc::new(|_| true), Arc::new(|_| None));
    let watchdog = Watchdog::new(&config, || false, |_| true);
    let fence = |target: &Target| {
        let (group, target, switch, watchdog) = (group.clone(), target.clone(), switch.clone(), watchdog.clone());
        let done = node.ns.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            // The commands that the fence starts must inherit this thread's network namespace.
            let done =
                runtime.block_on(fence_all(&mut fencing::build(&group, Vec::new(), &switch, &watchdog), &target));
            Ok::<_, std::io::Error>(done)
        })??;
        Ok::<_, anyhow::Error>(done)
    };
    let begin = Instant::now();
    let done = fence(&target)?;
    ensure!(done.as_deref() == Ok("rbd"), "{done:?}");
    println!("blocklisted and unlocked after {} ms", begin.elapsed().as_millis());
    ensure!(ceph.blocklist()?.contains(&address), "{:?}", ceph.blocklist()?);
    ensure!(lock_holder(&ceph)?.is_none(), "the lock is still held");
    let again = fence(&target)?;
    ensure!(again.is_ok(), "repeating the fence failed: {again:?}");

    writer.resume()?;
    wait::until(TIMEOUT, "the writer to fail", || Ok(!writer.is_running()))?;
    ensure!(writer.output().contains("transport endpoint shutdown"), "{}", writer.output());

    ceph.monitor().pause()?;
    let message = fence(&target)?.map_err(|error| error.to_string());
    ceph.monitor().resume()?;
    ensure!(
        message.as_ref().is_err_and(|message| message.contains("ceph -s") && message.contains(&address)),
        "{message:?}"
    );
    Ok(())
}
