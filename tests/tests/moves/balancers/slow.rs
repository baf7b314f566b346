//! An HAProxy that needs long to load its configuration, as with thousands of certificates.

use anyhow::{Result, ensure};

use super::{
    Balancers, CFG,
    restarts::{assert_takeover_comes_to_rest, on_takeover},
};

/// Starts a pair in which every further load takes this long.
fn slow_pair(name: &str, seconds: u32, sections: &str) -> Result<Balancers> {
    let pair = Balancers::with_haproxy_installed(name)?;
    pair.run_on_nodes(&format!(
        "touch /run/slow.lua; sed -i 's,^global,&\\n  lua-load /run/slow.lua,' {CFG}; systemctl restart haproxy"
    ))?;
    let pair = pair.form("--haproxy", sections)?;
    pair.run_on_nodes(&format!("echo 'os.execute(\"sleep {seconds}\")' >/run/slow.lua"))?;
    Ok(pair)
}

#[test]
fn a_slow_load_fails_no_change_and_no_move() -> Result<()> {
    let pair = slow_pair("slow-load", 21, "drain = 'soft'")?;
    let epoch = pair.epoch()?;
    let apply = "echo /new >/run/new; baton config apply --yes --file /var/lib/haproxy/blocked.acl=/run/new";
    pair.run("lb1", &format!("({apply}; echo exit $?) </dev/null >/run/apply.log 2>&1 &"))?;
    pair.await_output("lb1", "cat /run/apply.log", "Valid on")?;
    pair.await_output("lb1", "cat /run/apply.log", "lb2: revision 1 is in effect")?;
    pair.await_output("lb1", "cat /run/apply.log", "exit 0")?;
    ensure!(pair.https("/new")?.ends_with("403"));
    pair.expect_epoch(epoch)?;
    pair.leave("lb1", "baton move web --no-drain", "web is running on lb2")?;
    // The soft stop on lb1 has only just begun.
    pair.leave("lb2", "systemctl stop --no-block baton", "")
}

#[test]
fn a_move_during_the_reload_does_not_revert_a_change() -> Result<()> {
    let pair = slow_pair("slow-moved", 6, "")?;
    let apply = "echo /new >/run/new; baton config apply --yes --file /var/lib/haproxy/blocked.acl=/run/new";
    pair.run("lb1", &format!("(set +e; {apply}; echo exit $?) </dev/null >/run/apply.log 2>&1 &"))?;
    pair.await_output("lb1", "cat /run/apply.log", "lb2: revision 1 is in effect")?;
    pair.await_output("lb1", "journalctl -u haproxy", "Reloading HAProxy")?;
    pair.run("lb1", "baton move web --no-drain")?;
    pair.await_output("lb1", "cat /run/apply.log", "exit ")?;
    let output = pair.run("lb1", "cat /run/apply.log")?;
    ensure!(output.contains("exit 0"), "{output}");
    pair.run("lb2", "baton move web --no-drain")?;
    pair.await_service("lb1")?;
    ensure!(pair.https("/new")?.ends_with("403"));
    let journal = pair.run("lb1", "journalctl -u baton")?;
    ensure!(!journal.contains("gratuitous ARP") && !journal.contains("may be unreachable"), "{journal}");
    Ok(())
}

#[test]
fn a_unit_that_exits_while_it_loads_is_reported_with_its_journal() -> Result<()> {
    let pair = slow_pair("slow-exit", 6, "")?;
    pair.run("lb2", "systemctl stop baton; systemctl stop haproxy; systemctl start --no-block haproxy")?;
    pair.run("lb2", "systemctl start --no-block --job-mode=ignore-dependencies baton")?;
    pair.await_output("lb2", "journalctl -u baton | grep -c 'INFO lease acquired'", "2")?;
    pair.run("lb2", "systemctl kill -s KILL haproxy")?;
    let journal = pair.await_output("lb2", "journalctl -u baton", "see `journalctl -u haproxy")?;
    ensure!(!journal.contains("no reason given"), "{journal}");
    Ok(())
}

#[test]
fn a_slow_restart_moves_the_group_unless_a_notify_script_has_caused_it() -> Result<()> {
    let pair = slow_pair("slow-restart", 16, &on_takeover("systemctl restart --no-block haproxy; sleep 1"))?;
    assert_takeover_comes_to_rest(&pair)?;
    pair.run_on_nodes("rm /run/armed")?;
    pair.run("lb2", "systemctl restart --no-block haproxy")?;
    pair.await_service("lb1")?;
    pair.await_health()
}

#[test]
fn a_reload_that_is_under_way_is_not_recommended() -> Result<()> {
    let pair = slow_pair("slow-advice", 6, "")?;
    pair.run("lb1", ": >/run/slow.lua")?;
    pair.run("lb2", &format!("echo '# new' >>{CFG}; baton resource reload web haproxy"))?;
    let journal = pair.run("lb2", "journalctl -u baton")?;
    ensure!(!journal.contains("has changed since HAProxy loaded it"), "{journal}");
    Ok(())
}
