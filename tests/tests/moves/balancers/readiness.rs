//! A target is refused only where it is worse than the owner, and there is always a gentle way off a node.

use anyhow::{Result, ensure};

use super::{Balancers, CFG, NODES};

const WORSE: &str = "backend site7 has 0 of 1 servers up, unlike on lb1";

/// Returns a command that prints the configuration with a backend whose checks fail.
fn with_dead(backend: &str) -> String {
    format!("sed '/^backend {backend}$/{{n;s/$/ port 9/}}' {CFG}")
}

#[test]
fn only_a_backend_that_the_owner_reaches_refuses_a_move_and_force_overrides_it() -> Result<()> {
    let pair = Balancers::haproxy("relative", "")?;
    pair.await_status("backend staging has 0 of 1 servers up")?;
    ensure!(pair.https("/new")? == "lb1 HTTP/2 200");
    pair.api("lb1", "add acl /var/lib/haproxy/blocked.acl /new")?;

    pair.run("lb2", &format!("{} >/run/new; cp /run/new {CFG}; systemctl reload haproxy", with_dead("site7")))?;
    pair.await_status(WORSE)?;
    for command in ["baton move web --dry-run", "baton move web lb2", "baton standby"] {
        pair.expect("lb1", command, 3, WORSE)?;
    }
    pair.expect("lb1", "baton move web --dry-run --force", 0, "would skip the readiness check")?;
    pair.leave("lb1", "baton move web --force --no-drain", "skipped the readiness check")?;
    ensure!(pair.https("/")? == "lb2 HTTP/2 200" && pair.https("/new")?.ends_with("403"));

    // lb1 lacks only what lb2 lacks too.
    pair.leave("lb2", "baton move web --no-drain", "web is running on lb1")?;
    pair.leave("lb1", "baton standby --force --no-drain", "skipped the readiness check")?;
    pair.leave("lb2", "baton online lb1; baton move web lb1 --no-drain", "web is running on lb1")?;
    pair.leave("lb1", "systemctl stop --no-block baton", "")?;
    pair.await_output("lb1", "journalctl -u baton", "stopping: move skipped a preparation").map(drop)
}

#[test]
fn a_dead_backend_neither_blocks_a_change_nor_hides_one_that_breaks_another() -> Result<()> {
    let pair = Balancers::with_haproxy_installed("gate")?;
    // Both nodes get the same file.
    pair.run_on_nodes(&format!("sed -i '/peer /d; /^peers/d; s/ peers balancers//' {CFG}; systemctl restart haproxy"))?;
    let pair = pair.form("", "")?;
    let apply = |print: &str| format!("{print} >/run/new; baton config apply --yes --file {CFG}=/run/new");
    pair.expect("lb1", &apply(&format!("sed s/default_backend/default_bakend/ {CFG}")), 3, "default_bakend")?;

    pair.append(&format!("[[group.haproxy]]\nconfig = '{CFG}'\nmanaged = 'systemd'\n"))?;
    pair.expect("lb1", &apply(&with_dead("site7")), 1, "backend site7 has 0 of 1 servers up")?;
    pair.await_health()?;

    // A requirement that no node meets would be reverted.
    let set_staging = |state| {
        NODES.iter().try_for_each(|node| pair.api(node, &format!("set server staging/gone state {state}")).map(drop))
    };
    set_staging("maint")?;
    pair.append("backends_min = 1\n")?;
    set_staging("ready")?;
    pair.await_status("web is not ready on lb2: web/haproxy: backend staging")?;
    pair.expect("lb1", "baton move web", 3, "`backends_min` is 1")?;
    pair.leave("lb1", "baton move web --force --no-drain", "skipped the readiness check")?;
    pair.edit("sed -i /backends_min/d")?;
    pair.await_health()
}
