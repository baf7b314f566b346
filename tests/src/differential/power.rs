//! Boots, shutdowns and faults of the balancers' machines.

use std::{
    fs,
    os::unix::fs::symlink,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

use super::balancers::Balancers;
use crate::{
    booted_site::{BootedSite, NODES},
    chaos::pair::{
        drop_frames,
        schedule::{Episode, Kind},
    },
    faults::NetworkFaults,
    topology::Machine,
};

const NETWORK_DOWN: &str = "address flush dev front0\nlink set front0 down\naddress flush dev bp0\nlink set bp0 down";

impl Balancers {
    fn lab_machine(&self, member: usize) -> Result<Machine> {
        self.machines.scene.lab.voters().nth(member).cloned().context("the lab has no such member")
    }

    /// Returns a path that leads to a member's root directory, whenever that member is on.
    pub fn root_link(&self, member: usize) -> PathBuf {
        self.machines.scene.lab.dir().path().join(format!("{}.root", self.name(member)))
    }

    /// Disconnects the machines that are off and the dead link, and adds the faults of `more`.
    pub fn rewire(&self, more: impl FnOnce(&NetworkFaults) -> Result<()>) -> Result<()> {
        let lab = &self.machines.scene.lab;
        lab.network_faults().replace(|faults| {
            for machine in lab.voters().filter(|machine| !self.machines.members.contains_key(&machine.name)) {
                faults.cut_off(&machine.name, &lab.networks())?;
            }
            if let Some(node) = self.dead_link {
                faults.cut_off(NODES[node], &lab.backplanes())?;
            }
            more(faults)
        })
    }

    pub fn lose_power(&mut self, member: usize) -> Result<()> {
        self.machines.power_off(self.name(member))
    }

    pub fn shut_down(&mut self, member: usize) -> Result<()> {
        self.machines.shut_down(self.name(member))
    }

    pub fn boot(&mut self, member: usize) -> Result<()> {
        self.power_on(member)?;
        self.rewire(|_| Ok(()))?;
        self.start_units(member)
    }

    fn power_on(&mut self, member: usize) -> Result<()> {
        let (began, machine, data) = (Instant::now(), self.lab_machine(member)?, self.data_dir(member));
        BootedSite::forget(&machine)?;
        machine.ns.ip(NETWORK_DOWN)?;
        self.network_up(&machine)?;
        fs::create_dir_all(&data)?;
        let additions = format!(
            "mount --mkdir --bind {} var/lib/baton\nmkdir dev/net\nmknod dev/net/tun c 10 200\n",
            data.display()
        );
        self.machines.power_on(&machine, &additions)?;
        let link = self.root_link(member);
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        symlink(self.machine(member)?.root(), link)?;
        self.boot_time += began.elapsed();
        Ok(())
    }

    fn start_units(&mut self, member: usize) -> Result<()> {
        let (began, daemon) = (Instant::now(), self.daemon);
        let mut script =
            format!("nft -f /etc/nftables.conf; mkdir -p /run/haproxy; systemctl start --no-block {daemon}");
        if member < NODES.len() {
            script += &format!(" {0}; systemctl start {0}", self.site.proxy.name());
            self.nodes[member].reload();
            // The change survives on the other node, if that one has it.
            if self.running_nodes().len() == 1 || self.clients.iter().any(|clients| clients.server().is_none()) {
                self.live.push(0);
            }
        }
        self.run(member, &script)?;
        self.boot_time += began.elapsed();
        Ok(())
    }

    fn network_up(&self, machine: &Machine) -> Result<()> {
        let (id, gateway) = (machine.id, self.machines.scene.lab.gateway()?);
        machine.ns.ip(&format!(
            "address add 192.0.2.1{id}/24 dev front0\nlink set front0 up\nroute replace default via {gateway}\n\
             address add 10.0.0.{id}/24 dev bp0\nlink set bp0 up"
        ))
    }

    /// Does what `systemctl restart networking` does.
    pub fn restart_network(&self, node: usize) -> Result<()> {
        let machine = self.lab_machine(node)?;
        // The flush reports that it is incomplete while Baton restores its VIPs.
        machine.ns.run_with_input("ip", &["-force", "-batch", "-"], NETWORK_DOWN).ok();
        thread::sleep(Duration::from_millis(300));
        self.network_up(&machine)
    }

    fn set_frozen(&self, node: usize, value: &str) -> Result<()> {
        Ok(fs::write(self.machines.scene.lab.dir().cgroup()?.join(NODES[node]).join("cgroup.freeze"), value)?)
    }

    pub fn suffer(&mut self, episode: &Episode) -> Result<()> {
        let (owner, began) = (self.owner_of(0)?, Instant::now());
        for instant in episode.instants() {
            thread::sleep(instant.saturating_sub(began.elapsed()));
            self.advance(episode, owner, instant)?;
        }
        Ok(())
    }

    /// Begins and ends the faults of one instant.
    fn advance(&mut self, episode: &Episode, owner: usize, instant: Duration) -> Result<()> {
        let ending = || episode.0.iter().filter(|fault| fault.time.end == instant).map(|fault| fault.kind);
        for kind in ending() {
            if let Kind::PowerCut(role) = kind {
                self.power_on(role.node(owner))?;
            }
        }
        self.rewire(|faults| drop_frames(faults, &self.machines.scene.lab, episode, owner, instant))?;
        for kind in ending() {
            match kind {
                Kind::PowerCut(role) => self.start_units(role.node(owner))?,
                Kind::Pause(role) => self.set_frozen(role.node(owner), "0")?,
                _ => {}
            }
        }
        for fault in episode.0.iter().filter(|fault| fault.time.start == instant) {
            match fault.kind {
                Kind::PowerCut(role) => self.lose_power(role.node(owner))?,
                Kind::Pause(role) => self.set_frozen(role.node(owner), "1")?,
                // systemd starts the daemon again.
                Kind::Crash(role) => {
                    self.run(role.node(owner), &format!("systemctl kill --signal KILL {}", self.daemon))?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
