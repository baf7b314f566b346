//! The faults of machines: missing capabilities, and other programs that interfere with the gate.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use aya::programs::TcAttachType;
use baton_lab::{
    baton::Baton,
    sites::{Client, Product::*, Trait::*, exercise::Exercise, hosts, nft, service::Connection},
};
use serde_json::Value;

use super::{configuration, on_site};

fn status(exercise: &mut Exercise, node: usize) -> Result<Value> {
    // The command fails during a change of leader.
    Ok(serde_json::from_str(&exercise.eventually(|it| it.command(node, &["status", "--json"]))?)?)
}

fn ruleset(exercise: &Exercise, node: usize) -> Result<String> {
    let output = exercise.scene.lab.nodes[node].ns.command("nft").args(["list", "ruleset"]).output()?;
    ensure!(output.status.success() && output.stderr.is_empty(), "nft cannot list the ruleset: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn await_problem(exercise: &mut Exercise, node: usize, code: &str) -> Result<()> {
    exercise.eventually(|it| {
        let problems = Value::from(it.problems(node)?).to_string();
        ensure!(problems.contains(code), "the status does not report {code}: {problems}");
        Ok(())
    })
}

#[test]
fn a_container_is_healthy_says_what_it_lacks_and_falls_silent_when_its_agent_is_killed() -> Result<()> {
    on_site(&[UnprivilegedLxc], NetworkPair, |exercise, owner| {
        let lease = status(exercise, owner)?["lease"].take();
        ensure!(lease["enforced"] == true && lease["gate"] == "nftables", "{lease}");
        ensure!(lease["failover"]["time_ns"].as_u64() > Some(300_000_000), "too short for normal priority: {lease}");
        ensure!(exercise.command(owner, &["status", "--verbose"])?.contains("up (gate: nftables)"));
        let dir = exercise.scene.lab.dir().path();
        let mut outputs =
            vec![fs::read_to_string(dir.join("init.log"))?, fs::read_to_string(dir.join("join-lb2.log"))?];
        // This command has all privileges, and must report those of the agent. It fails, because the data is in memory.
        let lab = &exercise.scene.lab;
        let doctor = Baton::build_command(lab, &lab.nodes[owner], &["doctor", "--seconds", "0"])?.output()?;
        outputs.push(String::from_utf8(doctor.stdout)?);
        for output in outputs {
            ensure!(output.contains("no connection draining") && output.contains("no real-time priority"), "{output}");
        }
        exercise.scene.system.kill(owner)?;
        exercise.ensure_replaced(owner)?;
        exercise.scene.system.start(&exercise.scene.lab)
    })
}

#[test]
fn one_message_names_all_missing_requirements_and_a_clean_stop_leaves_no_rules() -> Result<()> {
    on_site(&[DockerCapabilities], WithArbiter, |exercise, owner| {
        exercise.scene.system.process(owner).context("no agent")?.terminate(Duration::from_secs(30))?;
        ensure!(ruleset(exercise, owner)?.is_empty(), "the agent has left its gate");
        let mut agent = exercise.scene.lab.nodes[owner].ns.command("setpriv");
        agent.arg("--bounding-set=-all").arg(Baton::binary()?).args(["agent", "--config"]);
        let output = agent.arg(configuration(exercise, owner)).output()?;
        let message = String::from_utf8(output.stderr)?;
        let is_complete = ["CAP_NET_ADMIN", "CAP_NET_RAW", "nf_tables"].iter().all(|it| message.contains(it));
        ensure!(!output.status.success() && is_complete, "{message}");
        exercise.scene.system.start(&exercise.scene.lab)
    })
}

#[test]
fn a_restart_keeps_connections_wherever_user_space_renews_the_lease() -> Result<()> {
    for (site, product) in [
        (UnprivilegedLxc, NetworkPair),
        (DockerCapabilities, WithArbiter),
        (NoAtomicExchange, WithArbiter),
        (ManyInterfaces, WithArbiter),
    ] {
        on_site(&[site], product, |exercise, owner| {
            let mut open = exercise.connect(owner, |_| true)?;
            let epoch = status(exercise, owner)?["groups"][0]["epoch"].take();
            exercise.command(owner, &["restart"])?;
            open.iter_mut().try_for_each(Connection::exchange)?;
            ensure!(status(exercise, owner)?["groups"][0]["epoch"] == epoch, "the group has moved");
            drop(open);
            exercise.freeze_agent(owner)
        })
        .with_context(|| format!("{site:?}"))?;
    }
    Ok(())
}

#[test]
fn the_gate_returns_after_a_firewall_is_flushed_or_restored_from_a_saved_ruleset() -> Result<()> {
    on_site(&[DockerCapabilities], WithArbiter, |exercise, owner| {
        let mut open = exercise.connect(owner, |_| true)?;
        let saved = ruleset(exercise, owner)?;
        for rules in [&saved, ""] {
            nft(&exercise.scene.lab.nodes[owner].ns, &format!("flush ruleset\n{rules}"))?;
            exercise.eventually(|it| ruleset(it, owner)?.find("chain to_vip").context("the gate is missing"))?;
            open.iter_mut().try_for_each(Connection::exchange)?;
        }
        drop(open);
        exercise.freeze_agent(owner)
    })
}

#[test]
fn a_firewall_that_drops_the_test_packets_moves_nothing() -> Result<()> {
    let rules = [
        (
            DockerCapabilities,
            "table ip x { chain x { type filter hook output priority 0; ip daddr 224.0.0.1 drop; }; }",
        ),
        (NoTcx, "table netdev x { chain x { type filter hook egress device front0 priority 0; ip ttl 0 drop; }; }"),
    ];
    for (site, rule) in rules {
        on_site(&[site], WithArbiter, |exercise, owner| {
            ensure!(!status(exercise, owner)?.to_string().contains("gate_unproven"));
            nft(&exercise.scene.lab.nodes[owner].ns, &format!("{rule}\n"))?;
            exercise.eventually(|it| status(it, owner)?.to_string().find("gate_unproven").context("no note"))?;
            exercise.connect(owner, |_| true).map(drop)
        })?;
    }
    Ok(())
}

#[test]
fn a_program_that_gets_in_front_once_moves_nothing() -> Result<()> {
    on_site(&[BackportedTcx], WithArbiter, |exercise, owner| {
        let ns = exercise.scene.lab.nodes[owner].ns.clone();
        let _links = [
            hosts::attach_foreign_program(&ns, TcAttachType::Ingress)?,
            hosts::attach_foreign_program(&ns, TcAttachType::Egress)?,
        ];
        exercise.eventually(|it| it.scene.system.logs().find("gate restored").context("the gate was not restored"))?;
        exercise.connect(owner, |_| true)?;
        exercise.freeze_agent(owner)
    })
}

#[test]
fn a_node_whose_gate_stays_bypassed_gives_its_group_up_until_that_ends() -> Result<()> {
    // The agent cannot see these programs, because it finds no TCX.
    for direction in [TcAttachType::Ingress, TcAttachType::Egress] {
        on_site(&[NoTcx], WithArbiter, |exercise, owner| {
            let _link = hosts::attach_foreign_program(&exercise.scene.lab.nodes[owner].ns, direction)?;
            await_problem(exercise, 1 - owner, "gate_bypassed")?;
            exercise.ensure_replaced(owner)
        })?;
    }
    Ok(())
}

#[test]
fn clients_are_served_safely_while_a_program_insists_on_the_first_position_on_all_nodes() -> Result<()> {
    on_site(&[], WithArbiter, |exercise, _| {
        let nodes = exercise.scene.lab.nodes.clone();
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let rival = scope.spawn(|| -> Result<()> {
                let mut _links = Vec::new();
                while !is_done.load(Relaxed) {
                    let attach = |ns| {
                        [TcAttachType::Ingress, TcAttachType::Egress].map(|it| hosts::attach_foreign_program(ns, it))
                    };
                    _links = nodes.iter().flat_map(|node| attach(&node.ns)).collect::<Result<_>>()?;
                    thread::sleep(Duration::from_millis(100));
                }
                Ok(())
            });
            let result = freeze_bypassed_owner(exercise);
            is_done.store(true, Relaxed);
            rival.join().map_err(|_| anyhow!("the rival panicked"))?.and(result)
        })
    })
}

fn freeze_bypassed_owner(exercise: &mut Exercise) -> Result<()> {
    for name in ["lb1", "lb2"] {
        exercise.eventually(|it| {
            let is_reported = |problem: &Value| problem["code"] == "gate_bypassed" && problem["nodes"][0] == name;
            ensure!(it.problems(0)?.iter().any(is_reported), "{name} reports no bypass: {:?}", it.problems(0)?);
            Ok(())
        })?;
    }
    let owner = exercise.eventually(|it| Connection::open(&it.site.clients[0], it.site.vip))?.node;
    exercise.freeze_agent(owner)
}

#[test]
fn a_node_whose_only_gate_cannot_be_repaired_does_not_count_as_enforcing() -> Result<()> {
    on_site(&[DockerCapabilities], WithArbiter, |exercise, owner| {
        let ns = exercise.scene.lab.nodes[owner].ns.clone();
        ns.ip("link set lo down")?;
        await_problem(exercise, 1 - owner, "gate_failed")?;
        ensure!(status(exercise, owner)?["lease"]["enforced"] == false);
        exercise.ensure_replaced(owner)?;
        ns.ip("link set lo up")
    })
}

#[test]
fn a_guests_interface_can_be_rate_limited_and_is_still_gated() -> Result<()> {
    on_site(&[NoTcx], WithArbiter, |exercise, owner| {
        let host = exercise.scene.lab.nodes[owner].ns.clone();
        let ns = exercise.scene.lab.machine_behind(&host, "vnet0", "routed-guest")?;
        exercise.eventually(|it| ruleset(it, owner)?.find("chain to_vip").context("nothing covers the interface"))?;
        host.run_with_input("tc", &["qdisc", "add", "dev", "vnet0", "ingress"], "")?;
        host.ip("route add 10.99.0.2 dev vnet0")?;
        ns.ip(&format!(
            "address add 10.99.0.2/32 dev eth0\nroute add default via 192.0.2.{} dev eth0 onlink",
            owner + 1
        ))?;
        let guest = Client { name: "the guest".into(), ns, host: Some(owner) };
        exercise.eventually(|it| Connection::open(&guest, it.site.vip))?;
        exercise.scene.system.pause(owner)?;
        exercise.ensure_replaced(owner)?;
        baton_lab::ensure_safe!(Connection::open(&guest, exercise.site.vip).is_err(), "the old owner serves its guest");
        exercise.scene.system.resume(owner)
    })
}

#[test]
fn a_service_is_added_and_supervised_without_pidfds_and_in_containers() -> Result<()> {
    for site in [NoPidfd, DockerCapabilities, UnprivilegedLxc] {
        on_site(&[site], WithArbiter, add_and_kill_service).with_context(|| format!("{site:?}"))?;
    }
    Ok(())
}

fn add_and_kill_service(exercise: &mut Exercise, owner: usize) -> Result<()> {
    let marker = exercise.scene.lab.dir().path().join("started");
    let command = format!("[\"/bin/sh\", \"-c\", \"echo $$ >>{}; exec sleep 600\"]", marker.display());
    let file = marker.with_file_name("next.toml");
    let before = fs::read_to_string(configuration(exercise, owner))?;
    fs::write(
        &file,
        format!("{before}\n[[group.resource]]\nname = \"service\"\nkind = \"process\"\ncommand = {command}\n"),
    )?;
    exercise.command(owner, &["config", "apply", "--yes", &file.to_string_lossy()])?;
    let pids = || -> Result<Vec<String>> { Ok(fs::read_to_string(&marker)?.lines().map(str::to_owned).collect()) };
    let first = exercise.eventually(|_| pids())?;
    exercise.scene.lab.nodes[owner].ns.run_with_input("kill", &[first.last().context("no PID")?], "")?;
    exercise.eventually(|_| pids()?.get(first.len()).map(drop).context("the service was not restarted"))
}
