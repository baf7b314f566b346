//! Tests when a node counts as powered off, using real fence agents such as `fence_ipmilan` and
//! simulated management controllers.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_config::{self as config, ClusterKey, Config};
use baton_lab::{
    ipmi::{Bmc, PASSWORD},
    lock::Exclusive,
    redfish::Controller,
    scene::Scene,
    topology::{Lab, Spec},
};
use baton_protocol::entry::Writer;
use baton_resources::fencing::{
    self, Target,
    device::{DeviceError, Devices, Fenced, Power, PowerControl},
    fence_all,
    watchdog::Watchdog,
};
use baton_types::ids::{GroupId, VoterId};

const LB1: VoterId = VoterId(1);

/// A lab with one machine that runs the controllers and another that calls them.
struct Site {
    lab: Lab,
    bmcs: Vec<Bmc>,
}

impl Site {
    fn new(name: &str, controllers: u16) -> Result<Self> {
        let lab = Scene::builder(Spec { backends: 1, ..Spec::standard(name) })?.lab;
        let bmc = |n| Bmc::start(lab.dir(), &lab.backends[0], &format!("lb1-{n}"), n);
        let bmcs = (0..controllers).map(bmc).collect::<Result<_>>()?;
        fs::write(lab.dir().path().join("password"), format!("{PASSWORD}\n"))?;
        Ok(Self { lab, bmcs })
    }

    /// Returns the devices of [`Self::configuration`].
    fn devices(&self, keys: &[&str]) -> Result<Devices> {
        Ok(Devices::new(&self.configuration(keys)?))
    }

    /// Builds a configuration with one device per controller. Each entry of `keys` is appended to
    /// its device's section.
    fn configuration(&self, keys: &[&str]) -> Result<Config> {
        let password = self.lab.dir().path().join("password");
        let sections = self.bmcs.iter().zip(keys).enumerate().map(|(number, (bmc, keys))| {
            let device = bmc.fence_device_config(&password);
            format!("[[fence_device]]\nname = \"ipmi-{number}\"\nnodes = [\"lb1\"]\n{device}{keys}\n")
        });
        self.config_with(&sections.collect::<String>())
    }

    /// Builds a configuration with these additional sections.
    fn config_with(&self, sections: &str) -> Result<Config> {
        let dir = self.lab.dir().path();
        let key = dir.join("cluster.key");
        if !key.exists() {
            ClusterKey::generate(&key)?;
        }
        let mut text = format!(
            "[cluster]\nname = \"c\"\nkey_file = \"{}\"\n[this]\nname = \"lb2\"\ndata_dir = \"{}\"\n",
            key.display(),
            dir.display()
        );
        for (id, name, rest) in [
            (1, "lb1", "role = \"node\"\nfront = [\"front0\"]"),
            (2, "lb2", "role = \"node\"\nfront = [\"front0\"]"),
            (3, "arb", "role = \"arbiter\""),
        ] {
            text.push_str(&format!("[[voter]]\nid = {id}\nname = \"{name}\"\nbackplane = [\"10.0.0.{id}\"]\n{rest}\n"));
        }
        text.push_str(sections);
        let file = dir.join("baton.toml");
        fs::write(&file, text)?;
        Ok(config::load(&file, None, baton_resources::parsers()).map_err(|error| anyhow::anyhow!("{error:#}"))?.config)
    }

    /// Runs a device operation in the network namespace of lb2.
    fn on_lb2<T: Send + 'static>(
        &self,
        devices: &Devices,
        work: impl AsyncFnOnce(&Devices) -> T + Send + 'static,
    ) -> Result<T> {
        let devices = devices.clone();
        self.lab.nodes[1].ns.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(work(&devices)))
        })?
    }

    fn off(&self, devices: &Devices) -> Result<Result<Fenced, DeviceError>> {
        self.on_lb2(devices, async |devices: &Devices| devices.off(LB1).await)
    }
}

#[test]
fn node_is_powered_off_and_on_through_all_its_devices() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-off", 2)?;
    let devices = site.devices(&["", ""])?;
    let fenced = site.off(&devices)?.context("the power-off failed")?;
    ensure!(fenced.devices == ["ipmi-0", "ipmi-1"] && fenced.took < devices.max_duration(LB1), "{fenced:?}");
    eprintln!("both off after {:?}", fenced.took);
    ensure!(site.bmcs.iter().all(|bmc| !bmc.has_power().unwrap()));
    let again = site.off(&devices)?.context("powering off a node that is already off failed")?;
    ensure!(again.devices.len() == 2);
    site.on_lb2(&devices, async |devices: &Devices| devices.on(LB1).await)?.context("the power-on failed")?;
    ensure!(site.bmcs.iter().all(|bmc| bmc.has_power().unwrap()));
    let status = site.on_lb2(&devices, async |devices: &Devices| devices.status(LB1).await)?;
    ensure!(status == Ok(Power::On), "{status:?}");
    Ok(())
}

#[test]
fn controller_that_ignores_power_off_falls_back_to_the_next_level() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-deaf", 2)?;
    let first = "timeout = \"4s\"\nretries = 0";
    site.bmcs[0].set_ignore_commands(true)?;
    let alone = site.devices(&[first])?;
    let error = site.off(&alone)?.unwrap_err().to_string();
    ensure!(site.bmcs[0].has_power()? && error.contains("lb1 could not be powered off: ipmi-0: "), "{error}");
    let both = site.devices(&[first, "level = 2"])?;
    let fenced = site.off(&both)?.context("the second level failed")?;
    ensure!(fenced.devices == ["ipmi-1"] && !site.bmcs[1].has_power()?, "{fenced:?}");
    Ok(())
}

/// A fence agent whose first power-off is undone at once, as by an operator's reboot.
const REBOOTED_ONCE: &str = r#"#!/bin/sh
[ $# = 0 ] || exec fence_ipmilan "$@"
input=$(cat)
echo "$input" | fence_ipmilan || exit
case $input in action=off*) ! mkdir "$0.done" || echo "$input" | sed 1s/off/on/ | fence_ipmilan;; esac
"#;

#[test]
fn a_node_that_is_powered_on_during_its_fence_is_powered_off_again() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-undone", 1)?;
    let (bmc, agent) = (&site.bmcs[0], site.lab.dir().path().join("rebooted-once"));
    fs::write(&agent, REBOOTED_ONCE)?;
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755))?;
    let keys = bmc.fence_device_config(&site.lab.dir().path().join("password"));
    let keys = keys.replace("fence_ipmilan", &agent.to_string_lossy());
    let section = format!("[[fence_device]]\nname = \"ipmi\"\nnodes = [\"lb1\"]\n{keys}retries = 0\n");
    site.off(&Devices::new(&site.config_with(&section)?))?.context("the power-off failed")?;
    ensure!(!bmc.has_power()? && bmc.power_off_count() == 2, "{} power-offs", bmc.power_off_count());
    Ok(())
}

#[test]
fn unresponsive_slow_or_refusing_controller_is_bounded_by_the_timeout() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-late", 1)?;
    let bmc = &site.bmcs[0];
    let devices = site.devices(&["timeout = \"3s\"\nretries = 1"])?;
    bmc.pause()?;
    let began = Instant::now();
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("no response within 3s"), "{error}");
    // Allow for a busy machine. A delay of ten more seconds would indicate another timeout.
    ensure!(began.elapsed() < devices.max_duration(LB1) + Duration::from_secs(10), "{:?}", began.elapsed());
    bmc.resume()?;
    ensure!(bmc.has_power()?);

    let devices = site.devices(&["timeout = \"30s\""])?;
    let password = site.lab.dir().path().join("password");
    fs::write(&password, "wr0ng-one\n")?;
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("fence_ipmilan off exited with 1") && !error.contains("wr0ng-one"), "{error}");
    fs::remove_file(&password)?;
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("cannot read `password` from"), "{error}");
    fs::write(&password, PASSWORD)?;

    bmc.set_delay(Duration::from_secs(4))?;
    let fenced = site.off(&devices)?.context("the delayed power-off failed")?;
    ensure!(!bmc.has_power()? && fenced.took >= Duration::from_secs(4), "{fenced:?}");
    Ok(())
}

#[test]
fn reachable_node_gets_its_stop_timeout_before_power_off() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-heard", 1)?;
    let group = "[[group]]\nname = \"g\"\nnodes = [\"lb1\"]\nfence = [\"device\"]\n[[group.resource]]\nname = \"r\"\n\
        kind = \"script\"\ncommand = \"/bin/true\"\nstop_timeout = \"5s\"";
    let config = site.configuration(&[group])?;
    let target = Target {
        group: GroupId::new("g"),
        epoch: 2,
        writer: Writer { node: LB1, epoch: 1 },
        name: "lb1".into(),
        claims: BTreeMap::new(),
    };
    let is_silent = Arc::new(AtomicBool::new(false));
    let switch = PowerControl::new(
        &config,
        {
            let is_silent = Arc::clone(&is_silent);
            Arc::new(move |_| is_silent.load(SeqCst))
        },
        Arc::new(|_| None),
    );
    let due = switch.pending_power_on.clone();
    let watchdog = Watchdog::new(&config, || false, |_| true);
    let group = config.shared.groups[&target.group].clone();
    let fence = site.lab.nodes[1].ns.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut fences = fencing::build(&group, Vec::new(), &switch, &watchdog);
        runtime.block_on(async {
            // Drop the future, as happens when the node reports in time that it has stopped.
            let canceled = tokio::time::timeout(Duration::from_secs(2), fence_all(&mut fences, &target)).await;
            let began = Instant::now();
            let done = fence_all(&mut fences, &target).await;
            Ok::<_, std::io::Error>((canceled.is_err(), began.elapsed(), done))
        })
    });
    let (canceled, took, done) = fence??;
    ensure!(canceled && done == Ok("device".to_owned()) && took >= Duration::from_secs(5), "{took:?} {done:?}");
    ensure!(!site.bmcs[0].has_power()? && due.list() == [LB1]);
    Ok(())
}

#[test]
fn redfish_controller_powers_its_machine_off_and_on() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = Site::new("fence-redfish", 0)?;
    let controller = Controller::start(site.lab.dir(), &site.lab.backends[0])?;
    let password = site.lab.dir().path().join("password");
    let device = controller.fence_device_config(&password);
    let devices =
        Devices::new(&site.config_with(&format!("[[fence_device]]\nname = \"bmc\"\nnodes = [\"lb1\"]\n{device}"))?);
    let fenced = site.off(&devices)?.context("the power-off failed")?;
    ensure!(fenced.devices == ["bmc"] && !controller.has_power()?, "{fenced:?}");
    site.on_lb2(&devices, async |devices: &Devices| devices.on(LB1).await)?.context("the power-on failed")?;
    ensure!(controller.has_power()?);
    fs::write(&password, "wr0ng-one\n")?;
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(controller.has_power()? && error.contains("fence_redfish") && !error.contains("wr0ng-one"), "{error}");
    Ok(())
}

/// A configuration whose group is fenced by a watchdog. The device is a regular file, so that every
/// attempt to use it leaves a trace.
fn with_watchdog(site: &Site) -> Result<Config> {
    let group = "[[group]]\nname = \"g\"\nfence = [\"watchdog\"]\n[[group.resource]]\nname = \"r\"\n\
        kind = \"script\"\ncommand = \"/bin/true\"";
    let mut config = site.config_with(group)?;
    config.this.run_dir = site.lab.dir().path().to_owned();
    (config.this.watchdog, config.this.watchdog_timeout_ns) = (config.this.run_dir.join("watchdog"), 100_000_000);
    fs::write(&config.this.watchdog, "")?;
    Ok(config)
}

#[test]
fn a_restarted_agent_opens_a_running_watchdog_only_with_a_lease() -> Result<()> {
    let site = Site::new("watchdog-restart", 0)?;
    let config = with_watchdog(&site)?;
    fs::write(config.this.run_dir.join("watchdog-armed"), "")?;
    let leased = Arc::new(AtomicBool::new(false));
    let holds_lease = Arc::clone(&leased);
    let _watchdog = Watchdog::new(&config, move || holds_lease.load(SeqCst), |_| true);
    let opened = || Ok(!fs::read(&config.this.watchdog)?.is_empty());
    std::thread::sleep(Duration::from_millis(500));
    baton_lab::ensure_safe!(!opened()?, "opening the device feeds the watchdog");
    leased.store(true, SeqCst);
    baton_lab::wait::until(Duration::from_secs(30), "the device to be opened", opened)
}

#[test]
fn an_owner_that_died_before_its_watchdog_claim_is_fenced_if_it_had_the_same_configuration() -> Result<()> {
    let site = Site::new("watchdog-claim", 0)?;
    let config = with_watchdog(&site)?;
    let (group, writer) = (GroupId::new("g"), Writer { node: LB1, epoch: 1 });
    let target = Target { group: group.clone(), epoch: 2, writer, name: "lb1".into(), claims: BTreeMap::new() };
    let switch = PowerControl::new(&config, Arc::new(|_| true), Arc::new(|_| None));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for same in [true, false] {
        let watchdog = Watchdog::new(&config, || false, move |_| same);
        let mut fences = fencing::build(&config.shared.groups[&group], Vec::new(), &switch, &watchdog);
        ensure!(runtime.block_on(fence_all(&mut fences, &target)).is_ok() == same);
    }
    Ok(())
}
