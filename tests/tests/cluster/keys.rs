//! The cluster's key is changed while the cluster serves: no client notices, no step can be taken too early, and the old key is worth
//! nothing in the end.

use std::fs;

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, scene::Scene, topology::Machine, wait};
use rustix::process::Signal;

use super::{
    LIMIT,
    restart::{both_probed, comes_up, incarnation, unnoticed},
    scene, serves, usual, warned,
};

/// The fingerprints that a machine's agent tells of another one, or of itself.
fn keys(scene: &Scene, of: &Machine) -> Result<Vec<String>> {
    let status = Baton::status(&scene.lab, of)?;
    let voters = status.as_ref().and_then(|s| s["voters"].as_array()).into_iter().flatten();
    let own = voters.filter(|v| v["me"] == true).flat_map(|v| v["keys"].as_array().into_iter().flatten());
    Ok(own.filter_map(|key| key.as_str().map(str::to_owned)).collect())
}

#[test]
fn the_key_changes_while_the_cluster_serves() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = both_probed(scene("keys", usual())?)?;
    scene.steady(LIMIT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let first = &machines[0];
    let old = keys(&scene, first)?;
    ensure!(old.len() == 1, "{old:?}");
    // All machines of the lab read the same file, each when it is reloaded.
    for (step, then, early) in [("add", "switch", true), ("switch", "retire", true), ("retire", "add", false)] {
        Baton::command(&scene.lab, first, &["key", step])?;
        for (voter, machine) in machines.iter().enumerate() {
            if early {
                let refused = Baton::command(&scene.lab, first, &["key", then]);
                let why = refused.err().map(|error| format!("{error:#}")).unwrap_or_default();
                ensure!(why.contains("key list"), "`key {then}` before {} knew of `key {step}`: {why:?}", machine.name);
            }
            unnoticed(&mut scene, machine, |scene| {
                let before = incarnation(scene, machine)?;
                scene.system.process(voter).expect("its agent runs").signal(Signal::HUP)?;
                comes_up(scene, machine, before)
            })?;
        }
        // What the others say of their keys arrives with their next reports.
        let count = if early { 2 } else { 1 };
        wait::until(LIMIT, "all machines to say so", || {
            let table = Baton::command(&scene.lab, first, &["key", "list"])?;
            let same = machines.iter().map(|m| keys(&scene, m)).collect::<Result<Vec<_>>>()?;
            Ok(!table.contains("different") && same.iter().all(|k| k.len() == count && *k == same[0]))
        })?;
    }
    let new = keys(&scene, first)?;
    ensure!(new.len() == 1 && new != old, "{old:?}, {new:?}");
    Ok(())
}

#[test]
fn a_machine_with_another_key_or_of_another_cluster_is_refused_and_told() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("strangers", usual())?;
    let owner = scene.steady(LIMIT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let (standby, told_by) = (&machines[1 - owner], &machines[owner]);
    let key = Baton::folder(&scene.lab, standby).join("other.key");
    let key = key.to_str().context("a path that is text")?;
    Baton::command(&scene.lab, standby, &["keygen", key])?;
    let mistakes = [
        ("key_file = \"", format!("key_file = \"{key}\" # "), "heartbeats with an invalid signature"),
        ("name = \"lab\"", "name = \"elsewhere\"".to_owned(), "heartbeats from another cluster"),
    ];
    for (right, wrong, words) in mistakes {
        scene.system.kill(1 - owner)?;
        Baton::edit_one(&scene.lab, standby, right, &wrong)?;
        // Its log is of the cluster that it knows.
        let data = Baton::data(&scene.lab, standby);
        let kept = data.with_extension("kept");
        fs::rename(&data, &kept)?;
        fs::create_dir(&data)?;
        scene.system.start(&scene.lab)?;
        warned(&scene, told_by, words)?;
        serves(&scene, owner)?;
        scene.system.kill(1 - owner)?;
        fs::remove_dir_all(&data)?;
        fs::rename(&kept, &data)?;
        Baton::edit_one(&scene.lab, standby, &wrong, right)?;
        // The programs of the other cluster are on its devices still, as docs/troubleshooting/messages.md says: a reboot takes them away.
        let pins = Baton::bpffs(&scene.lab, standby).join("baton");
        fs::remove_dir_all(pins)?;
        scene.system.start(&scene.lab)?;
        ensure!(scene.steady(LIMIT)? == owner);
    }
    Ok(())
}
