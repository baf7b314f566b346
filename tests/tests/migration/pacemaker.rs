//! A trial, a cutover and a rollback with Pacemaker.

use anyhow::Result;
use baton_lab::wait;

use crate::{
    client::Client,
    site::{MEMBERS, NODES, Site, TIMEOUT, VIP},
};

const COROSYNC: &str = "totem {\nversion: 2\ncluster_name: lab\ntoken: 5000\n}\nnodelist {\n\
    node {\nname: lb1\nnodeid: 1\nring0_addr: 10.0.0.1\n}\nnode {\nname: lb2\nnodeid: 2\nring0_addr: 10.0.0.2\n}\n}\n\
    quorum {\nprovider: corosync_votequorum\ntwo_node: 1\n}\nsystem {\nmove_to_root_cgroup: no\n}\n";
const RESOURCES: &str = r#"<configuration><crm_config><cluster_property_set id="options">
<nvpair id="fencing" name="stonith-enabled" value="false"/><nvpair id="election" name="dc-deadtime" value="3s"/>
</cluster_property_set></crm_config><nodes><node id="1" uname="lb1"/><node id="2" uname="lb2"/></nodes>
<resources><group id="web"><primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2">
<instance_attributes id="vip"><nvpair id="ip" name="ip" value="192.0.2.10"/><nvpair id="nic" name="nic" value="front0"/>
<nvpair id="mask" name="cidr_netmask" value="24"/></instance_attributes></primitive>
<primitive id="nginx" class="systemd" type="nginx"/></group></resources>
<constraints><rsc_location id="home" rsc="web" node="lb1" score="50"/></constraints></configuration>"#;

/// Kills the agent on lb2 after it has stopped Pacemaker, and before it can stop Corosync.
fn cut_over_with_a_crash_of_the_standby(site: &Site) -> Result<()> {
    let drop_ins = "/run/systemd/system/pacemaker.service.d";
    let crash = "[Service]\nExecStopPost=-/bin/systemctl kill -s KILL baton\n\
        ExecStopPost=-/bin/sh -c 'systemctl is-active corosync >/run/corosync.state'\n";
    site.members["lb2"].write(&format!("{drop_ins}/crash.conf"), 0o644, crash)?;
    site.run("lb2", "systemctl daemon-reload")?;
    wait::until(TIMEOUT * 3, "a cutover that outlasts the crash", || {
        site.run("lb2", "rm -f /run/corosync.state")?;
        match site.run("lb1", "baton cutover --yes") {
            // On a busy machine, the agent returns so late that the others rightly undo the cutover.
            Err(error) if format!("{error:#}").contains("was undone, because lb2 stopped responding") => {
                site.await_status("Cutover: ready").map(|()| false)
            }
            result => result.map(|_| true),
        }
    })?;
    site.run("lb2", &format!("grep -x active /run/corosync.state; rm -r {drop_ins}; systemctl daemon-reload")).map(drop)
}

// Support: procedures, real: Migration from Pacemaker
// Tested: Trial, cutover and rollback, with a connected client.
#[test]
fn a_running_service_passes_from_pacemaker_to_baton_and_back() -> Result<()> {
    let site = Site::with_arbiter("pacemaker")?;
    for node in NODES {
        site.members[node].write("/etc/corosync/corosync.conf", 0o644, COROSYNC)?;
        let cib = format!(
            r#"<cib validate-with="pacemaker-3.0" admin_epoch="0" epoch="1" num_updates="0">{RESOURCES}<status/></cib>"#
        );
        site.run(node, "systemctl stop nginx; rm -f /var/lib/pacemaker/cib/*")?;
        site.members[node].write("/var/lib/pacemaker/cib/cib.xml", 0o600, cib)?;
        site.run(node, "chown hacluster /var/lib/pacemaker/cib/cib.xml; systemctl enable --now corosync pacemaker")?;
    }
    site.await_service("lb1")?;
    let client = Client::start(&site, VIP, "lb1")?;
    site.create(&format!("baton cluster init --trial pacemaker {MEMBERS} --arbiter arb=192.0.2.13"))?;
    site.await_readiness()?;
    cut_over_with_a_crash_of_the_standby(&site)?;
    for node in NODES {
        site.expect(node, "systemctl is-enabled pacemaker || systemctl is-active corosync", 3, "disabled inactive")?;
    }
    site.run("lb2", "baton cutover --rollback --yes; crm_resource --wait")?;
    client.finish()?;
    site.run("lb1", "systemctl stop pacemaker")?;
    site.await_service("lb2")?;

    // A group with a fence changes daemons only while it is stopped.
    site.edit(r#"sed -i "s/^..group..$/&\nfence = [\"manual\"]/""#)?;
    site.expect("lb1", "baton cutover --yes --force", 3, "web has storage")?;
    site.run("lb2", "systemctl stop pacemaker")?;
    site.expect("lb1", "baton cutover --yes", 0, "Pacemaker is not running")?;
    site.await_service(site.status("lb1")?["groups"][0]["owner"].as_str().unwrap_or_default())?;
    site.expect("lb1", "baton cutover --rollback --yes", 3, "baton group stop web")?;
    site.run("lb1", "baton group stop web; baton cutover --rollback --yes")?;
    site.await_output("lb1", "curl -s -m 1 192.0.2.10", "lb").map(drop)
}
