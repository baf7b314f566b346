//! Changes that are valid and break the service.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
};

use anyhow::{Result, ensure};
use baton_lab::{
    lock::Exclusive,
    scene::Scene,
    wait,
    web_site::{NODE_CHECK, OWNER_CHECK, WebSite, page_rule},
};

use super::{
    ARBITER, TIMEOUT, agents, apply, configuration, draft, file, member, refused, run, spawn, succeeds,
    wait_for_output, wait_for_text,
};

fn reverted(scene: &Scene, change: &[&str], cause: &str) -> Result<()> {
    refused(scene, ARBITER, &[&["config", "apply", "--yes"], change].concat(), 1, cause)?;
    wait_for_text(scene, ARBITER, &["status"], "Health: OK")
}

#[test]
fn a_change_that_fails_on_the_standby_never_reaches_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-standby", agents(), NODE_CHECK)?;
    let (scene, cause) = (&site.scene, format!("it failed on {}: web/", member(&site.scene, 1 - site.owner).name));
    let change_times = || {
        ["baton.toml", "etc/haproxy.cfg"]
            .map(|name| fs::metadata(file(scene, site.owner, name)).map(|file| file.ctime()).ok())
    };
    let before = change_times();
    let ((), visits) = site.visit(|| {
        reverted(scene, &[&draft(scene, "port.toml", |text| text.replace(":80/", ":81/"))?], &cause)?;
        reverted(scene, &[&site.carry_rules("")?, &site.carry("new.map", "")?], &cause)?;
        let dead_server = format!("{}\nbackend dead\n  server one 127.0.0.1:1 check", page_rule("first"));
        reverted(scene, &[&site.carry_rules(&dead_server)?], "0 of 1 servers up")
    })?;
    ensure!(visits.failures == 0 && change_times() == before, "{visits:?}");
    ensure!(!file(scene, 1 - site.owner, "etc/new.map").exists());
    Ok(())
}

#[test]
fn a_revert_undoes_an_edit_in_place_that_its_node_has_never_installed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-in-place", agents(), NODE_CHECK)?;
    let edited = file(&site.scene, site.owner, "etc/haproxy.cfg");
    let original = fs::read_to_string(&edited)?;
    fs::write(&edited, original.replace(&page_rule("first"), ""))?;
    let change = format!("--file={}", site.path("haproxy.cfg"));
    refused(&site.scene, site.owner, &["config", "apply", "--yes", &change], 1, "it failed on")?;
    wait::until(TIMEOUT, "the original file", || Ok(fs::read_to_string(&edited)? == original))
}

/// The group fails over to the standby, where its start waits for the same check.
#[test]
fn a_change_that_fails_only_on_the_owner_is_undone_without_its_command() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-owner", agents(), &format!("{OWNER_CHECK}start_timeout = \"10m\"\n"))?;
    let mut command = spawn(&site.scene, 0, &["config", "apply", "--yes", "--settle=1s", &site.carry_rules("")?])?;
    wait_for_output(&mut command, "committed")?;
    command.kill()?;
    wait_for_text(&site.scene, ARBITER, &["config", "history"], "revert of revision 1: it failed on")?;
    site.wait_for_page("first")?;
    wait_for_text(&site.scene, ARBITER, &["status"], "Health: OK")?;
    // A new check that never passes does not interrupt the running group.
    let typo = draft(&site.scene, "port.toml", |text| text.replace(":80/", ":81/"))?;
    let ((), visits) = site.visit(|| reverted(&site.scene, &[&typo], "a check to pass"))?;
    ensure!(visits.failures == 0, "{visits:?}");
    Ok(())
}

#[test]
fn a_revert_stops_the_services_that_the_change_has_started() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-service", agents(), "")?;
    let (scene, marker) = (&site.scene, site.path("running"));
    let script = format!(
        "#!/bin/sh\ncase $1 in start) touch {marker} ;; stop) rm -f {marker} ;; *) [ -e {marker} ] || exit 7 ;; esac\n"
    );
    let section = format!("[[group.resource]]\nname = \"app\"\nkind = \"script\"\ncommand = '{}'\n", site.path("app"));
    let (new, option) =
        (draft(scene, "new.toml", |text| format!("{text}\n{section}"))?, format!("--file={}", site.path("app")));
    let write = |position, text: &str| {
        fs::write(file(scene, position, "etc/app"), text)
            .and_then(|()| fs::set_permissions(file(scene, position, "etc/app"), fs::Permissions::from_mode(0o755)))
    };
    let is_running = || (0..2).any(|node| file(scene, node, "etc/running").exists());
    let ((), visits) = site.visit(|| {
        write(0, &script)?;
        apply(scene, 0, &[&new, &option, "--try=10m"])?;
        ensure!(is_running());
        run(scene, 0, &["config", "rollback", "--yes"]).map(drop)
    })?;
    ensure!(visits.failures == 0 && !is_running(), "{visits:?}");

    write(ARBITER, &script.replace(" ;; stop", "; exit 1 ;; stop"))?;
    reverted(scene, &[&new, &option], "web/app")?;
    ensure!(!is_running());
    site.wait_for_page("first")
}

#[test]
fn what_was_broken_before_blocks_neither_another_change_nor_its_repair() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-repair", agents(), NODE_CHECK)?;
    apply(&site.scene, 0, &["--force", &site.carry_rules("")?])?;
    wait_for_text(&site.scene, 0, &["status"], "Health: DOWN")?;
    apply(&site.scene, 0, &[&site.carry("unrelated", "")?])?;
    let mut slow = spawn(&site.scene, 1, &["config", "apply", "--yes", "--settle=1h", &site.carry("slow", "")?])?;
    wait_for_output(&mut slow, "committed")?;
    apply(&site.scene, 0, &["--force", &site.carry_rules(&page_rule("repaired"))?])?;
    ensure!(!succeeds(&mut slow)? && slow.output().contains("superseded"), "{}", slow.output());
    site.wait_for_page("repaired")
}

#[test]
fn a_member_that_is_cut_off_restores_its_files_alone() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("gate-cut-off", agents(), "")?;
    let (scene, standby) = (&site.scene, 1 - site.owner);
    // A new lease makes the agent restart in place, so it has to rejoin.
    let new = draft(scene, "new.toml", |text| text.replace("1500ms", "1600ms"))?;
    let mut command =
        spawn(scene, site.owner, &["config", "apply", "--yes", "--settle=1h", &new, &site.carry("new.map", "")?])?;
    let has_change = || {
        Ok::<_, anyhow::Error>([
            configuration(scene, standby)?.contains("1600ms"),
            file(scene, standby, "etc/new.map").exists(),
        ])
    };
    wait::until(TIMEOUT, "the standby's turn", || Ok(has_change()? == [true; 2]))?;
    let set_links =
        |state| (0..2).try_for_each(|link| member(scene, standby).ns.ip(&format!("link set bp{link} {state}")));
    set_links("down")?;
    wait::until(TIMEOUT, "the previous files", || Ok(has_change()? == [false; 2]))?;
    ensure!(!succeeds(&mut command)?, "{}", command.output());
    set_links("up")?;
    wait_for_text(scene, standby, &["status"], "Health: OK")
}
