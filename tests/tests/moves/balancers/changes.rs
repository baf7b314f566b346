//! Runtime changes and new files, as clients see them after a move or a crash.

use anyhow::{Result, ensure};
use baton_lab::{booted_site::TIMEOUT, wait};

use super::Balancers;

pub(super) const ACL: &str = "/var/lib/haproxy/blocked.acl";

impl Balancers {
    pub(super) fn expect_codes(&self, expected: &[(&str, &str)]) -> Result<()> {
        for (path, code) in expected {
            let response = self.https(path)?;
            ensure!(response.ends_with(code), "{}\n{path} should give {code}: {response}", self.journals());
        }
        Ok(())
    }

    pub(super) fn await_pattern(&self, node: &str, pattern: &str) -> Result<()> {
        let is_listed = || Ok(self.api(node, &format!("show acl {ACL}")).is_ok_and(|list| list.contains(pattern)));
        wait::until(TIMEOUT, &format!("{pattern} on {node}"), is_listed)
    }
}

#[test]
fn new_files_survive_a_move_and_runtime_changes_survive_a_crash() -> Result<()> {
    let mut pair = Balancers::haproxy("changes", "")?;
    pair.run("lb2", &format!("echo /new >{ACL}; systemctl reload haproxy"))?;
    pair.await_pattern("lb2", "/new")?;
    pair.api("lb1", &format!("add acl {ACL} /first"))?;
    pair.run("lb1", "baton move web --no-drain")?;
    pair.expect_codes(&[("/first", "403"), ("/new", "403"), ("/admin", "200")])?;

    pair.api("lb2", &format!("del acl {ACL} /first"))?;
    pair.run_on_nodes("baton reload")?;
    pair.await_health()?;
    pair.api("lb2", &format!("set server site1/local state maint;add acl {ACL} /second"))?;
    pair.await_pattern("lb1", "/second")?;
    pair.expect("lb1", "baton resource changes web haproxy", 0, "maint (was ready)")?;
    pair.0.power_off("lb2")?;
    pair.await_service("lb1")?;
    pair.expect_codes(&[("/second", "403"), ("/first", "503"), ("/admin", "403")])?;
    pair.expect("lb1", "baton resource changes web/haproxy --json", 1, "site1/local state")
}

#[test]
fn differences_are_reported_and_the_copying_can_be_turned_off() -> Result<()> {
    let pair = Balancers::haproxy("differ", "")?;
    pair.api("lb2", "set server site2/local weight 2")?;
    pair.api("lb1", "set server site2/local weight 3")?;
    pair.await_status("server site2/local weight (lb2 keeps its own change)")?;
    pair.expect("lb1", "baton move web --dry-run", 0, "lb2 keeps its own change")?;
    pair.leave("lb1", "baton move web --no-drain", "lb2 keeps its own change")?;
    pair.await_health()?;

    pair.api("lb2", &format!("add acl {ACL} /last"))?;
    pair.run("lb2", "systemctl stop baton")?;
    pair.await_pattern("lb1", "/last")?;
    pair.run("lb2", "systemctl start baton")?;
    pair.await_health()?;

    pair.append("copy_changes = false\n")?;
    pair.await_health()?;
    pair.api("lb1", &format!("add acl {ACL} /local"))?;
    pair.run("lb1", "baton move web lb2")?;
    pair.expect_codes(&[("/local", "200"), ("/last", "403")])?;
    pair.expect("lb1", "baton resource changes web haproxy", 0, "`copy_changes` is false")
}
