//! Tests reloads: the VIPs keep serving and the owner does not change, unless the new agent fails
//! to start.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use anyhow::{Context, Result, anyhow, ensure};
use baton_host::{clock, realtime::PriorityBoost};
use baton_lab::{
    baton::{Baton, CLUSTER, Profile},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::Machine,
    topology::Spec,
    wait,
};
use rustix::{
    process::Signal,
    thread::{CpuSet, sched_getcpu, sched_setaffinity},
};

use super::{MILLISECOND, STEADY_WINDOW, TIMEOUT, default_agents, scene, short_lease_agents};

fn dual_stack_scene(name: &str) -> Result<Scene> {
    Scene::builder(Spec::standard(name))?.dual_stack().start(Box::new(default_agents()))
}

pub(super) fn incarnation(scene: &Scene, machine: &Machine) -> Result<u64> {
    let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
    status["incarnation"].as_u64().context("the status has no incarnation")
}

/// Runs `restart`, and checks that the agent was replaced without lost probes or a change of owner.
pub(super) fn assert_hitless_restart(
    scene: &mut Scene,
    machine: &Machine,
    restart: impl FnOnce(&mut Scene) -> Result<()>,
) -> Result<()> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (epoch, before) = (scene.system.failover_count(&scene.lab)?, incarnation(scene, machine)?);
    let from = clock::now();
    restart(scene)?;
    ensure!(incarnation(scene, machine)? == before + 1, "the incarnation did not increase by one");
    scene.ensure_no_probe_lost("the restart", from, clock::now()).with_context(|| scene.system.logs())?;
    ensure!(
        scene.wait_until_steady(TIMEOUT)? == owner && scene.system.failover_count(&scene.lab)? == epoch,
        "the owner changed"
    );
    Ok(())
}

pub(super) fn reload_in_place(machine: &Machine) -> impl FnOnce(&mut Scene) -> Result<()> + use<> {
    let machine = machine.clone();
    move |scene| {
        let done = Baton::command(&scene.lab, &machine, crate::PATIENT_RESTART);
        done.with_context(|| format!("the members' logs:\n{}", scene.system.logs())).map(drop)
    }
}

#[test]
fn reload_of_the_owner_is_hitless() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = dual_stack_scene("restart-owner")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        let pid = scene.system.process(owner).context("the owner's agent is not running")?.pid();
        for _ in 0..10 {
            assert_hitless_restart(&mut scene, &machine, reload_in_place(&machine))?;
        }
        assert_hitless_restart(&mut scene, &machine, |scene| {
            let before = incarnation(scene, &machine)?;
            scene.system.process(owner).context("the owner's agent is not running")?.signal(Signal::HUP)?;
            wait_for_new_agent(scene, &machine, before)
        })?;
        let agent = scene.system.process(owner).context("the owner's agent is not running")?;
        let adopted = agent.output().matches("reload complete").count();
        ensure!(adopted == 11, "{adopted} reloads completed:\n{}", agent.output());
        ensure!(agent.pid() == pid && agent.is_running(), "the agent's process was replaced");
        wait::until(TIMEOUT, "the last restart helper to exit", || {
            Ok(fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?.trim().is_empty())
        })?;
        Ok(())
    })
}

/// On a busy machine, a starting agent finishes loading its BPF programs at a real-time priority. The
/// test occupies the CPU in the same way, so that it does not depend on the machine's speed.
#[test]
fn reload_of_an_owner_with_one_cpu_is_hitless() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("restart-one-cpu", Baton::new(Profile::named("default")?))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        let cpu = confine_to_one_cpu(&mut scene, owner)?;
        assert_hitless_restart(&mut scene, &machine, |scene| exit_and_restart(scene, owner, |_| occupy(cpu)))
    })
}

/// A busy thread stands for a service. Its longest wait is compared with the duration of the reload,
/// of which the new agent's verification of the BPF programs is a large part on every machine.
#[test]
fn reload_of_an_owner_with_one_cpu_does_not_starve_its_services() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("restart-shared-cpu", Baton::new(Profile::named("default")?))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        let cpu = confine_to_one_cpu(&mut scene, owner)?;
        let (began, is_done) = (clock::now(), AtomicBool::new(false));
        let (reloaded, longest_wait) = thread::scope(|scope| {
            let service = scope.spawn(|| longest_wait_on(cpu, &is_done));
            let reloaded = assert_hitless_restart(&mut scene, &machine, reload_in_place(&machine));
            is_done.store(true, Relaxed);
            (reloaded, service.join().expect("the thread does not panic"))
        });
        reloaded?;
        let (longest_wait, ended) = (longest_wait?, clock::now());
        let limit = (ended - began) / 10;
        let (waited_ms, reload_ms) = (longest_wait / MILLISECOND, (ended - began) / MILLISECOND);
        let starved = anyhow!("the service waited for {waited_ms} ms during a reload of {reload_ms} ms");
        scene.stall.explain((began, ended), limit / 2, if longest_wait < limit { Ok(()) } else { Err(starved) })
    })
}

/// Restricts a node's agent, and whatever it starts, to one CPU. Returns that CPU.
fn confine_to_one_cpu(scene: &mut Scene, node: usize) -> Result<usize> {
    let pid = scene.system.process(node).context("the agent is not running")?.pid();
    let cpu = sched_getcpu();
    let pinned = Command::new("taskset").args(["-acp", &cpu.to_string(), &pid.to_string()]).output()?;
    ensure!(pinned.status.success(), "{pinned:?}");
    Ok(cpu)
}

fn move_to_cpu(cpu: usize) -> Result<()> {
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    Ok(sched_setaffinity(None, &cpus)?)
}

/// Runs on a CPU at normal priority until `is_done`, and returns the longest time without running.
fn longest_wait_on(cpu: usize, is_done: &AtomicBool) -> Result<u64> {
    move_to_cpu(cpu)?;
    let (mut last, mut longest) = (clock::now(), 0);
    while !is_done.load(Relaxed) {
        let now = clock::now();
        (last, longest) = (now, longest.max(now - last));
    }
    Ok(longest)
}

/// Keeps a CPU busy for 800 ms, or twice the hang timeout, at the priority of a starting agent.
fn occupy(cpu: usize) -> Result<()> {
    let busy = thread::spawn(move || {
        move_to_cpu(cpu)?;
        let (_boost, until) = (PriorityBoost::begin(), clock::now() + 800 * MILLISECOND);
        while clock::now() < until {
            std::hint::spin_loop();
        }
        Ok(())
    });
    busy.join().expect("the thread does not panic")
}

#[test]
fn reload_of_the_owner_by_exit_and_restart_is_hitless() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = dual_stack_scene("restart-exit")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        for _ in 0..3 {
            assert_hitless_restart(&mut scene, &machine, |scene| exit_and_restart(scene, owner, |_| Ok(())))?;
        }
        Ok(())
    })
}

/// Runs `baton restart --exit`, with the lab acting as the process manager.
fn exit_and_restart(scene: &mut Scene, node: usize, between: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let machine = scene.lab.nodes[node].clone();
    let before = incarnation(scene, &machine)?;
    Baton::command(&scene.lab, &machine, &["restart", "--exit", "--no-wait"])?;
    wait::until(TIMEOUT, "the agent to exit", || {
        Ok(scene.system.process(node).is_none_or(|agent| !agent.is_running()))
    })?;
    between(&Baton::bpffs(&scene.lab, &machine))?;
    scene.system.start(&scene.lab)?;
    wait_for_new_agent(scene, &machine, before)
}

/// Waits until an incarnation after `before` responds and is recorded in the Raft log.
pub(super) fn wait_for_new_agent(scene: &Scene, machine: &Machine, before: u64) -> Result<()> {
    wait::until(TIMEOUT, "the new agent", || {
        // An exiting agent may close the connection in the middle of its response.
        let Some(status) = Baton::status(&scene.lab, machine).ok().flatten() else { return Ok(false) };
        let own = status["voters"].as_array().and_then(|voters| voters.iter().find(|v| v["id"] == status["id"]));
        let committed = own.and_then(|v| v["incarnation"].as_u64());
        Ok(status["incarnation"].as_u64() > Some(before) && committed == status["incarnation"].as_u64())
    })
}

#[test]
fn reload_of_the_standby_and_the_arbiter_is_hitless() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = dual_stack_scene("restart-others")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
        for machine in [scene.lab.nodes[1 - owner].clone(), arbiter.clone(), arbiter] {
            assert_hitless_restart(&mut scene, &machine, reload_in_place(&machine))?;
        }
        Ok(())
    })
}

#[test]
fn group_fails_over_if_the_new_agent_does_not_start_in_time() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("restart-broken", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machine = scene.lab.nodes[owner].clone();
    let link = Baton::binary_link(&scene.lab, &machine);
    fs::remove_file(&link)?;
    let refused = Baton::command(&scene.lab, &machine, &["restart"]);
    ensure!(refused.is_err_and(|e| e.to_string().contains("baton")), "the reload should fail without a binary");
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "a refused reload changed the owner");

    symlink("/bin/false", &link)?;
    ensure!(
        Baton::command(&scene.lab, &machine, &["restart"]).is_err(),
        "the reload should fail when the validation fails"
    );
    fs::remove_file(&link)?;

    // This binary passes the validation and then exits instead of starting.
    symlink("/bin/true", &link)?;
    let from = clock::now();
    Baton::command(&scene.lab, &machine, &["restart", "--within", "2s", "--no-wait"])?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    let moved = scene.probe.first_response_from_other(from, owner).context("no other node responded")?;
    ensure!(
        moved - from >= 2_000 * MILLISECOND,
        "the restart helper kept the lease for only {} ms",
        (moved - from) / MILLISECOND
    );
    fs::remove_file(&link)?;
    symlink(Baton::binary()?, &link)?;
    scene.system.start(&scene.lab)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? != owner);
    Ok(())
}

#[test]
fn reload_with_an_invalid_configuration_leaves_the_agent_running() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("restart-invalid", default_agents())?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        let before = incarnation(&scene, &machine)?;
        let file = Baton::dir(&scene.lab, &machine).join("baton.toml");
        let text = fs::read_to_string(&file)?;
        fs::write(&file, text.replace("[this]", "[this]\nno_such_key = 1"))?;
        let refused = Baton::command(&scene.lab, &machine, &["restart"]);
        ensure!(
            refused.is_err_and(|e| e.to_string().contains("no_such_key")),
            "the error does not name the invalid key"
        );
        ensure!(
            incarnation(&scene, &machine)? == before && scene.wait_until_steady(TIMEOUT)? == owner,
            "a refused reload replaced the agent or moved the group"
        );
        fs::write(&file, text)?;
        assert_hitless_restart(&mut scene, &machine, reload_in_place(&machine))?;
        Ok(())
    })
}

#[test]
#[expect(clippy::disallowed_methods, reason = "moves an existing directory")]
fn maps_of_another_layout_are_not_adopted() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("restart-layout", short_lease_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = scene.lab.nodes[owner].name.clone();
    exit_and_restart(&mut scene, owner, |bpffs| {
        let dir = bpffs.join("baton").join(format!("{CLUSTER}-{node}"));
        let current = fs::read_dir(&dir)?.next().context("there is no pin directory")??.path();
        Ok(fs::rename(current, dir.join("v0"))?)
    })?;
    let logs = scene.system.logs();
    ensure!(
        logs.contains("starting normally") && logs.contains("incompatible layout"),
        "the reason is not logged: {logs}"
    );
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}
