//! Members whose addresses change, and ports that are blocked when they join.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::{
    lock::Exclusive,
    sites::{Product, Site, Trait::*, exercise::Exercise, nft, service::Connection},
    topology::Machine,
};

use super::{configuration, ensure_refused, on_site};

fn add_new_address(member: &Machine) -> Result<()> {
    member.ns.sysctl("net/ipv4/conf/front0/promote_secondaries", "1")?;
    member.ns.ip(&format!("address add 192.0.2.5{}/24 dev front0", member.id))
}

fn remove_old_address(member: &Machine) -> Result<()> {
    member.ns.ip(&format!("address del 192.0.2.{}/24 dev front0", member.id))
}

#[test]
fn members_that_all_get_new_addresses_find_each_other_and_fail_over() -> Result<()> {
    on_site(&[OneInterface, HostFirewall], Product::WithArbiter, |exercise, _| {
        exercise.scene.lab.voters().try_for_each(add_new_address)?;
        exercise.scene.lab.voters().try_for_each(remove_old_address)?;
        for left in (1..=3).rev() {
            exercise.eventually(|it| {
                ensure!(it.problems(0)?.len() == left, "{:?}", it.problems(0)?);
                Ok(())
            })?;
            exercise.record_new_address(0)?;
        }
        exercise.step("the power cut", Exercise::cut_power)
    })
}

#[test]
fn one_command_renumbers_an_owner_with_a_single_link_and_breaks_no_connection() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        let node = exercise.scene.lab.nodes[owner].clone();
        let command = ["member", "renumber", &format!("{}=192.0.2.5{}", node.name, node.id)];
        let mut open = exercise.connect(owner, |host| host.is_none())?;
        ensure_refused(exercise.command(owner, &command), "assign it first")?;
        add_new_address(&node)?;
        ensure_refused(exercise.command(1 - owner, &command), "run this command there")?;
        exercise.command(owner, &command)?;
        remove_old_address(&node)?;
        ensure!(fs::read_to_string(configuration(exercise, 1 - owner))?.contains(&format!("192.0.2.5{}", node.id)));
        open.iter_mut().try_for_each(Connection::exchange)?;
        drop(open);
        exercise.step("the move", Exercise::move_group)
    })
}

/// A clone has the member's files, but another card.
#[test]
fn a_machine_with_another_card_and_address_starts_only_when_an_operator_says_so() -> Result<()> {
    on_site(&[OneInterface], Product::WithArbiter, |exercise, owner| {
        let node = exercise.scene.lab.nodes[1 - owner].clone();
        exercise.scene.system.kill(1 - owner)?;
        add_new_address(&node)?;
        remove_old_address(&node)?;
        node.ns.ip(&format!("link set front0 address 02:00:00:01:03:0{}", node.id))?;
        ensure_refused(exercise.command(1 - owner, &["agent"]), "baton member renumber")?;
        let arguments = ["member", "renumber", &format!("{}=192.0.2.5{}", node.name, node.id)];
        let mut command = baton_lab::baton::Baton::build_command(&exercise.scene.lab, &node, &arguments)?.spawn()?;
        // systemd keeps starting the agent.
        let status = exercise.eventually(|it| {
            it.scene.system.start(&it.scene.lab)?;
            anyhow::Context::context(command.try_wait()?, "the command is still running")
        })?;
        ensure!(status.success());
        Ok(())
    })
}

#[test]
fn init_warns_of_a_leased_address() -> Result<()> {
    on_site(&[Dhcp], Product::NetworkPair, |exercise, _| {
        let output = fs::read_to_string(exercise.scene.lab.dir().path().join("init.log"))?;
        ensure!(output.contains("192.0.2.1: it is leased") && !output.contains("10.77.0.1: it is leased"), "{output}");
        Ok(())
    })
}

#[test]
fn join_names_the_protocol_and_the_direction_of_a_blocked_port() -> Result<()> {
    let _lock = Exclusive::take()?;
    for protocol in ["TCP", "UDP"] {
        for (from, to) in [(1, 2), (2, 1)] {
            let (site, builder) = Site::build(&[OneInterface], Product::NetworkPair)?;
            let rule = format!("{} dport 7420 drop", protocol.to_lowercase());
            let rules =
                format!("table ip blocked {{ chain input {{ type filter hook input priority 0; {rule}; }}\n}}\n");
            nft(&builder.lab.nodes[to - 1].ns, &rules)?;
            let reason =
                format!("joined:\n  {protocol} port 7420 is blocked from 192.0.2.{from} to 192.0.2.{to}\nTo continue");
            ensure_refused(Exercise::start(site, builder, Product::NetworkPair, None), &reason)?;
        }
    }
    Ok(())
}
