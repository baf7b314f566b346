//! Booted machines with the addresses of the manual, on which Baton is installed but not configured.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton, booted::Booted, lock::Exclusive, managed::UNIT, manual::Manual, process::Proc, safety::Claimants,
    scene::Scene, topology::Spec, wait,
};
use serde_json::Value;

pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const VIP: &str = "192.0.2.10";
pub const NODES: [&str; 2] = ["lb1", "lb2"];
pub const MEMBERS: &str = "--node lb1=192.0.2.11 --node lb2=192.0.2.12";
/// Logs its state. It stops nginx unless it hears `MASTER`, and breaks all connections if it hears that twice.
pub const NOTIFY: &str = "notify /etc/keepalived/notify";
const NOTIFY_SCRIPT: &str = "#!/bin/sh\necho $3 >>/run/states\nif [ $3 = MASTER ]; then systemctl restart nginx; else systemctl stop nginx; fi\n";
const SETUP: &str = "mount -t bpf bpf sys/fs/bpf\nrm -rf etc/systemd/system/*.wants etc/baton var/lib/baton\n";
/// A busy test machine stalls for longer than the shortest lease.
const PATIENT: &str = r#"sed -i "s/^.cluster.$/&\ninterval = \"50ms\"\nlease = \"400ms\"/""#;

pub struct Site {
    pub members: BTreeMap<String, Booted>,
    processes: BTreeMap<String, Proc>,
    pub scene: Scene,
    _lock: Exclusive,
}

/// Returns a `vrrp_instance` whose priority is `PRIORITY`.
pub fn instance(name: &str, router_id: u8, vip: &str, more: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface front0\n virtual_router_id {router_id}\n priority PRIORITY\n \
         virtual_ipaddress {{\n  {vip}\n }}\n{more}\n}}\n"
    )
}

impl Site {
    pub fn pair(name: &str) -> Result<Self> {
        Self::new(Spec { arbiter: false, ..Spec::standard(name) })
    }

    pub fn with_arbiter(name: &str) -> Result<Self> {
        Self::new(Spec { arbiter_probes: true, ..Spec::standard(name) })
    }

    fn new(spec: Spec) -> Result<Self> {
        let lock = Exclusive::take()?;
        let builder = Scene::builder(Spec { backplanes: 1, ..spec })?.without_probe().watching(VIP.parse()?);
        let mut scene = builder.start(Box::new(Manual { lease: Duration::from_secs(1) }))?;
        // The old daemon holds the VIP without a lease.
        scene.claimants = Claimants::Any;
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
            let (process, booted) = Booted::boot(lab, machine, Path::new("/"), SETUP)?;
            booted.write("/usr/bin/baton", 0o755, fs::read(Baton::binary()?)?)?;
            booted.write("/etc/systemd/system/baton.service", 0o644, UNIT)?;
            booted.write("/etc/keepalived/notify", 0o755, NOTIFY_SCRIPT)?;
            let server = format!("listen 80; listen [::]:80; keepalive_requests 1000000; return 200 {name};");
            let nginx = format!("pid /run/nginx.pid; events {{}} http {{ access_log off; server {{ {server} }} }}");
            booted.write("/etc/nginx/nginx.conf", 0o644, nginx)?;
            booted.run(&["sh", "-ec", "systemctl daemon-reload; systemctl start nginx; : >/run/states"])?;
            members.insert(name.clone(), booted);
            processes.insert(name.clone(), process);
        }
        Ok(Self { members, processes, scene, _lock: lock })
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

    /// Runs `baton cluster init` on lb1, and the command that it prints on the other members. Returns that command.
    pub fn create(&self, init: &str) -> Result<String> {
        self.run("lb1", &format!("({} && echo finished) </dev/null >/run/init.log 2>&1 &", init.trim()))?;
        let printed = self.await_output("lb1", "cat /run/init.log", "The firewalls")?;
        let join = printed.lines().find(|line| line.contains("baton cluster join")).context("no token")?.trim();
        for member in self.members.keys().rev().filter(|member| *member != "lb1") {
            self.run(member, join).with_context(|| self.run("lb1", "cat /run/init.log").unwrap_or_default())?;
        }
        self.await_output("lb1", "cat /run/init.log", "finished")?;
        Ok(join.to_owned())
    }

    /// Waits until a new trial could be cut over, and then lengthens its lease.
    pub fn await_readiness(&self) -> Result<()> {
        self.await_status("Cutover: ready")?;
        self.edit(PATIENT)?;
        self.await_status("Cutover: ready")?;
        NODES.iter().try_for_each(|node| self.run(node, ": >/run/states").map(drop))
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
        curl.args(["--silent", "--noproxy", "*", "--max-time", "1", &format!("http://{host}/")]);
        let served =
            wait::until(TIMEOUT, &format!("{node} to serve {host}"), || Ok(curl.output()?.stdout == node.as_bytes()));
        served.with_context(|| self.journals())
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

    pub fn power_off(&mut self, member: &str) -> Result<()> {
        let lab = &self.scene.lab;
        lab.network_faults().cut_off(member, &lab.networks())?;
        self.members.remove(member);
        self.processes.remove(member);
        Ok(())
    }

    pub fn journals(&self) -> String {
        self.members.values().map(|member| member.journal("[bkp]*")).collect()
    }
}

/// Undoes the wrapping of lines.
fn flatten(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
