//! A cluster with an arbiter, an IPv6 VIP, a route and a rule, and the steps that all tests share.

use anyhow::{Context as _, Result, ensure};
use baton_lab::booted_site::{BootedSite, NODES, PATIENT, VIP, client::Client};

const INIT: &str = "baton cluster init --node lb1=10.0.0.1,192.0.2.11 --node lb2=10.0.0.2,192.0.2.12 \
    --arbiter arb=10.0.0.3,192.0.2.13 --vip web=192.0.2.10/24 --accept-changes --admin-key";
const VIP6: &str = "2001:db8::10";
const ADDITIONS: &str = r#"
[[group.vip]]
address = "2001:db8::10/64"
[[group.route]]
to = "203.0.113.0/24"
via = "192.0.2.31"
table = 7
[[group.rule]]
from = "198.51.100.0/24"
table = 7
"#;

pub struct Cluster {
    pub site: BootedSite,
}

impl Cluster {
    /// Creates the cluster, with lb1 as the owner.
    pub fn create(site: BootedSite) -> Result<Self> {
        site.create(INIT)?;
        for member in site.members.keys() {
            site.run(member, &format!("cd /etc/baton; {PATIENT} baton.toml; echo '{ADDITIONS}' >>baton.toml"))?;
            site.run(member, "systemctl start baton")?;
        }
        let cluster = Self { site };
        cluster.move_to("lb1")?;
        Ok(cluster)
    }

    pub fn move_to(&self, node: &str) -> Result<()> {
        self.await_health()?;
        self.site.run(node, &format!("baton move web {node} --timeout 1m"))?;
        self.await_owner(node)?;
        self.await_health()
    }

    pub fn await_health(&self) -> Result<()> {
        NODES.iter().try_for_each(|node| self.site.await_output(node, "baton status", "Health: OK").map(drop))
    }

    /// Waits until a node serves both VIPs, and has the group's route and rule.
    pub fn await_owner(&self, node: &str) -> Result<()> {
        self.site.await_service(node)?;
        self.site.await_service_at(&format!("[{VIP6}]"), node)?;
        self.site.await_output(node, "ip route show table 7", "203.0.113.0/24")?;
        self.site.await_output(node, "ip rule", "198.51.100.0/24").map(drop)
    }

    /// Runs a command on lb1, which must keep the group and answer every request.
    pub fn tolerate(&self, command: &str) -> Result<()> {
        let clients = [Client::start(&self.site, VIP, "lb1")?, Client::start(&self.site, VIP6, "lb1")?];
        // Some commands return before their daemon acts, and nothing may fail in that time either.
        self.site.run("lb1", &format!("{command}; sleep 2"))?;
        self.await_health()?;
        self.finish(clients).with_context(|| format!("`{command}` has disturbed a client"))?;
        self.await_owner("lb1")
    }

    /// Moves the group to lb2 without a failed request, and then cuts that node's power.
    pub fn switch_and_fail_over(mut self) -> Result<()> {
        self.await_health()?;
        let site = &self.site;
        let clients = [Client::before_switchover(site, VIP, "lb1")?, Client::before_switchover(site, VIP6, "lb1")?];
        site.run("lb1", "baton move web lb2 --no-drain")?;
        self.await_owner("lb2")?;
        self.finish(clients).context("the switchover has disturbed a client")?;
        self.await_health()?;
        self.site.power_off("lb2")?;
        self.await_owner("lb1")?;
        // The scene's check for two owners would also pass if a firewall hid them from it.
        let tenures = self.site.scene.wire.tenures(VIP.parse()?, 0, u64::MAX);
        ensure!(tenures.len() >= 3, "the wire observer has missed an owner: {tenures:?}");
        Ok(())
    }

    fn finish(&self, clients: [Client; 2]) -> Result<()> {
        clients.into_iter().try_for_each(Client::finish).with_context(|| self.site.journals())
    }
}
