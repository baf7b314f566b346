//! A trial observes keepalived, and changes nothing.

use anyhow::{Result, ensure};

use crate::{
    client::Client,
    site::{MEMBERS, NODES, NOTIFY, Site, VIP, instance},
};

pub fn block(site: &Site, node: &str, packets: &str) -> Result<()> {
    let table = format!("table inet test {{ chain input {{ type filter hook input priority 0; {packets} drop; }}; }}");
    site.run(node, &format!("nft '{table}'")).map(drop)
}

#[test]
fn a_trial_harms_no_client_and_leaves_no_trace() -> Result<()> {
    let site = Site::pair("trial")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", NOTIFY))?;
    let before = [site.settings("lb1")?, site.settings("lb2")?];
    let client = Client::start(&site, VIP, "lb1")?;
    site.start_trial()?;
    ensure!(site.status("lb1")?["groups"][0]["state"] == "trial");
    site.expect("lb1", "curl -s 127.0.0.1:9420/metrics | grep trial", 0, "state=\"trial\"")?;
    site.expect("lb1", "baton move web", 3, "only observes")?;
    site.expect("lb1", "baton drill --yes", 3, "baton cutover")?;

    // Neither a new resource nor the removal of the key ends the trial.
    site.append("[[group.resource]]\nname = \"app\"\nkind = \"process\"\ncommand = [\"/bin/touch\", \"/run/ran\"]\n")?;
    site.edit("sed -i /^migrate_from/d")?;
    site.run("lb1", "systemctl kill -s STOP baton")?;
    site.await_output("lb2", "baton status", "Baton would have moved web from lb1 to lb2")?;
    site.run("lb1", "systemctl kill -s KILL baton")?;
    site.await_status("Cutover: ready")?;

    for (node, before) in NODES.iter().zip(before) {
        site.check_settings(node, &before)?;
        for script in [include_str!("../../../config/package/prerm"), include_str!("../../../config/package/postrm")] {
            site.members[*node].run(&["sh", "-c", script, "script", "remove"])?;
        }
        let traces = "find /etc /var/lib /run /sys/fs/bpf -name '*baton*' ! -name baton.service; ip link | grep baton; nft list tables";
        ensure!(site.run(node, &format!("test ! -e /run/ran; set +e; {traces}"))?.is_empty());
    }
    site.check_notifications()?;
    client.finish()
}

#[test]
fn the_status_reports_what_keepalived_did_while_the_nodes_were_separated() -> Result<()> {
    let site = Site::in_trial("split", "")?;
    let lab = &site.scene.lab;
    lab.network_faults().cut_between("lb1", "lb2", &lab.networks())?;
    site.await_output("lb2", "ip address", "192.0.2.10/24")?;
    site.await_status("allow TCP and UDP port 7420")?;
    site.expect("lb1", "baton cutover --yes --force", 3, "lb2 does not respond")?;
    site.run("lb1", "sleep 1")?;
    lab.network_faults().heal()?;
    site.await_status("both lb1 and lb2 had the VIPs of web")?;
    site.run("lb2", "systemctl restart baton")?;
    site.await_output("lb2", "baton status", "keepalived on lb2 took web from lb1")?;

    site.await_status("Cutover: ready")?;
    block(&site, "lb2", "ip protocol vrrp")?;
    site.await_status("Times that two nodes had the same VIP: 2")?;
    site.run("lb1", "baton status")?;
    site.expect("lb1", "baton cutover --yes", 3, "both lb1 and lb2 have VIPs of web")
}

#[test]
fn an_agent_that_serves_reports_keepalived_and_corrects_its_last_notification() -> Result<()> {
    let site = Site::pair("rival")?;
    // keepalived does not wait for its last script, which systemd could otherwise kill before it has run.
    let unit = "/etc/systemd/system/keepalived.service.d";
    site.run("lb1", &format!("mkdir -p {unit}; printf '[Service]\\nKillMode=process' >{unit}/script.conf"))?;
    site.run("lb1", "systemctl daemon-reload")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", NOTIFY))?;
    site.run("lb2", "systemctl stop keepalived")?;
    let import = "baton import keepalived lb1=/etc/keepalived/keepalived.conf --priority lb2=100 --tie-breaker network";
    site.run("lb1", &format!("{import} {MEMBERS} --output /etc/baton/baton.toml"))?;
    site.expect("lb1", "baton import verify", 0, "port 7420")?;
    site.create("baton cluster init")?;
    site.expect("lb1", "cat /run/init.log", 0, "keepalived is running with the same VIP")?;
    NODES.iter().try_for_each(|node| site.run(node, "systemctl start baton").map(drop))?;
    site.await_status("keepalived is running with the same VIP 192.0.2.10")?;
    site.await_output("lb1", "cat /run/baton/web.notified", "owner")?;
    site.run("lb1", "systemctl stop keepalived")?;
    site.await_output("lb1", "cat /run/states", "STOP MASTER")?;
    site.await_service("lb1")
}

#[test]
fn a_trial_powers_no_node_off() -> Result<()> {
    let site = Site::pair("nofence")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", ""))?;
    let mut text = "[cluster]\nname = 'lb'\nkey_file = 'cluster.key'\ntwo_nodes = true\nmigrate_from = 'keepalived'\n\
                    [[group]]\nname = 'web'\n[[group.vip]]\naddress = '192.0.2.10/24'\n"
        .to_owned();
    for (id, node) in (1..).zip(NODES) {
        site.run(node, "printf on | tee /run/lb1.power /run/lb2.power")?;
        text += &format!(
            "[[voter]]\nid = {id}\nname = '{node}'\nrole = 'node'\nbackplane = ['192.0.2.1{id}']\ninterfaces = ['front0']\n\
             [[fence_device]]\nname = '{node}'\nagent = 'fence_dummy'\nnodes = ['{node}']\n\
             parameters = {{ status_file = '/run/{node}.power' }}\n"
        );
    }
    site.members["lb1"].write("/etc/baton/baton.toml", 0o600, text)?;
    site.create("baton cluster init")?;
    site.await_status("2/2 members online")?;
    site.await_status("web lb1 lb1")?;
    site.run("lb1", "systemctl kill -s STOP baton")?;
    site.await_output("lb2", "baton events", "Baton would have switched the power of lb1")?;
    site.run("lb2", "grep -x on /run/lb1.power")?;
    site.run("lb1", "systemctl kill -s CONT baton")?;
    site.await_status("Cutover: ready")
}

#[test]
fn join_warns_of_the_blocked_ports_of_a_third_member_and_of_a_database() -> Result<()> {
    let site = Site::with_arbiter("third")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", ""))?;
    let rules = "table ip blocked { chain input { type filter hook input priority 0; tcp dport 7420 drop; }; }";
    site.run("arb", &format!("nft '{rules}'"))?;
    site.run("lb1", "cp /etc/keepalived/keepalived.conf lb1.conf; sed s/150/100/ lb1.conf >lb2.conf")?;
    let page = baton_lab::manual_page::Page::commands(include_str!("../../../docs/how-to/migrate-from-keepalived.md"));
    site.run("lb1", &{ page }.take("baton import")?)?;
    block(&site, "lb1", "tcp dport 6379")?;
    let database = "[[group]]\nname = \"cache\"\n[[group.resource]]\nname = \"redis\"\nkind = \"ocf\"\n\
                    agent = \"ocf:heartbeat:redis\"\nrole = \"promoted\"\nreplicas = true\n";
    site.run("lb1", &format!("printf '{database}' >>/etc/baton/baton.toml"))?;
    site.run("lb1", "baton cluster init </dev/null >/run/init.log 2>&1 &")?;
    let printed = site.await_output("lb1", "cat /run/init.log", "The firewalls")?;
    let join = printed.lines().find(|line| line.contains("baton cluster join")).unwrap_or_default();
    let printed = site.run("lb2", &format!("{join} 2>&1"))?;
    ensure!(printed.contains("does not answer on TCP port 7420"), printed);
    ensure!(printed.contains("lb1 does not answer on TCP port 6379, on which cache/redis replicates"), printed);
    Ok(())
}
