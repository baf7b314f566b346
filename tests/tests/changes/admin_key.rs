//! A cluster whose nodes accept changes only from each other.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, web_site::WebSite};
use serde_json::json;

use super::{ARBITER, agents, apply, configuration, draft, file, member, refused, run, wait_for_text};

#[test]
fn with_an_admin_key_the_cluster_key_neither_changes_nor_reads_a_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = WebSite::start("admin-key", agents(), "")?;
    let (scene, setting) = (&site.scene, "admin_key_file = \"admin.key\"\n");
    let protected = draft(scene, "new.toml", |text| text.replace("[cluster]\n", &format!("[cluster]\n{setting}")))?;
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
    Baton::edit_one(&scene.lab, &arbiter, setting, "")?;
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
        ensure!(configuration(scene, node)?.contains(setting) && fs::read(file(scene, node, "etc/list"))? == b"new");
    }
    apply(scene, 0, &[&site.carry("list", "newer")?])?;
    ensure!(site.scene.system.logs().contains("not signed"));
    Ok(())
}
