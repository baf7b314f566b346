//! keepalived as a system under test. Each node runs one VRRP instance over the first backplane
//! link, with the VIPs on the client-facing interface.

use std::{fmt::Write, fs, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context, Result, bail};

use crate::{
    overlap::Tenure,
    process::Proc,
    sites::Trait,
    system::System,
    topology::{Lab, VIP4, VIP6},
};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// keepalived on all nodes of a lab.
#[derive(Debug)]
pub struct Keepalived {
    advert: &'static str,
    profile: &'static str,
    period: Duration,
    realtime: bool,
    /// Whether a switchover lowers the owner's priority instead of stopping its daemon.
    by_priority: bool,
    /// The interface of the advertisements.
    interface: &'static str,
    members: Vec<Option<Proc>>,
    /// The node that the last switchover moved away from, which the next repair restores.
    leaving: Option<usize>,
    /// The log files. A restarted daemon appends to the same file, so counts never decrease.
    logs: Vec<PathBuf>,
}

impl Keepalived {
    /// Uses keepalived's default of one advertisement per second.
    pub fn default_setting() -> Self {
        Self::new("1", "1s", Duration::from_secs(1), false)
    }

    /// Uses keepalived's shortest advertisement interval, 10 ms, with real-time priority.
    pub fn fastest_realtime() -> Self {
        Self::new("0.01", "0.01s-rt", Duration::from_millis(10), true)
    }

    /// Uses keepalived's shortest advertisement interval, 10 ms, with normal priority.
    pub fn fastest() -> Self {
        Self::new("0.01", "0.01s", Duration::from_millis(10), false)
    }

    fn new(advert: &'static str, profile: &'static str, period: Duration, realtime: bool) -> Self {
        let (by_priority, members, logs) = (false, Vec::new(), Vec::new());
        Self { advert, profile, period, realtime, by_priority, interface: "bp0", members, leaving: None, logs }
    }

    /// Enables preemption, and makes a switchover lower the first member's priority through a
    /// tracked file. The repair restores the priority, and the VIPs move back.
    #[must_use]
    pub fn moved_by_priority(mut self) -> Self {
        self.by_priority = true;
        self
    }

    /// Uses the most common setup: advertisements on the client network, and preemption.
    #[must_use]
    pub fn on_client_network(mut self) -> Self {
        self.interface = "front0";
        self.moved_by_priority()
    }

    /// Returns the tracked file. Its value, multiplied by -100, is added to the member's priority.
    fn priority_file(lab: &Lab, node: usize) -> PathBuf {
        lab.dir().path().join(format!("keepalived-{}.lower", lab.nodes[node].name))
    }

    pub(crate) fn configuration(&self, lab: &Lab, node: usize) -> String {
        let mut text = String::from("global_defs {\n  vrrp_version 3\n");
        if self.realtime {
            text.push_str("  vrrp_rt_priority 50\n  vrrp_no_swap\n");
        }
        let [v4, v6] = Lab::vips().map(|vip| lab.prefix_length(vip));
        let ipv6 = format!("{VIP6}/{v6} dev front0");
        let addresses = if lab.has(Trait::Ipv6Only) {
            ipv6
        } else {
            format!("{VIP4}/{v4} dev front0\n  }}\n  virtual_ipaddress_excluded {{\n    {ipv6}")
        };
        let priority = 150 - 10 * node;
        let (preemption, tracked) = if self.by_priority {
            let file = Self::priority_file(lab, node);
            let tracked = format!("track_file lower {{\n  file \"{}\"\n}}\n", file.display());
            ("  track_file {\n    lower weight -100\n  }\n", tracked)
        } else {
            ("  nopreempt\n", String::new())
        };
        write!(
            text,
            "}}\n{tracked}vrrp_instance web {{\n  state BACKUP\n{preemption}  interface {}\n  virtual_router_id 51\n  \
             priority {priority}\n  advert_int {}\n  track_interface {{\n    front0\n  }}\n  virtual_ipaddress {{\n    \
             {addresses}\n  }}\n}}\n",
            self.interface, self.advert
        )
        // Writing to a string cannot fail.
        .unwrap_or_default();
        text
    }

    fn spawn(&self, lab: &Lab, node: usize) -> Result<Proc> {
        let machine = &lab.nodes[node];
        let path = |suffix: &str| lab.dir().path().join(format!("keepalived-{}.{suffix}", machine.name));
        let configuration = path("conf");
        fs::write(&configuration, self.configuration(lab, node))?;
        if self.by_priority {
            fs::write(Self::priority_file(lab, node), "0\n")?;
        }
        // Remove the VIPs that a killed daemon has left behind, as an administrator would.
        machine.ns.run_with_input("ip", &["-force", "-batch", "-"], &cleanup_commands(lab)).ok();
        for stale in ["pid", "vrrp.pid"] {
            fs::remove_file(path(stale)).ok();
        }
        let mut command = Command::new("keepalived");
        command
            .args(["--dont-fork", "--vrrp", "--log-console", "--no-syslog", "--log-detail"])
            .arg(format!("--use-file={}", configuration.display()))
            .arg(format!("--pid={}", path("pid").display()))
            .arg(format!("--vrrp_pid={}", path("vrrp.pid").display()));
        Proc::spawn(lab.dir(), &machine.ns, &format!("keepalived-{}", machine.name), command)
    }

    /// Returns a member's latest VRRP state according to its log.
    fn state(&self, node: usize) -> Option<String> {
        Self::last_state(&fs::read_to_string(self.logs.get(node)?).ok()?)
    }

    pub(crate) fn last_state(log: &str) -> Option<String> {
        let (_, after) = log.rsplit_once("Entering ")?;
        after.split_whitespace().next().map(str::to_owned)
    }
}

fn cleanup_commands(lab: &Lab) -> String {
    Lab::vips().map(|vip| format!("address del {vip}/{} dev front0\n", lab.prefix_length(vip))).concat()
}

impl System for Keepalived {
    fn name(&self) -> &str {
        "keepalived"
    }

    fn profile(&self) -> &str {
        self.profile
    }

    fn period(&self) -> Duration {
        self.period
    }

    fn lease(&self) -> Option<Duration> {
        None
    }

    fn failover_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.members.resize_with(lab.nodes.len(), || None);
        match self.leaving.take() {
            Some(node) if self.by_priority => fs::write(Self::priority_file(lab, node), "0\n")?,
            Some(node) => {
                if let Some(member) = self.members[node].as_mut() {
                    member.terminate(STOP_TIMEOUT)?;
                }
            }
            None => {}
        }
        for node in 0..lab.nodes.len() {
            if self.members[node].as_mut().is_none_or(|member| !member.is_running()) {
                self.members[node] = None;
                self.members[node] = Some(self.spawn(lab, node)?);
            }
        }
        self.logs = self.members.iter().flatten().map(|member| member.log().to_owned()).collect();
        Ok(())
    }

    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        for member in &mut self.members {
            if let Some(member) = member
                && !member.is_running()
            {
                bail!("{} exited unexpectedly:\n{}", member.name(), member.output());
            }
        }
        let masters = (0..lab.nodes.len()).filter(|n| self.state(*n).as_deref() == Some("MASTER")).count();
        let backups = (0..lab.nodes.len()).filter(|n| self.state(*n).as_deref() == Some("BACKUP")).count();
        Ok(masters == 1 && backups == lab.nodes.len() - 1)
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        Ok((0..lab.nodes.len()).find(|n| self.state(*n).as_deref() == Some("MASTER")))
    }

    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.members.get_mut(node)?.as_mut()
    }

    /// Lowers the owner's priority, or stops its daemon gracefully, which notifies the other node
    /// immediately with priority 0.
    fn planned_move(&mut self, lab: &Lab, from: usize, _to: usize) -> Result<()> {
        if self.by_priority {
            fs::write(Self::priority_file(lab, from), "1\n")?;
            self.leaving = Some(from);
            return Ok(());
        }
        let member = self.process(from).context("keepalived is not running on that node")?;
        member.signal(rustix::process::Signal::TERM)?;
        self.leaving = Some(from);
        Ok(())
    }

    fn hang(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("the hang fault is not supported for keepalived")
    }

    fn failover_count(&mut self, _lab: &Lab) -> Result<u64> {
        let mut count = 0;
        for log in &self.logs {
            let text = fs::read(log)?;
            count += String::from_utf8_lossy(&text).matches("Entering MASTER STATE").count() as u64;
        }
        Ok(count)
    }

    fn tenures(&mut self, _lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        Ok(None)
    }

    fn logs(&mut self) -> String {
        self.members.iter().flatten().map(|m| format!("--- {}\n{}\n", m.name(), m.output())).collect()
    }

    fn stop(&mut self) -> Result<()> {
        for member in self.members.iter_mut().flatten() {
            member.resume().ok();
            member.terminate(STOP_TIMEOUT)?;
        }
        self.members.clear();
        Ok(())
    }
}
