//! Managed files: their contents, their permissions, and who may see them.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    scene::Scene,
    wait,
    web_site::{NODE_CHECK, WebSite, page_rule},
};

use super::{
    ARBITER, TIMEOUT, agents, apply, configuration, draft, file, member, refused, run, spawn, succeeds,
    wait_for_output, wait_for_text,
};

#[test]
fn files_refer_to_each_other_and_are_validated_reloaded_and_rolled_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("files", agents(), NODE_CHECK)?;
    let scene = &site.scene;
    refused(scene, 0, &["config", "apply", "--yes", &site.carry_rules("nonsense")?], 3, "HAProxy rejected")?;
    let ((), visits) = site.visit(|| {
        let rules = site.carry_rules(&page_rule(&format!("%[path,map({})]", site.path("maps/words"))))?;
        let output = apply(scene, 0, &[&rules, &site.carry("maps/words", "/ second\n")?])?;
        ensure!(output.contains("+/ second") && output.contains("web/haproxy is reloaded"), "{output}");
        site.wait_for_page("second")?;
        apply(scene, 1, &[&site.carry("maps/words", "/ third\n")?])?;
        site.wait_for_page("third")?;
        run(scene, ARBITER, &["config", "rollback", "1", "--yes", "--settle=1ms"])?;
        site.wait_for_page("second")
    })?;
    ensure!(visits.failures == 0, "{visits:?}");
    Ok(())
}

#[test]
fn a_secret_keeps_its_permissions_and_reaches_neither_the_output_nor_the_arbiter() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = WebSite::start("secret", agents(), "")?;
    let (scene, secret) = (&site.scene, "correct-horse-battery");
    fs::write(file(scene, 0, "etc/list"), secret)?;
    fs::set_permissions(file(scene, 0, "etc/list"), fs::Permissions::from_mode(0o640))?;
    chown(file(scene, 0, "etc/list"), Some(65_534), Some(4_321))?;
    let mut options: Vec<String> =
        (0..150).map(|byte| site.carry(&format!("many/{byte}"), [0xff, byte])).collect::<Result<_>>()?;
    options.push(format!("--file={}", site.path("list")));
    let mut output = apply(scene, 0, &Vec::from_iter(options.iter().map(String::as_str)))?;
    for position in [1, ARBITER] {
        output += &run(scene, position, &["config", "diff", "1"])?;
    }
    ensure!(!output.contains(secret), "{output}");
    let copy = fs::metadata(file(scene, 1, "etc/list"))?;
    ensure!((copy.uid(), copy.gid(), copy.mode() & 0o777) == (65_534, 4_321, 0o640));
    ensure!(fs::read(file(scene, 1, "etc/many/149"))? == [0xff, 149]);
    for (position, has_secret) in [(1, true), (ARBITER, false)] {
        let dirs = ["data", "etc"].map(|dir| file(scene, position, dir));
        ensure!(Command::new("grep").args(["-rqs", secret]).args(dirs).status()?.success() == has_secret);
    }
    Ok(())
}

#[test]
fn an_absent_or_empty_node_catches_up_and_a_local_edit_is_reported() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = WebSite::start("reconcile", agents(), "")?;
    let (owner, standby) = (site.owner, 1 - site.owner);
    let (map, name) = (file(&site.scene, standby, "etc/map"), member(&site.scene, standby).name);
    let kill = |scene: &mut Scene| {
        scene.system.kill(standby).and_then(|()| wait_for_text(scene, owner, &["member", "list"], "unreachable"))
    };
    kill(&mut site.scene)?;
    apply(&site.scene, owner, &[&site.carry("map", "early")?])?;
    for round in 0..30 {
        apply(&site.scene, owner, &[&site.carry("list", [round])?])?;
    }
    site.scene.system.start(&site.scene.lab)?;
    wait::until(TIMEOUT, "the early file", || Ok(map.exists()))?;

    // Not even a half-finished edit blocks a replacement.
    kill(&mut site.scene)?;
    fs::remove_dir_all(file(&site.scene, standby, "data"))?;
    fs::write(&map, "from the image")?;
    let valid = configuration(&site.scene, owner)?;
    fs::write(file(&site.scene, owner, "baton.toml"), valid.clone() + "half = [")?;
    let mut command = spawn(&site.scene, owner, &["member", "replace", &name])?;
    wait_for_output(&mut command, "baton cluster join ")?;
    site.scene.system.start(&site.scene.lab)?;
    ensure!(succeeds(&mut command)? && fs::read(&map)? == b"early", "{}", command.output());
    fs::write(file(&site.scene, owner, "baton.toml"), valid)?;

    fs::write(&map, "edited")?;
    wait_for_text(
        &site.scene,
        ARBITER,
        &["status", "--json"],
        &format!("{name} has another version of {}", site.path("map")),
    )?;
    apply(&site.scene, owner, &[&site.carry("list", "unrelated")?])?;
    apply(&site.scene, owner, &["--forget", &site.path("map")])?;
    ensure!(fs::read(&map)? == b"edited");
    wait_for_text(&site.scene, ARBITER, &["status"], "Health: OK")
}

#[test]
fn a_rollback_does_not_give_a_new_machine_the_files_of_the_old_one() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = WebSite::start("new-machine", agents(), "")?;
    let (owner, standby) = (site.owner, 1 - site.owner);
    let (map, name) = (file(&site.scene, standby, "etc/map"), member(&site.scene, standby).name);
    fs::write(&map, "old machine")?;
    apply(&site.scene, owner, &[&site.carry("map", "change")?])?;
    run(&site.scene, owner, &["config", "rollback", "--yes", "--settle=1ms"])?;
    ensure!(fs::read(&map)? == b"old machine");

    site.scene.system.kill(standby)?;
    wait_for_text(&site.scene, owner, &["member", "list"], "unreachable")?;
    fs::remove_dir_all(file(&site.scene, standby, "data"))?;
    fs::write(&map, "new machine")?;
    let mut command = spawn(&site.scene, owner, &["member", "replace", &name])?;
    wait_for_output(&mut command, "baton cluster join ")?;
    site.scene.system.start(&site.scene.lab)?;
    ensure!(succeeds(&mut command)?, "{}", command.output());
    wait_for_text(&site.scene, ARBITER, &["status"], "Health: OK")?;
    let contents = fs::read_to_string(&map)?;
    ensure!(contents == "new machine", "the file contains {contents:?}");
    Ok(())
}

#[test]
fn a_kind_from_outside_the_registry_validates_and_reloads_its_files() -> Result<()> {
    let _lock = Exclusive::take()?;
    let binary = Baton::profile_dir().context("the test was not built by cargo")?.join("examples/banner_kind");
    let site = WebSite::start("own-kind", agents().with_initial_binary(binary.clone()), "")?;
    let section = format!("[[group.resource]]\nname = \"motd\"\nkind = \"banner\"\ndir = '{}'\n", site.path(""));
    let new = draft(&site.scene, "new.toml", |text| format!("{text}\n{section}"))?;
    for (text, message, published) in
        [("one", "is added", "one"), ("a\nb", "must have one line", "one"), ("two", "web/motd is reloaded", "two")]
    {
        let mut command = member(&site.scene, 0).ns.command(&binary);
        command.arg("--config").arg(file(&site.scene, 0, "baton.toml"));
        let output = command
            .args(["config", "apply", "--yes", "--settle=1ms", &new, &site.carry("banner.in", text)?])
            .output()?;
        let output = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.contains(message)
                && fs::read_to_string(file(&site.scene, site.owner, "etc/banner")).is_ok_and(|text| text == published),
            "{output}"
        );
    }
    Ok(())
}
