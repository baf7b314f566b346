//! Tests the agent under the shipped systemd unit (docs/getting-started/install.md): start, reload,
//! stop, and restart after a crash.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::Baton,
    booted::Booted,
    lock::Exclusive,
    managed::Managed,
    records,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    wait,
};
use baton_protocol::entry::Cause;

use super::{MILLISECOND, STEADY_WINDOW, TIMEOUT, default_agents, restart::assert_hitless_restart, short_lease_agents};

fn installed(name: &str, agents: Baton) -> Result<Scene> {
    Scene::builder(Spec::standard(name))?.dual_stack().start(Box::new(Managed::new(agents)))
}

/// Returns the owner's index, its machine, and a handle for running commands on it.
fn owner(scene: &mut Scene) -> Result<(usize, Machine, Booted)> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machine = scene.lab.nodes[owner].clone();
    let booted = Booted::of(&scene.lab, &machine)?;
    Ok((owner, machine, booted))
}

#[test]
fn reload_under_systemd_is_hitless() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = installed("unit-restart", default_agents())?;
        let (_, machine, booted) = owner(&mut scene)?;
        let pid = || booted.property("baton", "MainPID");
        for _ in 0..2 {
            let before = pid()?;
            assert_hitless_restart(&mut scene, &machine, |_| booted.run(&["systemctl", "reload", "baton"]).map(drop))?;
            ensure!(pid()? == before, "a reload must keep the PID");
            assert_hitless_restart(&mut scene, &machine, |_| booted.run(&["baton", "restart", "--exit"]).map(drop))?;
            ensure!(pid()? != before, "systemd did not start a new process");
        }
        ensure!(booted.property("baton", "NRestarts")? == "2", "{}", booted.journal("baton"));
        // The restart helpers have exited, and no other process is left.
        let group = booted.root().join("sys/fs/cgroup/system.slice/baton.service/cgroup.procs");
        wait::until(TIMEOUT, "the agent to be the only process of its unit", || {
            Ok(fs::read_to_string(&group)?.lines().count() == 1)
        })?;
        Ok(())
    })
}

#[test]
fn stop_moves_the_groups_away_and_start_does_not_move_them_back() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = installed("unit-stop", default_agents())?;
        let (before, machine, booted) = owner(&mut scene)?;
        booted.run(&["systemctl", "stop", "baton"])?;
        ensure!(booted.property("baton", "Result")? == "success", "{}", booted.journal("baton"));
        scene.wait_for_other_owner(before, STEADY_WINDOW, TIMEOUT)?;
        let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
        wait::until(TIMEOUT, "the arbiter to record a move caused by the shutdown", || {
            Ok(records::of(&scene.lab, &arbiter)?.pop().is_some_and(|last| last.cause == Cause::Shutdown))
        })?;

        thread::sleep(Duration::from_millis(100));
        let (from, epoch) = (clock::now(), scene.system.failover_count(&scene.lab)?);
        let file = "/etc/baton/baton.toml";
        let valid = booted.run(&["cat", file])?;
        booted.write(file, 0o644, valid.replace("front0", "front9"))?;
        ensure!(booted.run(&["baton", "check", file]).is_err(), "`check` accepts an interface that does not exist");
        ensure!(
            booted.run(&["systemctl", "start", "baton"]).is_err(),
            "the start of an agent that cannot run succeeds"
        );
        booted.run(&["systemctl", "stop", "baton"])?;
        booted.write(file, 0o644, valid)?;
        booted.run(&["systemctl", "start", "baton"])?;
        let now = scene.wait_until_steady(TIMEOUT)?;
        ensure!(scene.lab.nodes[now].name != machine.name && scene.system.failover_count(&scene.lab)? == epoch);
        scene.ensure_no_probe_lost("the start", from, clock::now() - 30 * MILLISECOND)
    })
}

#[test]
fn killed_agent_fails_over_and_is_restarted_by_systemd() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = installed("unit-killed", short_lease_agents())?;
    let (before, _, booted) = owner(&mut scene)?;
    scene.system.kill(before)?;
    scene.wait_for_other_owner(before, STEADY_WINDOW, TIMEOUT)?;
    // systemd restarts the agent without help from the test.
    ensure!(scene.wait_until_steady(TIMEOUT)? != before);
    ensure!(booted.property("baton", "NRestarts")? == "1", "{}", booted.journal("baton"));
    Ok(())
}

#[test]
fn local_users_have_the_documented_permissions() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = installed("unit-users", default_agents())?;
    let (_, _, booted) = owner(&mut scene)?;
    booted.run(&["sed", "-i", "/^.this.$/a status_group = 'users'", "/etc/baton/baton.toml"])?;
    let succeeds = |group: &str, line: &str| {
        booted.run(&["setpriv", "--reuid=nobody", "--regid", group, "--clear-groups", "sh", "-c", line]).is_ok()
    };
    for verb in ["reload", "restart"] {
        booted.run(&["systemctl", verb, "baton"])?;
        scene.wait_until_steady(TIMEOUT)?;
        for line in ["baton status", "baton explain web", "baton events"] {
            ensure!(succeeds("users", line) && !succeeds("nogroup", line), "`{line}` after a {verb}");
        }
        for line in [
            "baton standby",
            "baton reload",
            "baton config history",
            "cat /etc/baton/cluster.key",
            "ls /var/lib/baton",
            "ls /run/baton",
        ] {
            ensure!(!succeeds("users", line), "`{line}` after a {verb}");
        }
    }
    Ok(())
}
