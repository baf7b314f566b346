//! Cutovers and rollbacks that succeed, with a client connected throughout.

use anyhow::{Result, ensure};
use baton_lab::manual_page::Page;

use crate::{
    client::Client,
    site::{MEMBERS, NOTIFY, Site, VIP, instance},
};

const PAGE: &str = include_str!("../../../docs/how-to/migrate-from-keepalived.md");

// Support: procedures, real: Migration from keepalived 2.2.7
// Tested: Trial, cutover and rollback, with a connected client.
// Not tested: A cutover with traffic through IPVS.
#[test]
fn the_manual_leads_to_baton_and_back_without_a_broken_connection_or_a_notification() -> Result<()> {
    let mut page = Page::commands(PAGE);
    let site = Site::pair("cutover")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", NOTIFY))?;
    let before = site.settings("lb1")?;
    let client = Client::start(&site, VIP, "lb1")?;
    let join = site.create(&page.take("cluster init")?)?;
    ensure!(page.take("cluster join")?.trim().split("TOKEN").all(|part| join.contains(part)), "{join}");
    site.await_readiness()?;
    site.expect("lb1", page.take("baton status")?.trim(), 0, "This is a trial")?;

    site.expect("lb2", &format!("{} --yes", page.take("baton cutover")?.trim()), 0, "TCP 192.0.2.10:80")?;
    site.expect("lb1", "baton status", 0, "1/1 groups serving")?;
    site.expect("lb1", "systemctl is-enabled keepalived || systemctl is-active keepalived", 3, "disabled inactive")?;
    site.expect("lb1", "baton cutover", 0, "nothing was changed")?;
    site.run("lb1", &format!("{} --yes", page.take("--rollback")?.trim()))?;
    site.check_settings("lb1", &before)?;
    site.run("lb1", "baton cutover --yes")?;
    site.run("lb2", "baton cutover --rollback --yes")?;
    site.check_notifications()?;
    client.finish()?;

    // `systemctl stop` signals all processes of the unit, which can include the notify script.
    site.run("lb1", "systemctl kill --kill-who=main keepalived")?;
    site.await_service("lb2")?;
    site.await_output("lb1", "cat /run/states", "STOP")?;
    // The next test runs the import.
    ensure!(page.remaining().len() == 1, "no test runs {:?}", page.remaining());
    Ok(())
}

#[test]
fn a_master_with_the_lower_priority_stays_the_owner_in_a_cluster_with_an_arbiter() -> Result<()> {
    let mut site = Site::with_arbiter("nopreempt")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", &format!("nopreempt\n{NOTIFY}")))?;
    site.run("lb1", "systemctl stop keepalived")?;
    site.await_service("lb2")?;
    site.run(
        "lb1",
        "systemctl start keepalived; cp /etc/keepalived/keepalived.conf lb1.conf; sed s/150/100/ lb1.conf >lb2.conf",
    )?;
    let client = Client::start(&site, VIP, "lb2")?;
    site.run("lb1", &Page::commands(PAGE).take("baton import")?)?;
    site.create("baton cluster init")?;
    site.await_readiness()?;
    site.run("lb1", "baton cutover --yes; baton cutover --rollback --yes; baton cutover --yes")?;
    site.expect("arb", "baton status", 0, "web serving lb2")?;
    client.finish()?;
    site.power_off("lb2")?;
    site.await_service("lb1")
}

#[test]
fn two_masters_keep_their_virtual_mac_their_routes_and_their_ipv6_address() -> Result<()> {
    let routing = "use_vmac\nvirtual_routes {\n 203.0.113.0/24 via 192.0.2.31 dev front0 table 7\n}\n\
                   virtual_rules {\n from 198.51.100.0/24 table 7 priority 70\n}";
    let route6 = "virtual_routes {\n 2001:db8:7::/64 via 2001:db8::31 dev front0 metric 7\n}";
    let second = instance("six", 52, "2001:db8::10/64", route6)
        .replace(" priority PRIORITY", "@lb1 priority 9\n@lb2 priority 200");
    let synchronized =
        instance("more", 53, "192.0.2.20/24", "use_vmac") + "vrrp_sync_group both {\ngroup {\nweb\nmore\n}\n}\n";
    let site = Site::pair("masters")?;
    site.start_keepalived(&(instance("web", 51, "192.0.2.10/24", routing) + &second + &synchronized))?;
    site.await_service_at("[2001:db8::10]", "lb2")?;
    site.start_trial()?;
    let before = [site.settings("lb1")?, site.settings("lb2")?];
    let clients = [Client::start(&site, VIP, "lb1")?, Client::start(&site, "2001:db8::10", "lb2")?];
    site.run("lb1", "baton cutover --yes; baton cutover --rollback --yes")?;
    site.check_settings("lb1", &before[0])?;
    site.check_settings("lb2", &before[1])?;
    site.run("lb1", "baton cutover --yes")?;
    clients.into_iter().try_for_each(Client::finish)?;

    // Nothing of keepalived stays behind when the groups leave.
    for (node, other) in [("lb1", "lb2"), ("lb2", "lb1")] {
        site.run(node, "baton standby")?;
        site.await_service(other)?;
        let leftovers =
            "(ip link; ip rule; ip route show table all; nft list tables) | grep 'vrrp\\|keepalived\\| 7' || echo none";
        site.await_output(node, leftovers, "none")?;
        site.run(node, "baton online")?;
    }
    Ok(())
}

#[test]
fn the_importers_sample_passes_to_baton_and_back() -> Result<()> {
    let sample = include_str!("../../../agent/import/tests/samples/keepalived/pair.conf");
    // The kernel may lack IPVS.
    let mut text = sample.split("virtual_server").next().unwrap_or_default().to_owned();
    for (theirs, ours) in [
        ("ens4", "front0"),
        ("ens5", "bp0"),
        ("ens9", "bp0"),
        ("via 198.51.100.1", "via 192.0.2.31"),
        ("198.51.100.11", "192.0.2.20"),
        ("198.51.100.", "192.0.2."),
        ("2001:db8:51:", "2001:db8:"),
        ("10.20.0.1/16", "10.0.0.10/24"),
        ("priority 150", "priority PRIORITY"),
        ("pidof haproxy", "pidof nginx"),
        ("unknown_word 7", ""),
        // keepalived ignores an IPv6 address among IPv4 ones, and the rest of a line after a brace.
        ("        2001:db8::10/64\n    }", "    }\n    virtual_ipaddress_excluded {\n        2001:db8::10/64\n    }"),
        ("{ 10.0.0.10/24 }", "{\n10.0.0.10/24\n}"),
    ] {
        ensure!(text.contains(theirs), "the sample has no {theirs:?}");
        text = text.replace(theirs, ours);
    }
    let site = Site::pair("sample")?;
    site.run_on_nodes(
        "for name in uplink changed; do printf '#!/bin/sh\\n' | install /dev/stdin /usr/local/sbin/$name.sh; done",
    )?;
    site.start_keepalived(&text)?;
    site.start_trial()?;
    let before = site.settings("lb1")?;
    let clients = [VIP, "192.0.2.20", "2001:db8::10"].map(|vip| Client::start(&site, vip, "lb1"));
    site.run("lb1", "baton cutover --yes; ip route show table 20 | grep default; ip rule | grep 'lookup 20'")?;
    site.run("lb1", "baton cutover --rollback --yes")?;
    site.check_settings("lb1", &before)?;
    clients.into_iter().try_for_each(|client| client?.finish())
}

/// The kernel may lack IPVS, so keepalived has no virtual server here.
#[test]
fn the_keepalived_for_ipvs_and_the_one_for_vrrp_replace_each_other() -> Result<()> {
    let site = Site::in_trial("checker", "")?;
    site.append(
        "[[group.resource]]\nname = 'ipvs'\nkind = 'process'\neverywhere = true\n\
         command = ['/usr/sbin/keepalived', '--check', '--dont-fork']\n",
    )?;
    let client = Client::start(&site, VIP, "lb1")?;
    for _ in 0..2 {
        site.await_status("Cutover: ready")?;
        site.expect("lb1", "baton cutover --yes; pgrep -a keepalived", 0, "--check")?;
        site.run("lb1", "baton cutover --rollback --yes")?;
    }
    client.finish()
}

fn replace_lb2(site: &Site) -> Result<()> {
    site.run("lb2", "systemctl stop baton; rm -r /var/lib/baton /etc/baton /run/baton")?;
    site.await_status("1/2 members online")?;
    site.invite("baton member replace lb2").map(drop)
}

#[test]
fn a_replaced_node_loads_the_managed_files_after_the_cutover_that_it_has_missed() -> Result<()> {
    const CFG: &str = "/etc/haproxy/haproxy.cfg";
    let site = Site::pair("replaced-files")?;
    let text = "global\n stats socket /run/haproxy/admin.sock level admin\n\
                frontend web\n mode http\n timeout client 5s\n bind :81\n \
                http-request return content-type text/plain string stock";
    let start = format!("echo '{text}' >{CFG}; mkdir -p /run/haproxy; systemctl restart haproxy");
    site.run_on_nodes(&start)?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", ""))?;
    site.start_trial()?;
    let init = format!("baton cluster init --trial keepalived {MEMBERS} --tie-breaker network --timeout 1s");
    site.expect("lb1", &format!("{init} --haproxy"), 2, "`--haproxy` has no effect")?;
    site.expect("lb1", &format!("{init} --name other"), 2, "already exists")?;
    site.expect("lb1", "baton cluster init --trial keepalived --timeout 1s --name other", 2, "already exists")?;
    site.append(&format!("[[group.haproxy]]\nconfig = '{CFG}'\nmanaged = 'systemd'\n"))?;
    site.await_status("Cutover: ready")?;
    site.run("lb1", "baton cutover --yes")?;
    site.run_on_nodes("echo 192.0.2.99 >/etc/haproxy/denied")?;
    let edit = "s/stock/managed/; s|bind :81|&\\n http-request deny if { src -f /etc/haproxy/denied }|";
    site.run("lb1", &format!("sed -i '{edit}' {CFG}; baton config apply --yes --settle 1s --file {CFG}"))?;
    let page = "curl --silent --noproxy '*' http://192.0.2.12:81/";
    site.run("lb2", &format!("systemctl stop baton; {start}"))?;
    replace_lb2(&site)?;
    site.await_output("lb1", page, "managed")?;
    // The command holds the port for joining until it ends.
    site.await_inviter("finished")?;

    // The managed file is invalid until the operator has copied another one.
    site.run("lb2", &format!("systemctl stop baton; rm /etc/haproxy/denied; {start}"))?;
    replace_lb2(&site)?;
    site.await_inviter("does not have the managed files yet")?;
    site.await_status("lb2 cannot install revision")?;
    site.run("lb2", "touch /etc/haproxy/denied")?;
    site.await_output("lb1", page, "managed").map(drop)
}

#[test]
fn a_replaced_node_serves_although_it_has_missed_the_cutover() -> Result<()> {
    let site = Site::in_trial("replaced", "")?;
    site.run("lb1", "baton cutover --yes")?;
    replace_lb2(&site)?;
    ensure!(site.await_inviter("finished")?.contains("lb2 is a voting member again"));
    site.await_output("lb2", "baton status", "1/1 groups serving, 2/2 members online. Tolerates")?;
    // The status omits some warnings while a member is cutting over.
    site.await_output("lb1", "baton status --json | tr -d ' \\n'", r#""unfinished":[]"#)?;
    // The probes that were lost while the new machine had no VIP must not be blamed on a firewall.
    site.run("lb1", "! journalctl -u baton | grep 'problem detected.*cannot forward'")?;
    site.run("lb1", "systemctl stop baton")?;
    site.await_service("lb2")
}

#[test]
fn keepalived_cannot_start_until_a_rollback_and_the_last_agent_is_not_removed() -> Result<()> {
    let site = Site::in_trial("barrier", "")?;
    site.run("lb1", "baton cutover --yes")?;
    for node in ["lb1", "lb2"] {
        site.await_output(node, "cat /var/lib/baton/migration.json", "\"has_barrier\":true")?;
        site.run(node, "! systemctl start keepalived && ! systemctl is-active keepalived")?;
    }
    site.expect("lb1", "baton unload --check", 0, "")?;
    site.run("lb2", "systemctl stop baton")?;
    site.expect("lb1", "baton unload --check", 3, "no other node can take web")?;
    site.expect("lb1", "baton unload", 3, "still running")?;
    site.expect("lb1", "baton cutover --rollback --yes --force", 0, "keepalived is in charge")?;
    site.run("lb1", "systemctl is-active keepalived; baton unload --check")?;
    site.await_service("lb1")
}

#[test]
fn a_rollback_restores_the_prefix_beside_a_keepalived_that_is_already_running() -> Result<()> {
    let site = Site::in_trial("running", "")?;
    let addresses = "ip -o address show scope global | awk '{print $2, $4}' | sort";
    let before = site.run("lb1", addresses)?;
    site.run("lb1", "baton cutover --yes")?;
    site.await_output("lb1", "cat /var/lib/baton/migration.json", "\"has_barrier\":true")?;
    site.run("lb1", "rm /etc/systemd/system/keepalived.service.d/zz-replaced-by-baton.conf; systemctl daemon-reload")?;
    site.run("lb1", "systemctl start keepalived")?;
    site.await_output("lb1", "journalctl -t Keepalived_vrrp | grep -c 'MASTER STATE'", "2")?;
    site.run("lb1", "baton cutover --rollback --yes --force")?;
    let after = site.run("lb1", addresses)?;
    ensure!(after == before, "the addresses were\n{before}\nand are\n{after}");
    site.await_service("lb1")
}
