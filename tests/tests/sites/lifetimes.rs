//! VIPs that outlast their agent and its gate.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    safety::Claimants,
    sites::{Product::*, Trait::*, exercise::Exercise, nft, service::Connection},
};
use serde_json::Value;

use super::on_site;

/// Longer than a VIP's lifetime.
const OUTLASTING: Duration = Duration::from_secs(10);

fn addresses(exercise: &Exercise, node: usize) -> Result<String> {
    Ok(String::from_utf8(exercise.scene.lab.nodes[node].ns.command("ip").arg("address").output()?.stdout)?)
}

fn await_end_of_vip(exercise: &mut Exercise, node: usize) -> Result<()> {
    exercise.eventually(|it| {
        let addresses = addresses(it, node)?;
        ensure!(!addresses.contains(&format!(" {}/", it.site.vip)), "the VIP has not ended:\n{addresses}");
        Ok(())
    })
}

#[test]
fn the_vip_of_a_dead_or_frozen_agent_ends_although_its_gate_is_removed() -> Result<()> {
    for (traits, is_killed) in [(&[DockerCapabilities][..], true), (&[UnprivilegedLxc, Ipv6Only], false)] {
        on_site(traits, NetworkPair, |exercise, owner| {
            let system = &mut exercise.scene.system;
            if is_killed {
                system.kill(owner)?
            } else {
                system.pause(owner)?
            }
            exercise.ensure_replaced(owner)?;
            await_end_of_vip(exercise, owner)?;
            nft(&exercise.scene.lab.nodes[owner].ns, "flush ruleset")?;
            exercise.ensure_replaced(owner)?;
            let scene = &mut exercise.scene;
            if is_killed { scene.system.start(&scene.lab) } else { scene.system.resume(owner) }
        })?;
    }
    Ok(())
}

#[test]
fn a_running_agent_never_loses_its_vip_and_gives_a_lifetime_to_one_of_an_earlier_version() -> Result<()> {
    on_site(&[], NetworkPair, |exercise, owner| {
        let (ns, vip) = (exercise.scene.lab.nodes[owner].ns.clone(), exercise.site.vip);
        ns.ip(&format!("address change {vip}/32 dev front0 noprefixroute valid_lft forever preferred_lft 0"))?;
        // The kernel would remove this route together with the VIP, and nothing would restore it.
        ns.ip(&format!("route add 203.0.113.0/24 dev front0 src {vip}"))?;
        thread::sleep(OUTLASTING);
        ensure!(addresses(exercise, owner)?.contains("dynamic"), "{}", addresses(exercise, owner)?);
        exercise.command(owner, &["restart"])?;
        thread::sleep(2 * OUTLASTING);
        ns.ip("route del 203.0.113.0/24").context("the VIP was gone for a moment")
    })
}

#[test]
fn an_owner_reports_a_previous_owner_that_still_answers() -> Result<()> {
    on_site(&[DockerCapabilities], WithArbiter, |exercise, owner| {
        exercise.scene.claimants = Claimants::Any;
        let (ns, vip) = (exercise.scene.lab.nodes[owner].ns.clone(), exercise.site.vip);
        exercise.scene.system.kill(owner)?;
        exercise.ensure_replaced(owner)?;
        ns.ip(&format!("address replace {vip}/32 dev front0 valid_lft forever preferred_lft forever"))?;
        nft(&ns, "flush ruleset")?;
        exercise.eventually(|it| {
            let problems = Value::from(it.problems(1 - owner)?).to_string();
            ensure!(problems.contains("it is the previous owner"), "{problems}");
            Ok(())
        })?;
        exercise.scene.system.start(&exercise.scene.lab)?;
        exercise.eventually(|it| Connection::open(&it.site.clients[0], vip))?;
        // The warning would stay for a minute.
        exercise.eventually(|it| it.command(1 - owner, &["restart"])).map(drop)
    })
}
