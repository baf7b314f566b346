//! `baton config apply` and the commands around it.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    scene::Scene,
    topology::{Spec, VIP4, VIP6},
    wait,
};
use serde_json::Value;

use super::{
    ARBITER, TIMEOUT, agents, configuration, draft, file, member, refused, run, spawn, start, succeeds,
    wait_for_output, with_proxy_load,
};

const LEASE: &str = "lease = \"1500ms\"";

fn vip(host: u8) -> String {
    let [a, b, c, _] = VIP4.octets();
    format!("{a}.{b}.{c}.{host}")
}

fn with_vip(text: &str, host: u8) -> String {
    text.replacen("[[group.vip]]", &format!("[[group.vip]]\naddress = \"{}/24\"\n\n[[group.vip]]", vip(host)), 1)
}

fn with_lease(scene: &Scene, milliseconds: u32) -> Result<String> {
    let is_other = |line: &str| !line.starts_with("lease = ");
    let lease = format!("lease = \"{milliseconds}ms\"");
    draft(scene, &format!("{milliseconds}.toml"), |text| {
        text.lines().map(|line| format!("{}\n", if is_other(line) { line } else { &lease })).collect()
    })
}

/// Waits until all agents run the same configuration, and all files have or lack a text.
fn wait_until_all(scene: &mut Scene, text: &str, expected: bool) -> Result<()> {
    wait::until(TIMEOUT, &format!("`{text}` to be {expected} everywhere"), || {
        let Ok(history) = run(scene, 0, &["config", "history"]) else { return Ok(false) };
        let files = (0..3).map(|member| configuration(scene, member)).collect::<Result<Vec<_>>>()?;
        Ok(files.iter().all(|file| file.contains(text) == expected) && !history.contains("not installed"))
    })?;
    scene.wait_until_steady(TIMEOUT).map(drop)
}

fn wait_for_ping(scene: &Scene, host: u8, expected: bool) -> Result<()> {
    wait::until(TIMEOUT, "the VIP to come or go", || {
        Ok(scene.client()?.command("ping").args(["-c1", "-W1", &vip(host)]).output()?.status.success() == expected)
    })
}

#[test]
fn one_edit_adds_a_vip_and_a_rollback_removes_it() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start(Spec::standard("apply"), agents())?;
    with_proxy_load(&mut scene, |scene| {
        // The arbiter keeps its local section in a file of its own.
        let text = configuration(scene, ARBITER)?;
        let (this, end) = (text.find("[this]").context("no [this]")?, text.find("[[voter]]").context("no [[voter]]")?);
        fs::write(file(scene, ARBITER, "baton.local.toml"), &text[this..end])?;
        fs::write(file(scene, ARBITER, "baton.toml"), text.replace(&text[this..end], ""))?;

        fs::write(file(scene, 0, "baton.toml"), with_vip(&configuration(scene, 0)?, 77))?;
        ensure!(run(scene, 0, &["config", "diff"])?.contains(&format!("+address = \"{}/24\"", vip(77))));
        let preview: Value = serde_json::from_str(&run(scene, 0, &["config", "apply", "--dry-run", "--json"])?)?;
        ensure!(
            preview["effects"][0]["breaks_connections"] == false && preview["validated_by"][2].is_string(),
            "{preview}"
        );
        refused(scene, 0, &["config", "apply"], 2, "--yes")?;
        ensure!(!configuration(scene, 1)?.contains(&vip(77)), "a preview has changed a file");

        let output = run(scene, 0, &["config", "apply", "--yes", "-m", "a second address"])?;
        ensure!(output.contains("no connection breaks") && output.matches("is in effect").count() == 3, "{output}");
        wait_for_ping(scene, 77, true)?;
        ensure!(
            configuration(scene, 1)?.contains("[this]\nname = \"lb2\"")
                && !configuration(scene, ARBITER)?.contains("[this]")
        );
        ensure!(run(scene, 1, &["config", "apply", "--yes"])?.contains("already have"));
        ensure!(run(scene, ARBITER, &["config", "history"])?.contains("on lb1: a second address"));
        ensure!(run(scene, ARBITER, &["config", "diff", "1"])?.contains(&vip(77)));

        let output = run(scene, 1, &["config", "rollback", "--yes"])?;
        ensure!(output.contains("is removed from web (connections break)"), "{output}");
        wait_for_ping(scene, 77, false)?;
        wait_until_all(scene, &vip(77), false)?;

        let trial = draft(scene, "trial.toml", |text| with_vip(text, 78))?;
        run(scene, 0, &["config", "apply", &trial, "--yes", "--try", "10m"])?;
        refused(scene, 1, &["config", "rollback", "1", "--yes"], 3, "is on trial")?;
        run(scene, 1, &["config", "rollback", "--yes"])?;
        wait_until_all(scene, &vip(78), false)?;
        succeeds(&mut spawn(scene, 0, &["config", "apply", &trial, "--yes", "--try", "5s"])?)?;
        wait::until(TIMEOUT, "the revert", || Ok(run(scene, 0, &["config", "history"])?.contains("not confirmed")))?;
        wait_until_all(scene, &vip(78), false)?;
        refused(scene, 0, &["config", "rollback", "--yes"], 3, "has already been reverted")?;
        ensure!(!run(scene, 0, &["config", "history"])?.contains("(on trial)"));
        run(scene, 0, &["config", "apply", &trial, "--yes", "--try", "10m"])?;
        run(scene, ARBITER, &["config", "confirm"])?;
        wait_for_ping(scene, 78, true)
    })
}

#[test]
fn a_refusal_by_any_member_changes_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, _) = start(Spec::standard("refusals"), agents())?;
    let before = configuration(&scene, 1)?;
    let apply = |change: &dyn Fn(&str) -> String, code, message| {
        refused(&scene, 0, &["config", "apply", "--yes", &draft(&scene, "draft.toml", change)?], code, message)
    };
    apply(&|text| text.replace("[[group]]", "[[group]]\nstickyness = 1"), 2, "stickiness")?;
    apply(&|text| text.replace("port = 7420", "port = 7430"), 3, "a reload cannot change `port`")?;
    // Only the first node has this interface.
    member(&scene, 0).ns.ip("link add extra0 type veth peer name extra1\n")?;
    apply(&|text| text.replace("[\"front0\"]", "[\"front0\", \"extra0\"]"), 3, "lb2: ")?;
    for (setting, message) in [("", "arb: it does not accept changes"), ("managed_by = \"Salt\"", "managed by Salt")] {
        let text = configuration(&scene, ARBITER)?.replace("accept_changes = true\n", "");
        fs::write(file(&scene, ARBITER, "baton.toml"), text.replace("[this]\n", &format!("[this]\n{setting}\n")))?;
        run(&scene, ARBITER, &["reload"])?;
        apply(&|text| with_vip(text, 77), 3, message)?;
        refused(&scene, 0, &["key", "rotate"], 3, message)?;
    }
    ensure!(
        configuration(&scene, 1)? == before && run(&scene, 0, &["config", "history"])?.starts_with("no configuration")
    );
    Ok(())
}

#[test]
fn an_edit_that_was_not_applied_is_neither_activated_nor_overwritten_silently() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, owner) = start(Spec::standard("pending-edit"), agents())?;
    let other = draft(&scene, "other.toml", |text| with_vip(text, 78))?;
    let preview = |member| run(&scene, member, &["config", "apply", "--dry-run", &other]);
    ensure!(!preview(0)?.contains("warning"));
    let edited = configuration(&scene, owner)?.replace(&VIP4.to_string(), &vip(77));
    fs::write(file(&scene, owner, "baton.toml"), edited.replace(&VIP6.to_string(), "2001:db8::77"))?;
    run(&scene, owner, &["key", "rotate"])?;
    ensure!(run(&scene, owner, &["config", "diff"])?.contains(&vip(77)), "the edit was loaded or lost");
    ensure!(preview(ARBITER)?.contains(&format!("overwrites an edit on {}", member(&scene, owner).name)));
    Baton::edit_one(&scene.lab, &member(&scene, ARBITER), "[this]\n", "[this]\nmax_concurrent_starts = 3\n")?;
    ensure!(preview(ARBITER)?.contains("does not apply the edit of [this]"));

    // Once the owner alone has loaded its edit, it serves neither the old VIPs nor the new ones.
    run(&scene, owner, &["reload"])?;
    (0..3).try_for_each(|position| {
        wait::until(TIMEOUT, "the outage to be reported", || {
            let status =
                Baton::build_command(&scene.lab, &member(&scene, position), &["status", "--json"])?.output()?;
            Ok(serde_json::from_slice::<Value>(&status.stdout)?["health"]["groups"][0]["state"] == "unreachable")
        })
    })
}

/// A new lease makes each agent restart in place.
#[test]
fn the_members_finish_without_the_command_and_concurrent_commands_do_not_mix() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start(Spec::standard("interrupted"), agents())?;
    with_proxy_load(&mut scene, |scene| {
        for (lease, step) in [(1_600, "committed"), (1_700, "is in effect")] {
            let mut command = spawn(scene, 0, &["config", "apply", "--yes", &with_lease(scene, lease)?])?;
            wait_for_output(&mut command, step)?;
            command.kill()?;
            wait_until_all(scene, &format!("{lease}ms"), true)?;
        }
        let drafts = [77, 78].map(|host| draft(scene, &format!("{host}.toml"), |text| with_vip(text, host)));
        let mut commands = Vec::new();
        for (member, draft) in drafts.into_iter().enumerate() {
            commands.push(spawn(scene, member, &["config", "apply", "--yes", &draft?])?);
        }
        ensure!(commands.iter_mut().map(succeeds).collect::<Result<Vec<_>>>()?.contains(&true));
        let has_first = configuration(scene, 0)?.contains(&vip(77));
        wait_until_all(scene, &vip(77), has_first)?;
        wait_until_all(scene, &vip(78), !has_first)
    })
}

#[test]
fn a_member_that_was_down_catches_up_unless_the_files_were_edited_since() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("catch-up"), agents())?;
    let (standby, carried) = (1 - owner, scene.lab.dir().path().join("carried"));
    with_proxy_load(&mut scene, |scene| {
        scene.system.kill(standby)?;
        let apply = |scene: &Scene, host, extra: &[&str]| {
            wait::until(TIMEOUT, "the member to be down", || {
                Ok(run(scene, owner, &["member", "list"])?.contains("unreachable"))
            })?;
            fs::write(file(scene, owner, "baton.toml"), with_vip(&configuration(scene, owner)?, host))?;
            run(scene, owner, &[&["config", "apply", "--yes"], extra].concat())
        };
        fs::write(file(scene, owner, "source"), "text")?;
        let output = apply(
            scene,
            77,
            &["--file", &format!("{}={}", carried.display(), file(scene, owner, "source").display())],
        )?;
        ensure!(output.contains("catches up when it returns"), "{output}");
        apply(scene, 78, &[])?;
        // Only the returning member writes the file again.
        fs::remove_file(&carried)?;
        scene.system.start(&scene.lab)?;
        wait_until_all(scene, &vip(78), true)?;
        ensure!(fs::read_to_string(&carried)? == "text");

        scene.system.kill(standby)?;
        apply(scene, 79, &[])?;
        let edited = format!("address = \"{}/24\"", vip(80));
        Baton::edit(&scene.lab, |_, text| match text.contains(&vip(79)) {
            true => text.replace(&vip(79), &vip(80)),
            false => with_vip(text, 80),
        })?;
        [ARBITER, owner].iter().try_for_each(|member| run(scene, *member, &["reload"]).map(drop))?;
        scene.system.start(&scene.lab)?;
        wait_until_all(scene, &edited, true)
    })
}

#[test]
fn all_return_to_the_old_configuration_if_a_member_dies_or_cannot_write() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("revert"), agents())?;
    with_proxy_load(&mut scene, |scene| {
        // The owner is the last to install, and cannot save the file that it replaces.
        let backup = file(scene, owner, "baton.toml.old");
        fs::create_dir(&backup)?;
        let new = draft(scene, "new.toml", |text| with_vip(text, 77))?;
        refused(scene, ARBITER, &["config", "apply", "--yes", &new], 1, "returned to the previous configuration")?;
        wait_until_all(scene, &vip(77), false)?;
        fs::remove_dir(&backup)?;

        let mut command =
            spawn(scene, ARBITER, &["config", "apply", "--yes", "--settle=1m", &with_lease(scene, 1_600)?])?;
        wait::until(TIMEOUT, "the standby's turn", || Ok(configuration(scene, 1 - owner)?.contains("1600ms")))?;
        scene.system.kill(1 - owner)?;
        ensure!(
            !succeeds(&mut command)? && command.output().contains("went down during the change"),
            "{}",
            command.output()
        );

        scene.system.start(&scene.lab)?;
        wait_until_all(scene, LEASE, true)
    })
}

#[test]
fn an_edit_is_applied_from_the_editor_and_no_edit_is_lost() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, _) = start(Spec::standard("edit"), agents())?;
    let edit = |setting: &str| {
        let mut command =
            Baton::build_command(&scene.lab, &member(&scene, 0), &["config", "edit", "--yes", "--settle=1ms"])?;
        let output = command.env("VISUAL", format!("sed -i '/^name = \"web\"/a {setting}'")).output()?;
        anyhow::Ok((output.status.code(), String::from_utf8(output.stderr)?))
    };
    let (code, errors) = edit("stickyness = 7")?;
    ensure!(code == Some(2) && saved_edit(&errors)?.contains("stickyness"), "{errors}");

    let mut command = Baton::build_command(&scene.lab, &member(&scene, 0), &["config", "edit", "--yes"])?;
    let output = command.env("VISUAL", r#"printf '[[this.alert]]\nurl = "http://127.0.0.1:9/"\n' >>"#).output()?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(2) && errors.contains("`baton reload`"), "{errors}");
    ensure!(saved_edit(&errors)?.contains("[[this.alert]]"), "{errors}");

    let unfinished = file(&scene, 1, "baton.toml");
    fs::write(&unfinished, configuration(&scene, 1)? + "half = [")?;
    let (code, errors) = edit("stickiness = 7")?;
    ensure!(code == Some(0) && configuration(&scene, 1)?.contains("stickiness = 7"), "{errors}");
    ensure!(
        fs::read_to_string(file(&scene, 1, "data/edits/1").join(unfinished.strip_prefix("/")?))?.ends_with("half = [")
    );
    Ok(())
}

/// Reads the file that a failed `baton config edit` names.
fn saved_edit(errors: &str) -> Result<String> {
    let (_, rest) = errors.split_once("`baton config apply ").context("no saved edit")?;
    let (path, _) = rest.split_once('`').context("no saved edit")?;
    Ok(fs::read_to_string(path)?)
}
