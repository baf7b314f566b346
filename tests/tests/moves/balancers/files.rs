//! An operator's own `haproxy.cfg`, which differs from the distribution's.

use anyhow::{Result, ensure};
use baton_lab::booted_site::{NODES, VIP, client::request};

use super::{Balancers, CFG};

const APPLY: &str = "baton config apply --yes --file /etc/haproxy/haproxy.cfg";

fn move_socket(to: &str) -> String {
    format!("sed -i -E 's,(stats socket /run/haproxy/)[a-z]+,\\1{to},' {CFG}")
}

#[test]
fn a_reload_may_move_the_stats_socket() -> Result<()> {
    let pair = Balancers::haproxy("socket", "")?;
    // This connection keeps the owner's first worker running.
    let (epoch, open) = (pair.epoch()?, pair.connect("lb1")?);
    pair.run("lb1", &format!("{}; {APPLY}", move_socket("applied")))?;
    pair.expect("lb2", "baton config history", 0, &format!("Managed files: {CFG}"))?;
    pair.run("lb1", &format!("baton config apply --yes --forget {CFG}"))?;

    let second = pair.connect("lb1")?;
    pair.run_on_nodes(&format!("{}; systemctl reload haproxy", move_socket("reloaded")))?;
    for node in NODES {
        pair.await_output(node, "journalctl -u baton -n 5", "new HAProxy worker started")?;
    }
    pair.await_health()?;
    pair.expect_epoch(epoch)?;
    pair.expect("lb1", "baton resource changes web haproxy", 0, "no runtime changes on lb1, lb2")?;
    [open, second].iter().try_for_each(|stream| request(stream, "lb1"))?;
    ensure!(!pair.journals().contains("exited unexpectedly"), "{}", pair.journals());
    Ok(())
}

#[test]
fn a_rejected_edit_is_reported_until_it_is_undone() -> Result<()> {
    let pair = Balancers::haproxy("undone", "")?;
    pair.run("lb1", &format!("echo '  nonsense' >>{CFG}"))?;
    pair.expect("lb1", APPLY, 3, &format!("If you have edited {CFG} on this machine"))?;
    pair.await_status("has changed since HAProxy loaded it")?;
    pair.run("lb1", &format!("sed -i /nonsense/d {CFG}"))?;
    pair.await_health()
}

#[test]
fn the_advice_of_init_lets_haproxy_bind_a_vip() -> Result<()> {
    let pair = Balancers::with_haproxy_installed("bind-vip")?;
    pair.run_on_nodes(&format!("systemctl stop haproxy; printf 'listen vip\\n  bind {VIP}:7001\\n' >>{CFG}"))?;
    let init = format!(
        "baton cluster init --node lb1=192.0.2.11 --node lb2=192.0.2.12 --vip web={VIP}/24 --tie-breaker network --haproxy"
    );
    let advice = "sysctl net.ipv4.ip_nonlocal_bind=1";
    pair.expect("lb1", &init, 2, advice)?;
    pair.run_on_nodes(&format!("{advice}; systemctl start haproxy"))?;
    pair.form("--haproxy", "")?.await_service("lb1")
}

#[test]
fn a_failed_reload_of_a_unit_is_reported_with_haproxys_message() -> Result<()> {
    let pair = Balancers::haproxy("port-in-use", "")?;
    // The file is valid, but nginx has this port.
    pair.run_on_nodes(&format!("printf 'listen taken\\n  bind :8080\\n' >>{CFG}"))?;
    let output = pair.run("lb1", "! baton resource reload web haproxy 2>&1")?;
    ensure!(output.contains("cannot bind socket"), "{output}");
    pair.await_service("lb1")
}

#[test]
fn a_unit_that_would_not_start_at_boot_is_reported() -> Result<()> {
    let pair = Balancers::haproxy("disabled", "")?;
    let advice = "systemctl enable haproxy.service";
    pair.expect("lb1", "systemctl disable haproxy; baton check 2>&1", 0, advice)?;
    pair.run("lb1", advice)?;
    let output = pair.run("lb1", "baton check 2>&1")?;
    ensure!(!output.contains(advice), "{output}");
    Ok(())
}
