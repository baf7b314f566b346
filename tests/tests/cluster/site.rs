//! The machines of a reader of the manual. They run systemd, and have the quick start's addresses.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton,
    booted::Booted,
    managed::UNIT,
    manual::Manual,
    process::Proc,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

use super::{TIMEOUT, page};

pub const VIP: &str = "192.0.2.10";
pub const NODES: [&str; 2] = ["lb1", "lb2"];

pub struct Site {
    /// The shell blocks of the page that creates the cluster.
    pub remaining: std::vec::IntoIter<String>,
    pub members: BTreeMap<String, Booted>,
    processes: Vec<Proc>,
    token: String,
    began: Instant,
    pub scene: Scene,
}

impl Site {
    /// Creates the two machines that most pages need.
    pub fn pair(name: &str, page: &str) -> Result<Self> {
        Self::new(Spec { arbiter: false, ..Spec::standard(name) }, page)
    }

    pub fn new(spec: Spec, page: &str) -> Result<Self> {
        let builder = Scene::builder(Spec { arbiter_probes: true, backplanes: 1, backends: 1, ..spec })?;
        let scene =
            builder.without_probe().watching(VIP.parse()?).start(Box::new(Manual { lease: Duration::from_secs(1) }))?;
        let lab = &scene.lab;
        let assign = |machine: &Machine, interface: &str, address: &str| {
            machine.ns.ip(&format!("address flush dev {interface} scope global\naddress add {address} dev {interface}"))
        };
        assign(&lab.backends[0], "front0", "192.0.2.21/24")?;
        assign(lab.client()?, "front0", "192.0.2.31/24")?;
        let (mut members, mut processes) = (BTreeMap::new(), Vec::new());
        for machine in lab.voters() {
            assign(machine, "front0", &format!("192.0.2.1{}/24", machine.id))?;
            assign(machine, "bp0", &format!("10.0.0.{}/24", machine.id))?;
            let (process, booted) = Booted::boot(lab, machine, Path::new("/"), "mount -t bpf bpf sys/fs/bpf\n")?;
            booted.write("/usr/bin/baton", 0o755, fs::read(Baton::binary()?)?)?;
            booted.write("/etc/systemd/system/baton.service", 0o644, UNIT)?;
            booted.run(&["systemctl", "daemon-reload"])?;
            members.insert(machine.name.clone(), booted);
            processes.push(process);
        }
        lab.add_gateway()?;
        Ok(Self {
            remaining: page::blocks(page, &["sh"]).into_iter(),
            members,
            processes,
            token: String::new(),
            began: Instant::now(),
            scene,
        })
    }

    /// Runs the page's blocks up to the next one that contains `command`, and returns the output of
    /// that one.
    pub fn run_until(&mut self, command: &str) -> Result<String> {
        loop {
            let block = self.remaining.next().with_context(|| format!("the page has no further `{command}`"))?;
            let output = self.run_block(&block)?;
            if block.contains(command) {
                return Ok(output);
            }
        }
    }

    /// Runs a shell block on the machines that it names, and returns the output of the last one.
    pub fn run_block(&mut self, block: &str) -> Result<String> {
        let (machines, script) = page::machines_and_script(block)?;
        let mut output = String::new();
        for machine in machines {
            let machine = if machine == "owner" { NODES[self.pinged_node()?] } else { machine };
            output = self.run(machine, script)?;
        }
        Ok(output)
    }

    pub fn run(&mut self, machine: &str, script: &str) -> Result<String> {
        eprintln!("{:.1} {machine}# {script}", self.began.elapsed().as_secs_f64());
        // The machines already have Baton and HAProxy. `cargo xtask package --test` covers the
        // installation.
        if script.starts_with("apt install") {
            return Ok(String::new());
        }
        if machine == "client" {
            return self.on_client(script);
        }
        if machine == "web1" {
            let mut server = Command::new("sh");
            server.args(["-c", &format!("exec {script}")]).env("TMPDIR", self.scene.lab.dir().path());
            self.processes.push(Proc::spawn(self.scene.lab.dir(), &self.scene.lab.backends[0].ns, "web1", server)?);
            return Ok(String::new());
        }
        let member = self.members.get(machine).with_context(|| format!("unknown machine {machine}"))?;
        if !["baton cluster init", "baton member add"].iter().any(|command| script.starts_with(command)) {
            let output = member.run(&["sh", "-ec", &script.replace("TOKEN", &self.token)]);
            let invitation = || self.members["lb1"].run(&["cat", "/root/init.log"]).unwrap_or_default();
            return output.with_context(|| invitation() + &member.journal("baton"));
        }
        member.run(&["sh", "-c", &format!("rm -f /root/init.log; ({script}) </dev/null >/root/init.log 2>&1 &")])?;
        self.token = wait::until_some(TIMEOUT, "the token", || {
            let output = member.run(&["cat", "/root/init.log"]).unwrap_or_default();
            Ok(output
                .split_once("baton cluster join ")
                .and_then(|(_, rest)| Some(rest.split_once([' ', '\n'])?.0.to_owned())))
        })?;
        Ok(String::new())
    }

    pub fn on_client(&self, script: &str) -> Result<String> {
        let output = self.scene.lab.client()?.ns.command("sh").args(["-ec", script]).env("no_proxy", "*").output()?;
        ensure!(output.status.success(), "`{script}` failed: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    pub fn wait_for_health(&self, verdict: &str) -> Result<()> {
        let mut last = String::new();
        let reached = wait::until(TIMEOUT, verdict, || {
            last = self.members["lb1"].run(&["baton", "status", "--verbose"]).unwrap_or_else(|error| error.to_string());
            // An owner hands over the leadership, and `baton status` reports a slow election.
            let owner_leads = NODES.iter().any(|node| {
                last.contains(&format!("Raft: leader {node}")) && last.contains(&format!("serving  {node}"))
            });
            Ok(last.starts_with(&format!("Health: {verdict}")) && (verdict != "OK" || !owner_leads))
        });
        reached.with_context(|| format!("{last}\n{}", self.members["lb1"].journal("baton")))
    }

    /// The node whose MAC address responds to the client's ping.
    pub fn pinged_node(&self) -> Result<usize> {
        wait::until_some(TIMEOUT, "a response to ping", || {
            let neighbor = self.on_client(&format!("ping -c1 -W1 {VIP} && ip neighbor show {VIP}")).unwrap_or_default();
            let mac = |node: &Machine| node.client_mac.map(|byte| format!("{byte:02x}")).join(":");
            Ok(self.scene.lab.nodes.iter().position(|node| neighbor.contains(&mac(node))))
        })
    }

    pub fn wait_for_http_from(&self, node: &str) -> Result<()> {
        self.wait_for_http_at(VIP, node)
    }

    pub fn wait_for_http_at(&self, address: &str, node: &str) -> Result<()> {
        wait::until(TIMEOUT, &format!("an HTTP response from {node} at {address}"), || {
            let response = self.on_client(&format!("curl -fsI -m 2 http://{address}/")).unwrap_or_default();
            Ok(response.contains(&format!("x-node: {node}")))
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.scene.disconnect_nodes();
    }
}
