//! Runs keepalived and the imported configuration through the same faults, and compares each
//! node's addresses, routes and notify calls after every step.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt as _,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    manual::Manual,
    process::Proc,
    safety::Claimants,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// keepalived has settled if nothing changes for longer than a check interval and an election.
const KEEPALIVED_SETTLED: Duration = Duration::from_secs(3);
/// Baton delays a move for at most the default `failback_delay` of 5 s after a check has failed.
const BATON_SETTLED: Duration = Duration::from_secs(8);

/// The scripts that the configurations call. Their first argument is the node's name.
const SCRIPTS: [(&str, &str); 2] =
    [("check", "[ ! -e {dir}/failing.$1 ]"), ("notify", "node=$1; shift; echo \"$*\" >{dir}/calls/$node.$1.$2")];

/// A change on `lb1`, which has the higher priority.
#[derive(Clone, Copy, Debug)]
enum Step {
    Start,
    FailCheck,
    PassCheck,
    LinkDown,
    LinkUp,
    StopDaemon,
    /// Writes a number to the tracked file.
    Write(i32),
}

/// The VIPs and routes of each node, and its latest notify call for each instance and sync group.
type Observation = BTreeSet<String>;

struct Pair {
    // The daemons must be stopped before their lab is removed.
    daemons: Vec<Proc>,
    scene: Scene,
}

impl Pair {
    /// Creates a lab with the keepalived.conf of each node. `{node}`, `{id}`, `{priority}` and `{dir}`
    /// are replaced in `template`.
    fn new(template: &str) -> Result<Self> {
        let builder = Scene::builder(Spec { backplanes: 1, clients: 0, ..Spec::standard("imported") })?;
        let scene = builder.without_probe().start(Box::new(Manual { lease: Duration::from_secs(1) }))?;
        let lab = &scene.lab;
        let dir = lab.dir().path();
        let expand = |text: &str| text.replace("{dir}", &dir.display().to_string());
        fs::create_dir(dir.join("calls"))?;
        for (name, body) in SCRIPTS {
            fs::write(dir.join(name), expand(&format!("#!/bin/sh\n{body}\n")))?;
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
        }
        for (node, priority) in lab.nodes.iter().zip(["150", "100"]) {
            let text = template.replace("{node}", &node.name).replace("{id}", &node.id.to_string());
            let text = format!("global_defs {{\n vrrp_version 3\n script_user root\n}}\n{text}");
            fs::write(dir.join(format!("{}.conf", node.name)), expand(&text.replace("{priority}", priority)))?;
        }
        Ok(Self { daemons: Vec::new(), scene })
    }

    fn start_keepalived(&mut self) -> Result<()> {
        // keepalived does not guarantee a single owner.
        self.scene.claimants = Claimants::Any;
        for node in &self.scene.lab.nodes {
            let path = |suffix: &str| format!("{}/{}.{suffix}", self.scene.lab.dir().path().display(), node.name);
            let mut command = Command::new("keepalived");
            command.args(["--dont-fork", "--vrrp", "--log-console", "--no-syslog", "--use-file", &path("conf")]);
            command.args(["--pid", &path("pid"), "--vrrp_pid", &path("vrrp.pid")]);
            self.daemons.push(Proc::spawn(
                self.scene.lab.dir(),
                &node.ns,
                &format!("keepalived-{}", node.name),
                command,
            )?);
            // Without preemption, the node that starts first becomes the master.
            wait::until(TIMEOUT, "the first master", || Ok(self.observe()?.contains("lb1 has 192.0.2.100")))?;
        }
        Ok(())
    }

    /// Writes the imported configuration of every member.
    fn import(&self) -> Result<()> {
        let key = self.scene.lab.dir().path().join("cluster.key");
        ensure!(Command::new(Baton::binary()?).arg("keygen").arg(&key).output()?.status.success(), "keygen failed");
        // A long lease keeps a busy host from causing a failover.
        let cluster = format!("key_file = \"{}\"\ninterval = \"50ms\"\nlease = \"1s\"", key.display());
        let imported = super::import(&self.scene.lab, self.scene.lab.dir().path())?
            .replace("key_file = \"cluster.key\"", &cluster);
        for machine in self.scene.lab.voters() {
            let dir = Baton::dir(&self.scene.lab, machine);
            fs::create_dir_all(dir.join("bpf"))?;
            let this = format!(
                "[this]\nname = \"{}\"\ndata_dir = \"{1}/data\"\nrun_dir = \"{1}/run\"\nbpffs = \"{1}/bpf\"\n",
                machine.name,
                dir.display()
            );
            fs::write(dir.join("baton.toml"), format!("{imported}\n{this}"))?;
        }
        Ok(())
    }

    fn start_baton(&mut self) -> Result<()> {
        self.import()?;
        for machine in self.scene.lab.voters() {
            let mut command = Command::new(Baton::binary()?);
            command.arg("--config").arg(Baton::dir(&self.scene.lab, machine).join("baton.toml")).arg("agent");
            self.daemons.push(Proc::spawn(
                self.scene.lab.dir(),
                &machine.ns,
                &format!("baton-{}", machine.name),
                command,
            )?);
        }
        Ok(())
    }

    fn apply(&mut self, step: Step) -> Result<()> {
        let failing = self.scene.lab.dir().path().join("failing.lb1");
        match step {
            Step::Start => {}
            Step::Write(number) => fs::write(self.scene.lab.dir().path().join("score.lb1"), format!("{number}\n"))?,
            Step::FailCheck => fs::write(failing, "")?,
            Step::PassCheck => fs::remove_file(failing)?,
            Step::LinkDown => self.scene.lab.nodes[0].ns.ip("link set front0 down\n")?,
            Step::LinkUp => self.scene.lab.nodes[0].ns.ip("link set front0 up\n")?,
            Step::StopDaemon => drop(self.daemons[0].terminate(TIMEOUT)?),
        }
        Ok(())
    }

    fn observe(&self) -> Result<Observation> {
        let ip = |node: &Machine, arguments: &str| -> Result<String> {
            Ok(String::from_utf8(node.ns.command("ip").args(arguments.split(' ')).output()?.stdout)?)
        };
        let mut seen = Observation::new();
        for node in &self.scene.lab.nodes {
            // The prefix lengths differ, because Baton adds VIPs as host addresses.
            let addresses = ip(node, "-brief -4 address show dev front0")?;
            let vips = addresses.split([' ', '/']).filter(|word| ["192.0.2.100", "192.0.2.101"].contains(word));
            seen.extend(vips.map(|vip| format!("{} has {vip}", node.name)));
            for route in ip(node, "-4 route show table all root 203.0.113.0/24")?.lines() {
                let route = route.split(" proto ").next().unwrap_or(route);
                seen.insert(format!("{} routes {}", node.name, route.trim()));
            }
            for rule in ip(node, "-4 rule show priority 77")?.lines() {
                seen.insert(format!(
                    "{} has the rule {}",
                    node.name,
                    rule.split(" proto ").next().unwrap_or(rule).trim()
                ));
            }
        }
        for entry in fs::read_dir(self.scene.lab.dir().path().join("calls"))? {
            let entry = entry?;
            seen.insert(format!("{}: {}", entry.file_name().display(), fs::read_to_string(entry.path())?.trim()));
        }
        Ok(seen)
    }

    /// Returns the observation once it has not changed for `quiet`.
    fn settle(&self, quiet: Duration) -> Result<Observation> {
        let (mut last, mut since) = (self.observe()?, Instant::now());
        wait::until_some(TIMEOUT, "the state to settle", || {
            thread::sleep(Duration::from_millis(200));
            let now = self.observe()?;
            if now != last {
                (last, since) = (now, Instant::now());
            }
            Ok((since.elapsed() >= quiet).then(|| last.clone()))
        })
    }

    fn stop(mut self) -> Result<()> {
        self.daemons
            .iter_mut()
            .filter_map(|d| d.is_running().then_some(d))
            .try_for_each(|d| d.terminate(TIMEOUT).map(drop))
    }
}

/// Compares both daemons through `steps`. Each step names the node that keepalived must leave the
/// first VIP on, so that a broken scenario cannot pass.
fn compare(template: &str, steps: &[(Step, &str)]) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::new(template)?;
    pair.start_keepalived()?;
    let mut expected = Vec::new();
    for (step, owner) in steps {
        pair.apply(*step)?;
        let seen = pair.settle(KEEPALIVED_SETTLED)?;
        ensure!(seen.contains(&format!("{owner} has 192.0.2.100")), "keepalived after {step:?}: {seen:#?}");
        expected.push(seen);
    }
    pair.stop()?;

    let mut pair = Pair::new(template)?;
    pair.start_baton()?;
    let mut before = Observation::new();
    for ((step, _), expected) in steps.iter().zip(expected) {
        pair.apply(*step)?;
        let mut seen = if expected == before { pair.settle(BATON_SETTLED)? } else { before };
        let matches = wait::until(TIMEOUT, "Baton to match keepalived", || {
            thread::sleep(Duration::from_millis(200));
            seen = pair.observe()?;
            Ok(seen == expected)
        });
        matches.with_context(|| {
            format!("after {step:?}, keepalived: {expected:#?}\nBaton: {seen:#?}\n{}", pair.daemons[0].output())
        })?;
        before = expected;
    }
    pair.stop()
}

fn script(more: &str) -> String {
    format!("vrrp_script healthy {{\n script '{{dir}}/check {{node}}'\n interval 1\n {more}\n}}\n")
}

/// Returns an instance with the VIP 192.0.2.`host`.
fn instance(name: &str, host: u8, more: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface front0\n virtual_router_id {host}\n priority {{priority}}\n advert_int 0.3\n \
         virtual_ipaddress {{\n 192.0.2.{host}/24\n }}\n {more}\n}}\n"
    )
}

const TRACK: &str = "track_script {\n healthy\n }\n";
const NOTIFY: &str = "notify \"{dir}/notify {node}\"\n";

#[test]
fn a_required_check_moves_the_vip_with_its_routes_and_notifies() -> Result<()> {
    let routes = "virtual_routes {\n 203.0.113.0/24 via 192.0.2.25{id} table 7\n }\n \
                  virtual_rules {\n from 192.0.2.100 table 7 priority 77\n }\n";
    let template = script("") + &instance("web", 100, &format!("{TRACK}{NOTIFY}{routes}"));
    compare(
        &template,
        &[(Step::Start, "lb1"), (Step::FailCheck, "lb2"), (Step::PassCheck, "lb1"), (Step::StopDaemon, "lb2")],
    )
}

#[test]
fn a_weighted_check_moves_the_vip_and_back() -> Result<()> {
    let template = script("weight -60") + &instance("web", 100, TRACK);
    compare(&template, &[(Step::Start, "lb1"), (Step::FailCheck, "lb2"), (Step::PassCheck, "lb1")])
}

#[test]
fn the_number_in_a_tracked_file_changes_the_priority() -> Result<()> {
    let file = "track_file score {\n file {dir}/score.{node}\n weight -10\n}\n";
    let steps = [(Step::Start, "lb1"), (Step::Write(4), "lb1"), (Step::Write(6), "lb2"), (Step::Write(-1), "lb1")];
    compare(&(file.to_owned() + &instance("web", 100, "track_file {\n score\n }")), &steps)
}

#[test]
fn without_preemption_only_a_fault_moves_the_vip() -> Result<()> {
    let template = script("weight -120") + &instance("web", 100, &format!("{TRACK}nopreempt"));
    compare(
        &template,
        &[
            (Step::Start, "lb1"),
            (Step::FailCheck, "lb1"),
            (Step::PassCheck, "lb1"),
            (Step::LinkDown, "lb2"),
            (Step::LinkUp, "lb2"),
        ],
    )
}

#[test]
fn a_sync_group_ignores_weights_and_notifies_for_each_instance() -> Result<()> {
    let group = format!("vrrp_sync_group both {{\n group {{\n web\n inside\n }}\n {NOTIFY}}}\n");
    let members = instance("web", 100, &format!("{TRACK}{NOTIFY}")) + &instance("inside", 101, NOTIFY);
    compare(
        &(script("weight -60") + &group + &members),
        &[(Step::Start, "lb1"), (Step::FailCheck, "lb1"), (Step::LinkDown, "lb2")],
    )
}

#[test]
fn verify_compares_the_import_with_the_running_keepalived() -> Result<()> {
    let _lock = Exclusive::take()?;
    let route = "virtual_routes {\n 203.0.113.0/24 via 192.0.2.254\n }\n";
    let mut pair = Pair::new(&(script("") + &instance("web", 100, &format!("{TRACK}{NOTIFY}{route}nopreempt"))))?;
    pair.start_keepalived()?;
    pair.import()?;
    let verify = |pair: &Pair, node: usize, code: i32, expected: &str| -> Result<()> {
        let output =
            Baton::build_command(&pair.scene.lab, &pair.scene.lab.nodes[node], &["import", "verify"])?.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.code() == Some(code) && text.contains(expected), "expected \"{expected}\": {output:?}");
        Ok(())
    };
    verify(&pair, 0, 0, "has the VIPs, and would be the owner")?;
    verify(&pair, 1, 0, "would be a standby")?;
    pair.apply(Step::FailCheck)?;
    verify(&pair, 0, 1, "FAIL  web/healthy: ")?;
    pair.settle(KEEPALIVED_SETTLED)?;
    pair.apply(Step::PassCheck)?;
    verify(&pair, 1, 1, "this node has the VIPs, but lb1 would be the owner")?;
    fs::remove_file(pair.scene.lab.dir().path().join("notify"))?;
    verify(&pair, 1, 1, "FAIL  web/notify-2: ")?;
    Baton::edit(&pair.scene.lab, |_, text| text.replace("192.0.2.254", "198.51.100.1"))?;
    verify(&pair, 0, 1, "the gateway is not on a connected network")?;
    pair.stop()
}
