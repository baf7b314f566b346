//! Runs the commands of the quick start and the HAProxy tutorial as they are printed, on machines
//! with systemd.

use std::{collections::BTreeMap, fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton,
    booted::Booted,
    lock::Exclusive,
    managed::UNIT,
    manual::Manual,
    process::Proc,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

use super::TIMEOUT;

const VIP: &str = "192.0.2.10";

/// A block of shell commands, and the machines that its first line names.
struct Block<'a> {
    machines: Vec<&'a str>,
    script: &'a str,
}

fn blocks(page: &str) -> Result<Vec<Block<'_>>> {
    let parse = |rest| {
        let (block, _) = str::split_once(rest, "```").context("a code block is not closed")?;
        let (heading, script) = block.split_once(":\n").with_context(|| format!("no machines named in {block}"))?;
        let names = heading.strip_prefix("# On ").with_context(|| format!("no machines named in {block}"))?;
        Ok(Block { machines: names.split([' ', ',']).filter(|word| !["", "and"].contains(word)).collect(), script })
    };
    page.split("```sh\n").skip(1).map(parse).collect()
}

/// A reader's machines, with the addresses that both pages use.
struct Site<'a> {
    remaining: std::vec::IntoIter<Block<'a>>,
    members: BTreeMap<String, Booted>,
    processes: Vec<Proc>,
    token: String,
    scene: Scene,
}

impl<'a> Site<'a> {
    fn new(name: &str, page: &'a str) -> Result<Self> {
        let builder =
            Scene::builder(Spec { arbiter_probes: true, backplanes: 1, backends: 1, ..Spec::standard(name) })?;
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
        Ok(Self { remaining: blocks(page)?.into_iter(), members, processes, token: String::new(), scene })
    }

    /// Runs the page's blocks up to the next one that contains `command`, and returns the output of
    /// that one.
    fn run_until(&mut self, command: &str) -> Result<String> {
        loop {
            let block = self.remaining.next().with_context(|| format!("the page has no further `{command}`"))?;
            let mut output = String::new();
            for machine in &block.machines {
                output = self.run(machine, block.script)?;
            }
            if block.script.contains(command) {
                return Ok(output);
            }
        }
    }

    fn run(&mut self, machine: &str, script: &str) -> Result<String> {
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
        if script.contains("systemctl enable") {
            // A busy test machine stalls for longer than the default lease, which would cause
            // failovers.
            member.run(&[
                "sed",
                "-i",
                r#"s/^profile = .*/interval = "20ms"\nlease = "1s"/"#,
                "/etc/baton/baton.toml",
            ])?;
        }
        if !script.starts_with("baton cluster init") {
            let output = member.run(&["sh", "-ec", &script.replace("TOKEN", &self.token)]);
            return output.with_context(|| member.journal("baton"));
        }
        member.run(&["sh", "-c", &format!("({script}) </dev/null >/root/init.log 2>&1 &")])?;
        self.token = wait::until_some(TIMEOUT, "the token", || {
            let output = member.run(&["cat", "/root/init.log"]).unwrap_or_default();
            Ok(output
                .split_once("baton cluster join ")
                .and_then(|(_, rest)| Some(rest.split_once([' ', '\n'])?.0.to_owned())))
        })?;
        Ok(String::new())
    }

    fn on_client(&self, script: &str) -> Result<String> {
        let output = self.scene.lab.client()?.ns.command("sh").args(["-ec", script]).env("no_proxy", "*").output()?;
        ensure!(output.status.success(), "`{script}` failed: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn wait_for_health(&self, verdict: &str) -> Result<()> {
        let mut last = String::new();
        let reached = wait::until(TIMEOUT, verdict, || {
            last = self.members["lb1"].run(&["baton", "status"]).unwrap_or_else(|error| error.to_string());
            // An owner hands over the leadership, and `baton status` reports a slow election.
            let owner_leads = ["lb1", "lb2"]
                .iter()
                .any(|node| last.contains(&format!("Leader: {node}")) && last.contains(&format!("serving  {node}")));
            Ok(last.starts_with(&format!("Health: {verdict}")) && (verdict != "OK" || !owner_leads))
        });
        reached.with_context(|| format!("{last}\n{}", self.members["lb1"].journal("baton")))
    }

    /// The node whose MAC address responds to the client's ping.
    fn pinged_node(&self) -> Result<usize> {
        wait::until_some(TIMEOUT, "a response to ping", || {
            let neighbor = self.on_client(&format!("ping -c1 -W1 {VIP} && ip neighbor show {VIP}")).unwrap_or_default();
            let mac = |node: &Machine| node.client_mac.map(|byte| format!("{byte:02x}")).join(":");
            Ok(self.scene.lab.nodes.iter().position(|node| neighbor.contains(&mac(node))))
        })
    }

    fn wait_for_http_from(&self, node: &str) -> Result<()> {
        wait::until(TIMEOUT, &format!("an HTTP response from {node}"), || {
            let response = self.on_client(&format!("curl -fsI -m 2 http://{VIP}/")).unwrap_or_default();
            Ok(response.contains(&format!("x-node: {node}")))
        })
    }

    /// Checks that the page's last block reports a failover away from `node`.
    fn finish_with_failover_from(mut self, node: &str) -> Result<()> {
        let last = self.remaining.next().context("the page has no further block")?;
        ensure!(self.remaining.next().is_none(), "the test does not run the page's last blocks");
        wait::until(TIMEOUT, "the failover in the events", || {
            let events = self.run(last.machines[0], last.script)?;
            Ok(events.lines().any(|line| line.contains(&format!("{node} -> ")) && line.contains("unreachable")))
        })
    }
}

#[test]
fn the_quick_start_works_as_printed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::new("quick-start", include_str!("../../../docs/getting-started/quick-start.md"))?;
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    site.run_until("baton status")?;
    let first = site.pinged_node()?;
    site.run_until("baton move")?;
    ensure!(site.pinged_node()? != first, "the VIP did not move");

    let owner = site.scene.lab.nodes[1 - first].name.clone();
    site.scene.lab.network_faults().cut_off(&owner, &site.scene.lab.networks())?;
    ensure!(site.pinged_node()? == first, "the VIP did not fail over");
    site.finish_with_failover_from(&owner)
}

#[test]
fn the_haproxy_tutorial_works_as_printed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::new("tutorial", include_str!("../../../docs/getting-started/haproxy-pair.md"))?;
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    let first = site.run_until("curl")?;
    site.run_until("baton move web")?;
    site.wait_for_http_from(if first.contains("lb1") { "lb2" } else { "lb1" })?;
    site.run_until("baton move web lb1")?;
    site.wait_for_http_from("lb1")?;

    site.run_until("baton config apply")?;
    site.wait_for_health("OK")?;
    site.run_until("touch")?;
    site.wait_for_http_from("lb2")?;
    site.wait_for_health("DEGRADED")?;
    site.run_until("rm ")?;
    site.wait_for_health("OK")?;
    site.wait_for_http_from("lb2")?;

    site.scene.lab.network_faults().cut_off("lb2", &site.scene.lab.networks())?;
    site.wait_for_http_from("lb1")?;
    site.finish_with_failover_from("lb2")
}
