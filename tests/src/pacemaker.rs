//! Pacemaker on corosync as a system under test: two members that communicate over the first
//! backplane link, IPaddr2 resources for the VIPs, and optional IPMI fencing.
//!
//! The daemons use fixed paths, so each member also has its own mount, UTS, IPC and PID namespaces.

use std::{
    fmt::Write,
    fs,
    path::PathBuf,
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    ipmi::{Bmc, PASSWORD, USER},
    overlap::Tenure,
    process::Proc,
    system::System,
    topology::{Lab, VIP4, VIP6},
};

const MEMBER: &str = include_str!("pacemaker/member.sh");
/// The resource group that holds the VIPs.
const GROUP: &str = "web";
/// corosync's default token timeout.
const TOKEN: Duration = Duration::from_secs(3);
const TUNED_TOKEN: Duration = Duration::from_millis(500);

/// How a switchover is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Runs `crm_resource --move`, and `--clear` in the repair.
    Move,
    /// Puts the owner in standby mode until the repair.
    Standby,
}

/// corosync and Pacemaker on all nodes of a lab.
#[derive(Debug)]
pub struct Pacemaker {
    method: Method,
    token: Duration,
    members: Vec<Option<Proc>>,
    /// The node that the last switchover moved away from, which the next repair restores.
    moved_from: Option<usize>,
    logs: Vec<PathBuf>,
    /// The fence devices, as CIB resources.
    devices: String,
    /// The group's resources after the VIPs.
    resources: String,
}

impl Pacemaker {
    /// Creates a cluster with corosync's default timers.
    pub fn new(method: Method) -> Self {
        Self {
            method,
            token: TOKEN,
            members: Vec::new(),
            moved_from: None,
            logs: Vec::new(),
            devices: String::new(),
            resources: String::new(),
        }
    }

    /// Shortens corosync's token timeout.
    #[must_use]
    pub const fn tuned(mut self) -> Self {
        self.token = TUNED_TOKEN;
        self
    }

    /// Adds a portblock resource after the VIPs, which tickles the clients of a port of the IPv4 VIP.
    #[must_use]
    pub fn with_portblock(mut self, port: u16) -> Self {
        self.resources += &portblock(port);
        self
    }

    /// Adds a resource with an `ocf:heartbeat` agent to the end of the group.
    #[must_use]
    pub fn with_resource(mut self, id: &str, agent: &str, parameters: &[(&str, &str)]) -> Self {
        self.resources += &primitive(id, agent, parameters);
        self
    }

    /// Stops a member and its resources, as `crm cluster stop` does.
    pub fn shut_down(&mut self, node: usize) -> Result<()> {
        self.run_tool(node, &["pacemakerd", "--shutdown"])?;
        crate::wait::until(Duration::from_secs(90), "Pacemaker to stop", || {
            Ok(self.process(node).is_none_or(|member| !member.is_running()))
        })
    }

    /// Fences each node through its BMC, with the parameters of [`Bmc::fence_device_config`].
    #[must_use]
    pub fn fenced_by(mut self, lab: &Lab, bmcs: &[Bmc]) -> Self {
        self.devices = lab.nodes.iter().zip(bmcs).map(|(node, bmc)| device(&node.name, bmc)).collect();
        self
    }

    fn dir(lab: &Lab, node: usize) -> PathBuf {
        lab.dir().path().join(format!("pacemaker-{}", lab.nodes[node].name))
    }

    fn spawn(&self, lab: &Lab, node: usize) -> Result<Proc> {
        let (machine, dir) = (&lab.nodes[node], Self::dir(lab, node));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("corosync.conf"), corosync(lab, self.token)?)?;
        fs::write(dir.join("cib.xml"), cib(&self.devices, &self.resources))?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.args(["sh", "-c", MEMBER, "member", &machine.name]).arg(&dir);
        Proc::spawn(lab.dir(), &machine.ns, &format!("pacemaker-{}", machine.name), command)
    }

    /// Runs a Pacemaker command inside a member's namespaces.
    fn run_tool(&self, node: usize, args: &[&str]) -> Result<Output> {
        let member = self.members.get(node).and_then(Option::as_ref).context("no member is running on that node")?;
        let pid = member.pid();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        let inside = children.split_whitespace().next().context("the member has not started yet")?;
        let mut command = Command::new("nsenter");
        command.args(["--target", inside, "--mount", "--uts", "--ipc", "--net", "--pid"]).args(args);
        command.output().context("cannot run nsenter")
    }

    /// Runs a Pacemaker command that must succeed.
    pub fn run_checked(&self, node: usize, args: &[&str]) -> Result<()> {
        let output = self.run_tool(node, args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{}` failed ({}): {}", args.join(" "), output.status, stderr.trim_end());
        Ok(())
    }

    /// Returns the node on which both VIPs are started, if all members are online.
    fn started_on(&self, lab: &Lab) -> Result<Option<usize>> {
        let Ok(output) = self.run_tool(0, &["crm_mon", "--one-shot", "--inactive"]) else { return Ok(None) };
        let text = String::from_utf8_lossy(&output.stdout);
        let names: Vec<_> = lab.nodes.iter().map(|n| n.name.as_str()).collect();
        let online = text.contains(&format!("Online: [ {} ]", names.join(" ")));
        let started = |name: &str| {
            text.lines().filter(|line| line.contains("IPaddr2") && line.contains(&format!("Started {name}"))).count()
                == 2
        };
        Ok(names.iter().position(|name| started(name)).filter(|_| online))
    }
}

/// Returns `corosync.conf`, which is the same for every member.
fn corosync(lab: &Lab, token: Duration) -> Result<String> {
    let mut nodes = String::new();
    for machine in &lab.nodes {
        let address = machine.backplane.first().context("corosync needs a backplane")?;
        let (name, id) = (&machine.name, machine.id);
        writeln!(nodes, "  node {{\n    ring0_addr: {address}\n    name: {name}\n    nodeid: {id}\n  }}")?;
    }
    Ok(format!(
        "totem {{\n  version: 2\n  cluster_name: lab\n  transport: knet\n  crypto_cipher: none\n  crypto_hash: none\n  \
         token: {}\n}}\nnodelist {{\n{nodes}}}\nquorum {{\n  provider: corosync_votequorum\n  two_node: 1\n  \
         wait_for_all: 0\n}}\nlogging {{\n  to_stderr: yes\n  to_syslog: no\n  to_logfile: no\n}}\nsystem {{\n  \
         move_to_root_cgroup: no\n}}\n",
        token.as_millis()
    ))
}

fn nvpair(id: &str, name: &str, value: &str) -> String {
    format!("<nvpair id=\"{id}\" name=\"{name}\" value=\"{value}\"/>")
}

fn device(node: &str, bmc: &Bmc) -> String {
    let (ip, port) = (bmc.address().ip().to_string(), bmc.address().port().to_string());
    let parameters = [
        ("pcmk_host_list", node),
        ("ip", &ip),
        ("ipport", &port),
        ("username", USER),
        ("password", PASSWORD),
        ("lanplus", "1"),
        ("cipher", "3"),
        ("power_wait", "0"),
    ];
    format!(
        "<primitive id=\"ipmi-{node}\" class=\"stonith\" type=\"fence_ipmilan\"><instance_attributes id=\"ipmi-{node}-a\">{}\
         </instance_attributes></primitive>",
        parameters.map(|(name, value)| nvpair(&format!("ipmi-{node}-{name}"), name, value)).concat()
    )
}

/// Returns a portblock resource that saves the connections at every monitor operation, and tickles
/// them when it starts. The usual second resource, which blocks the port before the VIP is added,
/// is left out: with iptables 1.8.9, Debian 12's portblock cannot find its rule to remove it.
fn portblock(port: u16) -> String {
    let (action, ip, port) = ("unblock", VIP4.to_string(), port.to_string());
    let parameters = [("protocol", "tcp"), ("portno", &port), ("ip", &ip), ("action", action), ("tickle_dir", "/srv")];
    primitive(action, "portblock", &parameters)
}

fn primitive(id: &str, agent: &str, parameters: &[(&str, &str)]) -> String {
    format!(
        "<primitive id=\"{id}\" class=\"ocf\" provider=\"heartbeat\" type=\"{agent}\"><instance_attributes \
         id=\"{id}-a\">{}</instance_attributes><operations><op id=\"{id}-m\" name=\"monitor\" interval=\"2s\"/>\
         </operations></primitive>",
        parameters.iter().map(|(name, value)| nvpair(&format!("{id}-{name}"), name, value)).collect::<String>()
    )
}

fn cib(devices: &str, resources: &str) -> String {
    let vip = |id: &str, address: String, bits: &str| {
        let (ip, mask, nic) = (format!("{id}-ip"), format!("{id}-mask"), format!("{id}-nic"));
        format!(
            "<primitive id=\"{id}\" class=\"ocf\" provider=\"heartbeat\" type=\"IPaddr2\"><instance_attributes \
             id=\"{id}-a\">{}{}{}</instance_attributes><operations><op id=\"{id}-m\" name=\"monitor\" interval=\"10s\"/>\
             </operations></primitive>",
            nvpair(&ip, "ip", &address),
            nvpair(&mask, "cidr_netmask", bits),
            nvpair(&nic, "nic", "front0")
        )
    };
    format!(
        "<cib validate-with=\"pacemaker-3.8\" admin_epoch=\"1\" epoch=\"1\" num_updates=\"0\"><configuration><crm_config>\
         <cluster_property_set id=\"options\">{}{}{}{}{}</cluster_property_set></crm_config><nodes/><resources>{devices}\
         <group id=\"{GROUP}\">{}{}{resources}</group></resources><constraints/><rsc_defaults><meta_attributes id=\"defaults\">{}\
         </meta_attributes></rsc_defaults></configuration></cib>\n",
        nvpair("options-f", "stonith-enabled", &(!devices.is_empty()).to_string()),
        // Power off instead of rebooting, as Baton does, so that neither waits for the power to
        // return.
        nvpair("options-a", "stonith-action", "off"),
        // The members start one after the other.
        nvpair("options-s", "startup-fencing", "false"),
        nvpair("options-q", "no-quorum-policy", "ignore"),
        // This is how long a starting member waits for an existing designated controller.
        nvpair("options-d", "dc-deadtime", "2s"),
        vip("vip4", VIP4.to_string(), "24"),
        vip("vip6", VIP6.to_string(), "64"),
        nvpair("defaults-s", "resource-stickiness", "100")
    )
}

impl System for Pacemaker {
    fn name(&self) -> &str {
        "pacemaker"
    }

    fn profile(&self) -> &str {
        if self.token == TOKEN { "3s" } else { "tuned" }
    }

    fn period(&self) -> Duration {
        self.token / 4
    }

    fn lease(&self) -> Option<Duration> {
        None
    }

    fn failover_timeout(&self) -> Duration {
        Duration::from_secs(30)
    }

    /// Starts the members that are not running, and clears the constraint or standby mode of the
    /// last switchover.
    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.members.resize_with(lab.nodes.len(), || None);
        for node in 0..lab.nodes.len() {
            if self.members[node].as_mut().is_none_or(|member| !member.is_running()) {
                self.members[node] = None;
                self.members[node] = Some(self.spawn(lab, node)?);
            }
        }
        self.logs = (0..lab.nodes.len()).map(|node| Self::dir(lab, node).join("pacemaker.log")).collect();
        if let Some(from) = self.moved_from.take() {
            let name = lab.nodes[from].name.as_str();
            match self.method {
                Method::Move => self.run_checked(from, &["crm_resource", "--clear", "--resource", GROUP])?,
                Method::Standby => {
                    self.run_checked(from, &["crm_attribute", "--node", name, "--name", "standby", "--delete"])?;
                }
            }
        }
        Ok(())
    }

    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        for member in self.members.iter_mut().flatten() {
            if !member.is_running() {
                bail!("{} exited unexpectedly:\n{}", member.name(), member.output());
            }
        }
        Ok(self.started_on(lab)?.is_some())
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        self.started_on(lab)
    }

    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.members.get_mut(node)?.as_mut()
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        let (source, target) = (lab.nodes[from].name.as_str(), lab.nodes[to].name.as_str());
        self.moved_from = Some(from);
        match self.method {
            Method::Move => self.run_checked(from, &["crm_resource", "--move", "--resource", GROUP, "--node", target]),
            Method::Standby => {
                self.run_checked(from, &["crm_attribute", "--node", source, "--name", "standby", "--update", "on"])
            }
        }
    }

    fn hang(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("the hang fault is not supported for Pacemaker")
    }

    /// Counts the starts of the IPv4 VIP in the log of whichever member was the designated
    /// controller.
    fn failover_count(&mut self, _lab: &Lab) -> Result<u64> {
        let mut count = 0;
        for log in &self.logs {
            let text = fs::read(log).with_context(|| format!("cannot read {}", log.display()))?;
            count += String::from_utf8_lossy(&text).matches("Initiating start operation vip4_start_0").count() as u64;
        }
        Ok(count)
    }

    fn tenures(&mut self, _lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        Ok(None)
    }

    fn logs(&mut self) -> String {
        let last = |text: String| {
            text.lines().rev().take(40).collect::<Vec<_>>().into_iter().rev().collect::<Vec<_>>().join("\n")
        };
        let logs = self.logs.iter().filter_map(|log| Some((log, fs::read_to_string(log).ok()?)));
        let logs = logs.map(|(log, text)| format!("--- {}\n{}\n", log.display(), last(text)));
        let outputs = self.members.iter().flatten().map(|m| format!("--- {}\n{}\n", m.name(), m.output()));
        outputs.chain(logs).collect()
    }

    /// Kills each member's whole PID namespace.
    fn stop(&mut self) -> Result<()> {
        for member in self.members.iter_mut().flatten() {
            member.resume().ok();
            member.kill()?;
        }
        self.members.clear();
        Ok(())
    }
}
