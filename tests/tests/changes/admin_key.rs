//! A cluster whose nodes accept changes only from each other.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, scene::Scene, web_site::WebSite};
use serde_json::json;

use super::{ARBITER, TIMEOUT, agents, apply, configuration, draft, file, member, refused, run, wait_for_text};

const SETTING: &str = "admin_key_file = \"admin.key\"\n";

#[test]
fn with_an_admin_key_the_cluster_key_neither_changes_nor_reads_a_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = WebSite::start("admin-key", agents(), "")?;
    let scene = &site.scene;
    let protected = draft_with_key(scene)?;
    for node in 0..2 {
        run(scene, node, &["key", "generate", &file(scene, node, "admin.key").to_string_lossy()])?;
    }
    refused(scene, 0, &["config", "apply", "--yes", &protected], 3, "admin keys of the nodes differ")?;
    fs::copy(file(scene, 0, "admin.key"), file(scene, 1, "admin.key"))?;
    apply(scene, 0, &[&protected, &site.carry("list", "old")?])?;
    apply(scene, 1, &[&site.carry("list", "new")?])?;
    run(scene, 1, &["key", "rotate"])?;
    for command in [
        &["config", "apply", "--yes"][..],
        &["config", "rollback", "--yes"],
        &["key", "rotate"],
        &["member", "remove", "lb1"],
    ] {
        refused(scene, ARBITER, command, 3, "needs the admin key")?;
    }

    // The arbiter's own checks do not count, so it gets a configuration without the setting.
    let (arbiter, node) = (member(scene, ARBITER), member(scene, 0).id);
    let history =
        Baton::request(&scene.lab, &arbiter, &json!({ "request": "revisions" }))?["record"]["history"].clone();
    Baton::edit_one(&scene.lab, &arbiter, SETTING, "")?;
    run(scene, ARBITER, &["reload"])?;
    let read = json!({ "request": "member", "member": node, "ask": { "capture": {} } });
    let response = Baton::request(&scene.lab, &arbiter, &read)?.to_string();
    ensure!(response.contains("only with the admin key"), "{response}");
    // It commits the configuration from before the key, with the signatures of another revision.
    let mut forged = history[1].clone();
    (forged["number"], forged["bundle"]) = (json!(3), history[0]["previous"].clone());
    let stored = format!("data/revisions/{}", forged["bundle"].as_str().context("no bundle")?);
    fs::copy(file(scene, 0, &stored), file(scene, ARBITER, &stored))?;
    let response =
        Baton::request(&scene.lab, &arbiter, &json!({ "request": "revise", "entry": { "commit": forged } }))?;
    ensure!(response["response"] == "done", "{response}");
    wait_for_text(scene, 0, &["config", "history"], "revert of revision 3")?;
    for node in 0..2 {
        ensure!(configuration(scene, node)?.contains(SETTING) && fs::read(file(scene, node, "etc/list"))? == b"new");
    }
    apply(scene, 0, &[&site.carry("list", "newer")?])?;
    ensure!(site.scene.system.logs().contains("not signed"));
    Ok(())
}

/// Starts a cluster whose nodes have an admin key.
fn protected_site() -> Result<WebSite> {
    let site = WebSite::start("admin-key", agents(), "")?;
    let scene = &site.scene;
    run(scene, 0, &["key", "generate", &file(scene, 0, "admin.key").to_string_lossy()])?;
    fs::copy(file(scene, 0, "admin.key"), file(scene, 1, "admin.key"))?;
    apply(scene, 0, &[&draft_with_key(scene)?])?;
    Ok(site)
}

fn draft_with_key(scene: &Scene) -> Result<String> {
    draft(scene, "new.toml", |text| text.replace("[cluster]\n", &format!("[cluster]\n{SETTING}")))
}

#[test]
fn an_arbiter_cannot_retire_a_node_by_editing_its_own_file() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = protected_site()?;
    let scene = &mut site.scene;
    let standby = 1 - scene.wait_until_steady(TIMEOUT)?;
    let arbiter = member(scene, ARBITER);
    let original = configuration(scene, ARBITER)?;
    Baton::edit_one(&scene.lab, &arbiter, SETTING, "")?;
    run(scene, ARBITER, &["reload"])?;
    scene.system.kill(standby)?;
    wait_for_text(scene, ARBITER, &["status"], "2/3 members online")?;
    let name = member(scene, standby).name;
    refused(scene, ARBITER, &["member", "replace", &name, "--timeout=3s"], 3, "only with the admin key")?;

    scene.system.start(&scene.lab)?;
    wait_for_text(scene, standby, &["status"], "3/3 members online")?;
    fs::write(file(scene, ARBITER, "baton.toml"), original)?;
    run(scene, ARBITER, &["reload"])?;
    scene.wait_until_steady(TIMEOUT).map(drop)
}

#[test]
fn the_status_reports_an_admin_key_that_is_missing_wrong_or_exposed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = protected_site()?;
    let scene = &site.scene;
    let key = file(scene, 1, "admin.key");
    fs::remove_file(&key)?;
    wait_for_text(scene, 1, &["status"], "the admin key is unusable")?;
    run(scene, 1, &["key", "generate", &key.to_string_lossy()])?;
    wait_for_text(scene, 1, &["status"], "the admin key differs")?;
    fs::copy(file(scene, 0, "admin.key"), &key)?;
    wait_for_text(scene, 1, &["status"], "Health: OK")?;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644))?;
    wait_for_text(scene, 1, &["status"], "the admin key is unusable")
}
