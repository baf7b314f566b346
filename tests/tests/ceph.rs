//! The fence of Ceph's images against a real Ceph. The client that is shut out is a program of librbd, so no kernel's driver is needed.

use std::{
    fs,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_cluster::{
    entry::Writer,
    ids::{GroupId, VoterId},
};
use baton_config::{self as config, ClusterKey};
use baton_lab::{
    ceph::{Ceph, USER},
    lock::Exclusive,
    process::Proc,
    topology::{Lab, Machine, Spec},
    wait,
};
use baton_resources::fencing::{self, Target, device::PowerSwitch, fence_all, watchdog::Watchdog};

const LIMIT: Duration = Duration::from_secs(60);
const IMAGE: &str = "rbd/db";

/// A configuration whose group has the image, and the fence for it.
fn configuration(lab: &Lab, monitor: &Machine, ceph: &Ceph) -> Result<config::Config> {
    let folder = lab.home().path();
    let (keyring, key) = (folder.join("baton.keyring"), folder.join("cluster.key"));
    fs::write(&keyring, ceph.keyring()?)?;
    ClusterKey::generate(&key)?;
    let mut text = format!("[cluster]\nname = \"c\"\nkey_file = \"{}\"\n[this]\nname = \"b\"\n", key.display());
    for (id, name, role) in [(1, "a", "node"), (2, "b", "node"), (3, "c", "arbiter")] {
        let front = if role == "node" { "front = [\"front0\"]\n" } else { "" };
        text.push_str(&format!(
            "[[voter]]\nid = {id}\nname = \"{name}\"\nrole = \"{role}\"\nbackplane = [\"10.0.0.{id}\"]\n{front}"
        ));
    }
    let (address, _) = monitor.front.context("the monitor stands on the front")?;
    text.push_str(&format!(
        "[[group]]\nname = \"g\"\nfence = [\"rbd\"]\n[[group.resource]]\nname = \"disk\"\nkind = \"rbd\"\nimage = \"db\"\n\
         monitors = [\"{address}\"]\nuser = \"{USER}\"\nkeyring = \"{}\"\n",
        keyring.display()
    ));
    let file = folder.join("baton.toml");
    fs::write(&file, text)?;
    Ok(config::load(&file, None).map_err(|error| anyhow::anyhow!("{error}"))?.config)
}

/// Who holds the image's lock: the address, in the tool's words.
fn holder(ceph: &Ceph) -> Result<Option<String>> {
    let list = ceph.run("rbd", &["lock", "list", IMAGE, "--format", "json"])?;
    let list: serde_json::Value = serde_json::from_str(&list)?;
    Ok(list[0]["address"].as_str().map(str::to_owned))
}

#[test]
fn a_client_that_hangs_is_shut_out_before_its_lock_is_free() -> Result<()> {
    let _one = Exclusive::take()?;
    let lab = Lab::new(Spec { back_ends: 1, ..Spec::usual("ceph") })?;
    let (server, node) = (&lab.back_ends[0], &lab.nodes[1]);
    let mut ceph = Ceph::start(lab.home(), server, "")?;
    ceph.run("rbd", &["create", "--size", "256", IMAGE])?;
    let config = configuration(&lab, server, &ceph)?;
    let group = &config.shared.groups[&GroupId::new("g")];

    let mut writer = Command::new("rbd");
    writer.arg("-c").arg(lab.home().path().join("ceph/ceph.conf"));
    writer.args(["bench", "--io-type", "write", "--io-size", "4K", "--io-threads", "1", "--io-total", "1T", IMAGE]);
    let mut writer = Proc::spawn(lab.home(), &lab.nodes[0].ns, "writer", writer)?;
    let address = wait::until_some(LIMIT, "the writer to have the lock", || holder(&ceph))?;
    writer.pause()?;

    let target = Target {
        group: group.id.clone(),
        epoch: 2,
        writer: Writer { node: VoterId(1), epoch: 1 },
        name: "a".into(),
        claims: [("disk".to_owned(), format!("{IMAGE} {address}"))].into(),
    };
    let switch = PowerSwitch::new(&config, Arc::new(|_| true), Arc::new(|_| None));
    let watchdog = Watchdog::new(&config, || false, |_| true);
    let fence = |target: &Target| {
        let (group, target, switch, watchdog) = (group.clone(), target.clone(), switch.clone(), watchdog.clone());
        let done = node.ns.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            // What it starts must run in this thread's network, too.
            let done =
                runtime.block_on(fence_all(&mut fencing::build(&group, Vec::new(), &switch, &watchdog), &target));
            Ok::<_, std::io::Error>(done)
        })??;
        Ok::<_, anyhow::Error>(done)
    };
    let begin = Instant::now();
    let done = fence(&target)?;
    ensure!(done.as_deref() == Ok("rbd"), "{done:?}");
    println!("shut out, and the lock free, after {} ms", begin.elapsed().as_millis());
    ensure!(ceph.shut_out()?.contains(&address), "{:?}", ceph.shut_out()?);
    ensure!(holder(&ceph)?.is_none(), "the lock is still held");
    let again = fence(&target)?;
    ensure!(again.is_ok(), "a second owner cannot fence once more: {again:?}");

    writer.resume()?;
    wait::until(LIMIT, "the writer to fail", || Ok(!writer.is_running()))?;
    ensure!(writer.output().contains("transport endpoint shutdown"), "{}", writer.output());

    ceph.monitor().pause()?;
    let why = fence(&target)?.map_err(|error| error.to_string());
    ceph.monitor().resume()?;
    ensure!(why.as_ref().is_err_and(|why| why.contains("ceph -s") && why.contains(&address)), "{why:?}");
    Ok(())
}
