//! What the other machines on the client network must be spared.

use std::{fs, thread, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::sites::{Product, Trait::*, exercise::Exercise, nft};

use super::{append, configuration, ensure_refused, on_site};

fn vip(host: u8) -> String {
    format!("[[group.vip]]\naddress = \"192.0.2.{host}/24\"\n")
}

#[test]
fn the_address_of_another_machine_is_refused_as_a_vip() -> Result<()> {
    on_site(&[OneInterface, ConflictDetection], Product::NetworkPair, |exercise, owner| {
        for (host, reason) in
            [(202, "in use by the gateway"), (201, "in use by another machine (MAC address 02:00:00:00:00:c9)")]
        {
            let before = append(exercise, owner, &vip(host))?;
            ensure_refused(exercise.command(owner, &["config", "apply", "--yes"]), reason)?;
            ensure_refused(exercise.command(owner, &["reload"]), reason)?;
            ensure!(exercise.command(owner, &["config", "apply", "--dry-run", "--force"])?.contains(reason));
            fs::write(configuration(exercise, owner), before)?;
        }
        let before = append(exercise, owner, &vip(101))?;
        let preview = exercise.command(owner, &["config", "apply", "--dry-run"])?;
        ensure!(!preview.contains("in use") && !preview.contains("warning"), "{preview}");
        Ok(fs::write(configuration(exercise, owner), before)?)
    })
}

#[test]
fn a_vip_that_is_added_to_stopped_agents_waits_until_its_address_is_free() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, _| {
        let neighbor = exercise.scene.lab.client()?.ns.clone();
        neighbor.ip("address add 192.0.2.101/24 dev front0")?;
        exercise.scene.system.stop()?;
        for node in [0, 1] {
            append(exercise, node, &(vip(101) + &vip(102)))?;
        }
        exercise.scene.system.start(&exercise.scene.lab)?;
        let holders = |exercise: &Exercise, host: u8| -> Result<usize> {
            let mut count = 0;
            for node in &exercise.scene.lab.nodes {
                let list = String::from_utf8(node.ns.command("ip").arg("address").output()?.stdout)?;
                count += usize::from(list.contains(&format!("192.0.2.{host}/")));
            }
            Ok(count)
        };
        exercise.eventually(|exercise| {
            let problems = format!("{:?}", exercise.problems(0)?);
            ensure!(problems.contains("until it is free") && holders(exercise, 102)? == 1, "{problems}");
            Ok(())
        })?;
        ensure!(holders(exercise, 101)? == 0, "a node has taken the address of another machine");

        neighbor.ip("address del 192.0.2.101/24 dev front0")?;
        exercise.eventually(|exercise| {
            ensure!(holders(exercise, 101)? == 1, "the free address is not served");
            Ok(())
        })?;
        // The standby must have enabled the VIPs too, although the owner answers for them.
        exercise.command(0, &["move", "web", "--no-drain"])?;
        exercise.eventually(|exercise| {
            let problems = [exercise.problems(0)?, exercise.problems(1)?].concat();
            ensure!(problems.is_empty() && holders(exercise, 101)? == 1, "{problems:?}");
            Ok(())
        })
    })
}

#[test]
fn many_vips_stay_below_the_arp_limit_even_while_the_gateway_is_away() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        let groups = (120..136).map(|host| format!("[[group]]\nname = \"g{host}\"\n{}", vip(host)));
        append(exercise, owner, &(101..117).map(vip).chain(groups).collect::<String>())?;
        exercise.command(owner, &["config", "apply", "--yes", "--settle", "100ms"])?;
        // The announcements of a start are over after 5 s.
        thread::sleep(Duration::from_secs(8));
        let lab = &exercise.scene.lab;
        for port in ["lb1.front", "lb2.front"] {
            let limit = "limit rate over 15/second burst 15 packets add @exceeded_the_arp_rate { iifname }";
            nft(
                lab.network_faults().switch(),
                &format!("add rule bridge site ports iifname {port} ether type arp {limit}"),
            )?;
        }
        // Together, these cover one cycle of the periodic announcements.
        thread::sleep(Duration::from_secs(16));
        lab.network_faults().cut_off("client2", &["front"])?;
        thread::sleep(Duration::from_secs(16));
        lab.network_faults().heal()
    })
}

#[test]
fn a_virtual_mac_address_is_refused_on_a_macvlan() -> Result<()> {
    on_site(&[OneInterface, Macvlan], Product::NetworkPair, |exercise, owner| {
        let before =
            append(exercise, owner, &format!("[[group]]\nname = \"other\"\nvirtual_mac = \"auto\"\n{}", vip(101)))?;
        for command in [&["check"][..], &["config", "apply", "--yes"]] {
            ensure_refused(exercise.command(owner, command), "cannot work on front0")?;
        }
        Ok(fs::write(configuration(exercise, owner), before)?)
    })
}
