//! Booted machines with the addresses of the manual, on which Baton is installed but not configured.
//! Each runs an nginx that responds with the machine's name.

pub mod client;
pub mod packages;

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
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

pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const VIP: &str = "192.0.2.10";
pub const NODES: [&str; 2] = ["lb1", "lb2"];
const MOUNTS: &str = "mount -t bpf bpf sys/fs/bpf\n";
const FIRST_BOOT: &str = "rm -rf etc/systemd/system/*.wants etc/baton var/lib/baton\n";
/// Removes what a machine's kernel would forget. Most of these commands fail if there is nothing to remove.
const FORGET: &str = "ss --kill --all --tcp; nft flush ruleset; conntrack -F; ip address flush dev lo scope global
for link in front0 bp0; do tc qdisc del dev $link clsact; ip link set $link xdpgeneric off; done
for link in $(ip -o link | grep -o ' baton[^:@]*'); do ip link del $link; done
sysctl net.ipv4.conf.front0.accept_local=0 net.ipv4.ip_nonlocal_bind=1";
/// A busy test machine stalls for longer than the shortest lease.
pub const PATIENT: &str = r#"sed -i "s/^.cluster.$/&\ninterval = \"50ms\"\nlease = \"400ms\"/""#;

pub struct BootedSite {
    pub members: BTreeMap<String, Booted>,
    processes: BTreeMap<String, Proc>,
    pub scene: Scene,
    _lock: Option<Exclusive>,
}

impl BootedSite {
    pub fn pair(name: &str) -> Result<Self> {
        Self::new(Spec { arbiter: false, ..Spec::standard(name) })
    }

    pub fn with_arbiter(name: &str) -> Result<Self> {
        Self::new(Spec { arbiter_probes: true, ..Spec::standard(name) })
    }

    fn new(spec: Spec) -> Result<Self> {
        let lock = Exclusive::take()?;
        let mut site = Self::unlocked(spec)?;
        site._lock = Some(lock);
        Ok(site)
    }

    /// Creates a site for a caller that holds the lab's lock.
    pub fn unlocked(spec: Spec) -> Result<Self> {
        let builder = Scene::builder(Spec { backplanes: 1, ..spec })?.without_probe().watching(VIP.parse()?);
        let scene = builder.start(Box::new(Manual { lease: Duration::from_secs(1) }))?;
        let lab = &scene.lab;
        let addresses = |host: u8| {
            format!(
                "address flush scope global\naddress add 192.0.2.{host}/24 dev front0\n\
                 address add 2001:db8::{host}/64 dev front0 nodad\n"
            )
        };
        // The client is also the gateway.
        lab.client()?.ns.ip(&addresses(31))?;
        let mut members = BTreeMap::new();
        let mut processes = BTreeMap::new();
        for machine in lab.voters() {
            let name = &machine.name;
            machine.ns.ip(&addresses(10 + machine.id))?;
            machine
                .ns
                .ip(&format!("address add 10.0.0.{}/24 dev bp0\nroute add default via 192.0.2.31", machine.id))?;
            Booted::keep_files(lab, machine)?;
            let (process, booted) = Booted::boot(lab, machine, Path::new("/"), &format!("{MOUNTS}{FIRST_BOOT}"))?;
            booted.write("/usr/bin/baton", 0o755, fs::read(Baton::binary()?)?)?;
            booted.write("/etc/systemd/system/baton.service", 0o644, UNIT)?;
            let server = format!("listen 80; listen [::]:80; keepalive_requests 1000000; return 200 {name};");
            let nginx = format!("pid /run/nginx.pid; events {{}} http {{ access_log off; server {{ {server} }} }}");
            booted.write("/etc/nginx/nginx.conf", 0o644, nginx)?;
            booted.run(&["sh", "-ec", "systemctl daemon-reload; systemctl start nginx"])?;
            members.insert(name.clone(), booted);
            processes.insert(name.clone(), process);
        }
        Ok(Self { members, processes, scene, _lock: None })
    }

    /// Runs `baton cluster init` on lb1, and the command that it prints on the other members. Returns that command.
    pub fn create(&self, init: &str) -> Result<String> {
        let join = self.invite(init)?;
        self.await_inviter("finished")?;
        Ok(join)
    }

    /// Like [`Self::create`], but leaves the command on lb1 running.
    pub fn invite(&self, init: &str) -> Result<String> {
        self.run("lb1", "rm -f /run/init.log")?;
        self.run("lb1", &format!("({} && echo finished) </dev/null >/run/init.log 2>&1 &", init.trim()))?;
        let printed = self.await_inviter("The firewalls")?;
        let join = printed.lines().find(|line| line.contains("baton cluster join")).context("no token")?.trim();
        for member in self.members.keys().rev().filter(|member| *member != "lb1") {
            self.run(member, join).with_context(|| self.run("lb1", "cat /run/init.log").unwrap_or_default())?;
        }
        Ok(join.to_owned())
    }

    /// Waits for output of the command of [`Self::invite`]. `finished` follows if the command succeeds.
    pub fn await_inviter(&self, expected: &str) -> Result<String> {
        self.await_output("lb1", "cat /run/init.log", expected)
    }

    pub fn edit(&self, editor: &str) -> Result<String> {
        self.run("lb1", &format!("EDITOR='{editor}' baton config edit --yes"))
    }

    pub fn append(&self, text: &str) -> Result<String> {
        self.members["lb1"].write("/run/more.toml", 0o600, text)?;
        self.edit("cat /run/more.toml >>")
    }

    pub fn run(&self, member: &str, script: &str) -> Result<String> {
        let output = self.members[member].run(&["sh", "-ec", script]).with_context(|| self.journals())?;
        eprintln!("{member}# {script}\n{output}");
        Ok(output)
    }

    pub fn run_on_nodes(&self, script: &str) -> Result<()> {
        NODES.iter().try_for_each(|node| self.run(node, script).map(drop))
    }

    /// Runs a command that must exit with `code`, and print `expected`.
    pub fn expect(&self, member: &str, command: &str, code: u8, expected: &str) -> Result<()> {
        let output = self.run(member, &format!("set +e; {command} 2>&1; echo exit $?"))?;
        let is_right = output.ends_with(&format!("exit {code}\n")) && flatten(&output).contains(expected);
        ensure!(is_right, "{}\n`{command}` should exit with {code} and print {expected:?}:\n{output}", self.journals());
        Ok(())
    }

    pub fn await_output(&self, member: &str, script: &str, expected: &str) -> Result<String> {
        let mut output = String::new();
        let found = wait::until(TIMEOUT, expected, || {
            output = self.members[member].run(&["sh", "-c", &format!("sleep 0.1; ({script}) 2>&1; true")])?;
            Ok(flatten(&output).contains(expected))
        });
        found.with_context(|| format!("{}\n{output}", self.journals()))?;
        Ok(output)
    }

    pub fn await_status(&self, expected: &str) -> Result<()> {
        self.await_output("lb1", "baton status", expected).map(drop)
    }

    pub fn status(&self, member: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.members[member].run(&["baton", "status", "--json"])?)?)
    }

    pub fn await_service(&self, node: &str) -> Result<()> {
        self.await_service_at(VIP, node)
    }

    pub fn await_service_at(&self, host: &str, node: &str) -> Result<()> {
        let mut curl = self.scene.client()?.command("curl");
        curl.args(["--silent", "--noproxy", "*", "--connect-timeout", "0.2", "--max-time", "1"]);
        curl.arg(format!("http://{host}/"));
        let served =
            wait::until(TIMEOUT, &format!("{node} to serve {host}"), || Ok(curl.output()?.stdout == node.as_bytes()));
        served.with_context(|| self.journals())
    }

    pub fn power_off(&mut self, member: &str) -> Result<()> {
        let lab = &self.scene.lab;
        lab.network_faults().cut_off(member, &lab.networks())?;
        self.members.remove(member);
        self.processes.remove(member);
        Ok(())
    }

    /// Stops a member's units in the order of a shutdown, and powers it off.
    pub fn shut_down(&mut self, member: &str) -> Result<()> {
        self.members[member].run(&[
            "systemctl",
            "--no-block",
            "--job-mode=replace-irreversibly",
            "start",
            "exit.target",
        ])?;
        let process = self.processes.get_mut(member).context("the member is off")?;
        wait::until(TIMEOUT, "a machine to shut down", || Ok(!process.is_running()))?;
        self.power_off(member)
    }

    /// Removes what the kernel of a member that is off would have lost, except its addresses.
    pub fn forget(member: &Machine) -> Result<()> {
        Ok(member.ns.command("sh").args(["-c", FORGET]).output().map(drop)?)
    }

    /// Boots a member that is off, without starting any unit. `additions` are those of [`Booted::boot`].
    pub fn power_on(&mut self, member: &Machine, additions: &str) -> Result<()> {
        let (process, booted) = Booted::boot(&self.scene.lab, member, Path::new("/"), &format!("{MOUNTS}{additions}"))?;
        self.members.insert(member.name.clone(), booted);
        self.processes.insert(member.name.clone(), process);
        Ok(())
    }

    pub fn journals(&self) -> String {
        self.members.values().map(|member| member.journal("[bkp]*")).collect()
    }
}

impl Drop for BootedSite {
    fn drop(&mut self) {
        self.scene.disconnect_nodes();
    }
}

/// Undoes the wrapping of lines.
fn flatten(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
