//! `baton config apply` and the commands around it.

use std::{fs, process::Command};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::Baton,
    load::{proxy, stage::Stage},
    lock::Exclusive,
    topology::{Spec, VIP4, VIP6},
    wait,
};
use serde_json::Value;

use super::{
    TIMEOUT, agents, configuration, file, member, refused, run, spawn, start, succeeds, wait_for_output,
    with_proxy_load,
};

const ARBITER: usize = 2;
const LEASE: &str = "lease = \"1500ms\"";

fn vip(host: u8) -> String {
    let [a, b, c, _] = VIP4.octets();
    format!("{a}.{b}.{c}.{host}")
}

fn with_vip(text: &str, host: u8) -> String {
    text.replacen("[[group.vip]]", &format!("[[group.vip]]\naddress = \"{}/24\"\n\n[[group.vip]]", vip(host)), 1)
}

/// Writes a changed copy of the first node's file, and returns its path.
fn draft(stage: &Stage, name: &str, change: impl Fn(&str) -> String) -> Result<String> {
    let path = stage.lab.dir().path().join(name);
    fs::write(&path, change(&configuration(stage, 0)?))?;
    Ok(path.display().to_string())
}

fn with_lease(stage: &Stage, milliseconds: u32) -> Result<String> {
    let is_other = |line: &str| !line.starts_with("lease = ");
    let lease = format!("lease = \"{milliseconds}ms\"");
    draft(stage, &format!("{milliseconds}.toml"), |text| {
        text.lines().map(|line| format!("{}\n", if is_other(line) { line } else { &lease })).collect()
    })
}

/// Waits until all agents run the same configuration, and all files have or lack a text.
fn wait_until_all(stage: &mut Stage, text: &str, expected: bool) -> Result<()> {
    wait::until(TIMEOUT, &format!("`{text}` to be {expected} everywhere"), || {
        let Ok(history) = run(stage, 0, &["config", "history"]) else { return Ok(false) };
        let files = (0..3).map(|member| configuration(stage, member)).collect::<Result<Vec<_>>>()?;
        Ok(files.iter().all(|file| file.contains(text) == expected) && !history.contains("not installed"))
    })?;
    stage.wait_until_steady(TIMEOUT).map(drop)
}

fn wait_for_ping(stage: &Stage, host: u8, expected: bool) -> Result<()> {
    wait::until(TIMEOUT, "the VIP to come or go", || {
        Ok(stage.client()?.command("ping").args(["-c1", "-W1", &vip(host)]).output()?.status.success() == expected)
    })
}

#[test]
fn one_edit_adds_a_vip_and_a_rollback_removes_it() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, _) = start(Spec::standard("apply"), agents())?;
    with_proxy_load(&mut stage, |stage| {
        // The arbiter keeps its local section in a file of its own.
        let text = configuration(stage, ARBITER)?;
        let (this, end) = (text.find("[this]").context("no [this]")?, text.find("[[voter]]").context("no [[voter]]")?);
        fs::write(file(stage, ARBITER, "baton.local.toml"), &text[this..end])?;
        fs::write(file(stage, ARBITER, "baton.toml"), text.replace(&text[this..end], ""))?;

        fs::write(file(stage, 0, "baton.toml"), with_vip(&configuration(stage, 0)?, 77))?;
        ensure!(run(stage, 0, &["config", "diff"])?.contains(&format!("+address = \"{}/24\"", vip(77))));
        let preview: Value = serde_json::from_str(&run(stage, 0, &["config", "apply", "--dry-run", "--json"])?)?;
        ensure!(
            preview["effects"][0]["breaks_connections"] == false && preview["validated_by"][2].is_string(),
            "{preview}"
        );
        refused(stage, 0, &["config", "apply"], 2, "--yes")?;
        ensure!(!configuration(stage, 1)?.contains(&vip(77)), "a preview has changed a file");

        let output = run(stage, 0, &["config", "apply", "--yes", "-m", "a second address"])?;
        ensure!(output.contains("no connection breaks") && output.matches("is in effect").count() == 3, "{output}");
        wait_for_ping(stage, 77, true)?;
        ensure!(
            configuration(stage, 1)?.contains("[this]\nname = \"lb2\"")
                && !configuration(stage, ARBITER)?.contains("[this]")
        );
        ensure!(run(stage, 1, &["config", "apply", "--yes"])?.contains("already have"));
        ensure!(run(stage, ARBITER, &["config", "history"])?.contains("on lb1: a second address"));
        ensure!(run(stage, ARBITER, &["config", "diff", "1"])?.contains(&vip(77)));

        let output = run(stage, 1, &["config", "rollback", "--yes"])?;
        ensure!(output.contains("is removed from web (connections break)"), "{output}");
        wait_for_ping(stage, 77, false)?;
        wait_until_all(stage, &vip(77), false)?;

        let trial = draft(stage, "trial.toml", |text| with_vip(text, 78))?;
        run(stage, 0, &["config", "apply", &trial, "--yes", "--try", "10m"])?;
        refused(stage, 1, &["config", "rollback", "1", "--yes"], 3, "is on trial")?;
        run(stage, 1, &["config", "rollback", "--yes"])?;
        wait_until_all(stage, &vip(78), false)?;
        succeeds(&mut spawn(stage, 0, &["config", "apply", &trial, "--yes", "--try", "5s"])?)?;
        wait::until(TIMEOUT, "the revert", || Ok(run(stage, 0, &["config", "history"])?.contains("not confirmed")))?;
        wait_until_all(stage, &vip(78), false)?;
        refused(stage, 0, &["config", "rollback", "--yes"], 3, "has already been reverted")?;
        ensure!(!run(stage, 0, &["config", "history"])?.contains("(on trial)"));
        run(stage, 0, &["config", "apply", &trial, "--yes", "--try", "10m"])?;
        run(stage, ARBITER, &["config", "confirm"])?;
        wait_for_ping(stage, 78, true)
    })
}

#[test]
fn a_refusal_by_any_member_changes_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (stage, _) = start(Spec::standard("refusals"), agents())?;
    let before = configuration(&stage, 1)?;
    let apply = |change: &dyn Fn(&str) -> String, code, message| {
        refused(&stage, 0, &["config", "apply", "--yes", &draft(&stage, "draft.toml", change)?], code, message)
    };
    apply(&|text| text.replace("[[group]]", "[[group]]\nstickyness = 1"), 2, "stickiness")?;
    apply(&|text| text.replace("port = 7420", "port = 7430"), 3, "a reload cannot change `port`")?;
    // Only the first node has this interface.
    member(&stage, 0).ns.ip("link add extra0 type veth peer name extra1\n")?;
    apply(&|text| text.replace("[\"front0\"]", "[\"front0\", \"extra0\"]"), 3, "lb2: ")?;
    for (setting, message) in [("", "arb: it does not accept changes"), ("managed_by = \"Salt\"", "managed by Salt")] {
        let text = configuration(&stage, ARBITER)?.replace("accept_changes = true\n", "");
        fs::write(file(&stage, ARBITER, "baton.toml"), text.replace("[this]\n", &format!("[this]\n{setting}\n")))?;
        run(&stage, ARBITER, &["reload"])?;
        apply(&|text| with_vip(text, 77), 3, message)?;
        refused(&stage, 0, &["key", "rotate"], 3, message)?;
    }
    ensure!(
        configuration(&stage, 1)? == before && run(&stage, 0, &["config", "history"])?.starts_with("no configuration")
    );
    Ok(())
}

#[test]
fn an_edit_that_was_not_applied_is_neither_activated_nor_overwritten_silently() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (stage, owner) = start(Spec::standard("pending-edit"), agents())?;
    let other = draft(&stage, "other.toml", |text| with_vip(text, 78))?;
    let preview = |member| run(&stage, member, &["config", "apply", "--dry-run", &other]);
    ensure!(!preview(0)?.contains("warning"));
    let edited = configuration(&stage, owner)?.replace(&VIP4.to_string(), &vip(77));
    fs::write(file(&stage, owner, "baton.toml"), edited.replace(&VIP6.to_string(), "2001:db8::77"))?;
    for command in [&["key", "rotate"][..], &["member", "add", "lb3=10.77.0.9"], &["member", "replace", "arb"]] {
        refused(&stage, owner, command, 3, "has an edit that is not applied")?;
    }
    ensure!(preview(ARBITER)?.contains(&format!("overwrites an edit on {}", member(&stage, owner).name)));
    Baton::edit_one(&stage.lab, &member(&stage, ARBITER), "[this]\n", "[this]\nmax_concurrent_starts = 3\n")?;
    ensure!(preview(ARBITER)?.contains("does not apply the edit of [this]"));

    // Once the owner alone has loaded its edit, it serves neither the old VIPs nor the new ones.
    run(&stage, owner, &["reload"])?;
    (0..3).try_for_each(|position| {
        wait::until(TIMEOUT, "the outage to be reported", || {
            let status =
                Baton::build_command(&stage.lab, &member(&stage, position), &["status", "--json"])?.output()?;
            Ok(serde_json::from_slice::<Value>(&status.stdout)?["health"]["groups"][0]["state"] == "unreachable")
        })
    })
}

#[test]
fn a_change_that_takes_a_group_down_fails_and_can_be_rolled_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let script = "#!/bin/sh\ncase $1 in start) exit 1 ;; monitor) exit 7 ;; esac\n";
    let (mut stage, _) = start(Spec::standard("outage"), agents().with_script("broken", script))?;
    let command = stage.lab.dir().path().join("broken");
    let resource = format!("[[group.resource]]\nname = \"app\"\nkind = \"script\"\ncommand = {command:?}\n");
    let new = draft(&stage, "new.toml", |text| format!("{text}\n{resource}"))?;
    refused(
        &stage,
        0,
        &["config", "apply", "--yes", &new, "--try", "1m"],
        2,
        "could not stop the new resource web/app",
    )?;
    refused(&stage, 0, &["config", "apply", "--yes", &new], 1, "not all groups are served")?;
    for command in [["group", "stop", "web"], ["config", "rollback", "--yes"], ["group", "start", "web"]] {
        run(&stage, 0, &command)?;
    }
    wait_until_all(&mut stage, "broken", false)
}

#[test]
fn carried_files_are_validated_installed_and_reloaded() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, _) = start(Spec::standard("carry"), agents())?;
    // The lab's machines share a file system, so each proxy has its own path.
    let carry = |stage: &Stage, addition: &str| {
        let argument = |node: usize| {
            let (path, source) = (proxy::file(&stage.lab, &member(stage, node)), file(stage, node, "haproxy.new"));
            fs::write(&source, fs::read_to_string(&path)? + addition)?;
            anyhow::Ok(format!("--file={}={}", path.display(), source.display()))
        };
        anyhow::Ok([argument(0)?, argument(1)?])
    };
    let workers =
        |stage: &Stage| stage.lab.nodes.iter().map(|node| proxy::worker(&stage.lab, node)).collect::<Result<Vec<_>>>();
    let [a, b] = carry(&stage, "\nnonsense here\n")?;
    refused(&stage, 0, &["config", "apply", "--yes", &a, &b], 3, "HAProxy rejects")?;
    let ([a, b], before) = (carry(&stage, "\n# carried\n")?, workers(&stage)?);
    with_proxy_load(&mut stage, |stage| {
        let output = run(stage, 0, &["config", "apply", "--yes", &a, &b])?;
        ensure!(output.contains("+# carried") && output.contains("web/haproxy is reloaded"), "{output}");
        ensure!(workers(stage)?.iter().all(|worker| !before.contains(worker)), "a proxy was not reloaded");
        run(stage, 1, &["config", "rollback", "--yes"])?;
        ensure!(!fs::read_to_string(proxy::file(&stage.lab, &member(stage, 1)))?.contains("carried"));
        Ok(())
    })
}

/// A new lease makes each agent restart in place.
#[test]
fn the_members_finish_without_the_command_and_concurrent_commands_do_not_mix() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, _) = start(Spec::standard("interrupted"), agents())?;
    with_proxy_load(&mut stage, |stage| {
        for (lease, step) in [(1_600, "committed"), (1_700, "is in effect")] {
            let mut command = spawn(stage, 0, &["config", "apply", "--yes", &with_lease(stage, lease)?])?;
            wait_for_output(&mut command, step)?;
            command.kill()?;
            wait_until_all(stage, &format!("{lease}ms"), true)?;
        }
        let drafts = [77, 78].map(|host| draft(stage, &format!("{host}.toml"), |text| with_vip(text, host)));
        let mut commands = Vec::new();
        for (member, draft) in drafts.into_iter().enumerate() {
            commands.push(spawn(stage, member, &["config", "apply", "--yes", &draft?])?);
        }
        ensure!(commands.iter_mut().map(succeeds).collect::<Result<Vec<_>>>()?.contains(&true));
        let has_first = configuration(stage, 0)?.contains(&vip(77));
        wait_until_all(stage, &vip(77), has_first)?;
        wait_until_all(stage, &vip(78), !has_first)
    })
}

#[test]
fn a_member_that_was_down_catches_up_unless_the_files_were_edited_since() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec::standard("catch-up"), agents())?;
    let (standby, carried) = (1 - owner, stage.lab.dir().path().join("carried"));
    with_proxy_load(&mut stage, |stage| {
        stage.system.kill(standby)?;
        let apply = |stage: &Stage, host, extra: &[&str]| {
            wait::until(TIMEOUT, "the member to be down", || {
                Ok(run(stage, owner, &["member", "list"])?.contains("unreachable"))
            })?;
            fs::write(file(stage, owner, "baton.toml"), with_vip(&configuration(stage, owner)?, host))?;
            run(stage, owner, &[&["config", "apply", "--yes"], extra].concat())
        };
        fs::write(file(stage, owner, "source"), "text")?;
        let output = apply(
            stage,
            77,
            &["--file", &format!("{}={}", carried.display(), file(stage, owner, "source").display())],
        )?;
        ensure!(output.contains("catches up when it returns"), "{output}");
        apply(stage, 78, &[])?;
        // Only the returning member can write the file again, from the older revision.
        fs::remove_file(&carried)?;
        stage.system.start(&stage.lab)?;
        wait_until_all(stage, &vip(78), true)?;
        ensure!(fs::read_to_string(&carried)? == "text");

        stage.system.kill(standby)?;
        apply(stage, 79, &[])?;
        let edited = format!("address = \"{}/24\"", vip(80));
        Baton::edit(&stage.lab, |_, text| match text.contains(&vip(79)) {
            true => text.replace(&vip(79), &vip(80)),
            false => with_vip(text, 80),
        })?;
        [ARBITER, owner].iter().try_for_each(|member| run(stage, *member, &["reload"]).map(drop))?;
        stage.system.start(&stage.lab)?;
        wait_until_all(stage, &edited, true)
    })
}

#[test]
fn all_return_to_the_old_configuration_if_a_member_dies_or_cannot_write() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec::standard("revert"), agents())?;
    with_proxy_load(&mut stage, |stage| {
        // The owner is the last to install, and cannot save the file that it replaces.
        let backup = file(stage, owner, "baton.toml.old");
        fs::create_dir(&backup)?;
        let new = draft(stage, "new.toml", |text| with_vip(text, 77))?;
        refused(stage, ARBITER, &["config", "apply", "--yes", &new], 1, "returned to the previous configuration")?;
        wait_until_all(stage, &vip(77), false)?;
        fs::remove_dir(&backup)?;

        // The standby is the first to install. It blocks on a FIFO, and is killed there.
        let fifo = file(stage, 1 - owner, "baton.toml.old");
        fs::remove_file(&fifo)?;
        ensure!(Command::new("mkfifo").arg(&fifo).status()?.success());
        let mut command = spawn(stage, ARBITER, &["config", "apply", "--yes", &with_lease(stage, 1_600)?])?;
        wait_for_output(&mut command, "committed")?;
        stage.system.kill(1 - owner)?;
        ensure!(
            !succeeds(&mut command)? && command.output().contains("did not install it in time"),
            "{}",
            command.output()
        );
        fs::remove_file(&fifo)?;
        stage.system.start(&stage.lab)?;
        wait_until_all(stage, LEASE, true)
    })
}
