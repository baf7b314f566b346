//! A booted site on which another daemon serves the VIP before Baton does.

use std::ops::{Deref, DerefMut};

use anyhow::{Result, ensure};
pub use baton_lab::booted_site::{NODES, TIMEOUT, VIP};
use baton_lab::{
    booted_site::{BootedSite, PATIENT},
    safety::Claimants,
};

pub const MEMBERS: &str = "--node lb1=192.0.2.11 --node lb2=192.0.2.12";
/// Logs its state. It stops nginx unless it hears `MASTER`, and breaks all connections if it hears that twice.
pub const NOTIFY: &str = "notify /etc/keepalived/notify";
const NOTIFY_SCRIPT: &str = "#!/bin/sh\necho $3 >>/run/states\nif [ $3 = MASTER ]; then systemctl restart nginx; else systemctl stop nginx; fi\n";

/// Returns a `vrrp_instance` whose priority is `PRIORITY`.
pub fn instance(name: &str, router_id: u8, vip: &str, more: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface front0\n virtual_router_id {router_id}\n priority PRIORITY\n \
         virtual_ipaddress {{\n  {vip}\n }}\n{more}\n}}\n"
    )
}

pub struct Site(BootedSite);

impl Deref for Site {
    type Target = BootedSite;

    fn deref(&self) -> &BootedSite {
        &self.0
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut BootedSite {
        &mut self.0
    }
}

impl Site {
    pub fn pair(name: &str) -> Result<Self> {
        Self::new(BootedSite::pair(name)?)
    }

    pub fn with_arbiter(name: &str) -> Result<Self> {
        Self::new(BootedSite::with_arbiter(name)?)
    }

    fn new(mut site: BootedSite) -> Result<Self> {
        // The old daemon holds the VIP without a lease.
        site.scene.claimants = Claimants::Any;
        for member in site.members.values() {
            member.write("/etc/keepalived/notify", 0o755, NOTIFY_SCRIPT)?;
            member.write("/run/states", 0o644, "")?;
        }
        Ok(Self(site))
    }

    /// Returns a pair on which keepalived serves the group `web` from lb1, and Baton runs as a trial.
    pub fn in_trial(name: &str, more: &str) -> Result<Self> {
        let site = Self::pair(name)?;
        site.start_keepalived(&instance("web", 51, "192.0.2.10/24", more))?;
        site.start_trial()?;
        Ok(site)
    }

    /// Starts keepalived, with a higher `PRIORITY` on lb1.
    pub fn start_keepalived(&self, configuration: &str) -> Result<()> {
        for (node, priority) in NODES.into_iter().zip(["150", "100"]) {
            let text =
                format!("global_defs {{\n script_user root\n}}\n{}", configuration.replace("PRIORITY", priority));
            self.members[node].write("/etc/keepalived/keepalived.conf", 0o644, text)?;
            self.run(node, "systemctl enable --now keepalived")?;
        }
        self.await_service("lb1")
    }

    pub fn start_trial(&self) -> Result<()> {
        self.create(&format!("baton cluster init --trial keepalived {MEMBERS} --tie-breaker network"))?;
        self.await_readiness()
    }

    /// Waits until a new trial could be cut over, and then lengthens its lease.
    pub fn await_readiness(&self) -> Result<()> {
        self.await_status("Cutover: ready")?;
        self.edit(PATIENT)?;
        self.await_status("Cutover: ready")?;
        NODES.iter().try_for_each(|node| self.run(node, ": >/run/states").map(drop))
    }

    /// Fails if the script on lb1 has run at all, or that on lb2 with another state than `BACKUP`.
    pub fn check_notifications(&self) -> Result<()> {
        self.run("lb1", "cat /run/states; test ! -s /run/states")?;
        self.expect("lb2", "grep -v BACKUP /run/states", 1, "")
    }

    /// Describes everything that the old daemon and its clients depend on.
    pub fn settings(&self, node: &str) -> Result<String> {
        let script = "ip -o address show scope global | awk '{print $2, $4}' | sort; ip route show table all | grep -v 'fe80\\|ff00' | sort; \
                      ip rule; sysctl -a -r 'front0|conf.all|nonlocal'; systemctl show -p KillMode keepalived; systemctl is-enabled keepalived; \
                      ls -A /etc/keepalived; cat /etc/keepalived/keepalived.conf";
        self.members[node].run(&["sh", "-c", script])
    }

    pub fn check_settings(&self, node: &str, before: &str) -> Result<()> {
        let after = self.settings(node)?;
        let missing = |from: &str, other: &str| {
            Vec::from_iter(other.lines().filter(|line| !from.contains(line)).map(str::to_owned))
        };
        ensure!(
            after == before,
            "{node} has lost {:?}, and gained {:?}",
            missing(&after, before),
            missing(before, &after)
        );
        Ok(())
    }
}
