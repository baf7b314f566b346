//! Tests key rotation in a serving cluster. Clients are not affected, no step can be taken too
//! early, and the old key is no longer accepted at the end.

use std::fs;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton, lock::Exclusive, scene::Scene, stall::repeat_if_stalled, topology::Machine, topology::Spec, wait,
};
use rustix::process::Signal;

use super::{
    TIMEOUT, default_agents,
    restart::{assert_hitless_restart, incarnation, wait_for_new_agent},
    scene, wait_for_warning, wait_until_serving,
};

/// Returns the fingerprints of the keys that a member uses.
fn keys(scene: &Scene, of: &Machine) -> Result<Vec<String>> {
    let status = Baton::status(&scene.lab, of)?;
    let voters = status.as_ref().and_then(|s| s["voters"].as_array()).into_iter().flatten();
    let own = voters.filter(|v| v["me"] == true).flat_map(|v| v["keys"].as_array().into_iter().flatten());
    Ok(own.filter_map(|key| key.as_str().map(str::to_owned)).collect())
}

#[test]
fn key_rotation_does_not_interrupt_service() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = Scene::builder(Spec::standard("keys"))?.dual_stack().start(Box::new(default_agents()))?;
        scene.wait_until_steady(TIMEOUT)?;
        let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
        let first = &machines[0];
        let old = keys(&scene, first)?;
        ensure!(old.len() == 1, "{old:?}");
        // All members share one key file, and each reads it when it is reloaded.
        for (step, then, early) in [("add", "switch", true), ("switch", "retire", true), ("retire", "add", false)] {
            Baton::command(&scene.lab, first, &["key", step])?;
            for (voter, machine) in machines.iter().enumerate() {
                if early {
                    let refused = Baton::command(&scene.lab, first, &["key", then]);
                    let message = refused.err().map(|error| format!("{error:#}")).unwrap_or_default();
                    ensure!(
                        message.contains("key list"),
                        "`key {then}` was not refused before {} applied `key {step}`: {message:?}",
                        machine.name
                    );
                }
                assert_hitless_restart(&mut scene, machine, |scene| {
                    let before = incarnation(scene, machine)?;
                    scene.system.process(voter).expect("the agent is not running").signal(Signal::HUP)?;
                    wait_for_new_agent(scene, machine, before)
                })?;
            }
            // The other members report their keys with their next reports.
            let count = if early { 2 } else { 1 };
            wait::until(TIMEOUT, "all members to report the same keys", || {
                let table = Baton::command(&scene.lab, first, &["key", "list"])?;
                let same = machines.iter().map(|m| keys(&scene, m)).collect::<Result<Vec<_>>>()?;
                Ok(!table.contains("different") && same.iter().all(|k| k.len() == count && *k == same[0]))
            })?;
        }
        let new = keys(&scene, first)?;
        ensure!(new.len() == 1 && new != old, "{old:?}, {new:?}");
        Ok(())
    })
}

#[test]
#[expect(clippy::disallowed_methods, reason = "moves a data directory")]
fn member_with_a_wrong_key_or_cluster_name_is_rejected_and_reported() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("strangers", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let (standby, reporter) = (&machines[1 - owner], &machines[owner]);
    let key = Baton::dir(&scene.lab, standby).join("other.key");
    let key = key.to_str().context("the path is not UTF-8")?;
    Baton::command(&scene.lab, standby, &["keygen", key])?;
    let misconfigurations = [
        ("key_file = \"", format!("key_file = \"{key}\" # "), "heartbeats with an invalid signature"),
        ("name = \"lab\"", "name = \"elsewhere\"".to_owned(), "heartbeats from another cluster"),
    ];
    for (right, wrong, warning) in misconfigurations {
        scene.system.kill(1 - owner)?;
        Baton::edit_one(&scene.lab, standby, right, &wrong)?;
        // Move the Raft log aside, because it belongs to the original cluster.
        let data = Baton::data_dir(&scene.lab, standby);
        let kept = data.with_extension("kept");
        fs::rename(&data, &kept)?;
        fs::create_dir(&data)?;
        scene.system.start(&scene.lab)?;
        wait_for_warning(&scene, reporter, warning)?;
        wait_until_serving(&scene, owner)?;
        scene.system.kill(1 - owner)?;
        fs::remove_dir_all(&data)?;
        fs::rename(&kept, &data)?;
        Baton::edit_one(&scene.lab, standby, &wrong, right)?;
        // The BPF programs of the other cluster are still attached (see
        // docs/troubleshooting/messages.md). Remove them, as a reboot would.
        let pins = Baton::bpffs(&scene.lab, standby).join("baton");
        fs::remove_dir_all(pins)?;
        scene.system.start(&scene.lab)?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
    }
    Ok(())
}
