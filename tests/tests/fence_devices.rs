//! Fence devices by a real fence agent (`fence_ipmilan`) and a simulated management controller: what counts as off, and what does not.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_cluster::{
    entry::Writer,
    ids::{GroupId, VoterId},
};
use baton_config::{self as config, ClusterKey, Config};
use baton_lab::{
    ipmi::{Bmc, PASSWORD},
    lock::Exclusive,
    redfish::Controller,
    topology::{Lab, Spec},
};
use baton_resources::fencing::{
    self, Target,
    device::{DeviceError, Devices, Fenced, Power, PowerSwitch},
    fence_all,
    watchdog::Watchdog,
};

const LB1: VoterId = VoterId(1);

/// A lab with a machine that has the controllers, and one that talks to them.
struct Site {
    lab: Lab,
    bmcs: Vec<Bmc>,
}

impl Site {
    fn new(name: &str, controllers: u16) -> Result<Self> {
        let lab = Lab::new(Spec { back_ends: 1, ..Spec::usual(name) })?;
        let bmc = |n| Bmc::start(lab.home(), &lab.back_ends[0], &format!("lb1-{n}"), n);
        let bmcs = (0..controllers).map(bmc).collect::<Result<_>>()?;
        fs::write(lab.home().path().join("password"), format!("{PASSWORD}\n"))?;
        Ok(Self { lab, bmcs })
    }

    /// The devices of [`Self::configuration`].
    fn devices(&self, keys: &[&str]) -> Result<Devices> {
        Ok(Devices::new(&self.configuration(keys)?))
    }

    /// A configuration with a device for each controller; `keys` are further keys of each, and what stands below them.
    fn configuration(&self, keys: &[&str]) -> Result<Config> {
        let password = self.lab.home().path().join("password");
        let sections = self.bmcs.iter().zip(keys).enumerate().map(|(number, (bmc, keys))| {
            let device = bmc.device(&password);
            format!("[[fence_device]]\nname = \"ipmi-{number}\"\nnodes = [\"lb1\"]\n{device}{keys}\n")
        });
        self.with(&sections.collect::<String>())
    }

    /// A configuration with these sections.
    fn with(&self, sections: &str) -> Result<Config> {
        let folder = self.lab.home().path();
        let key = folder.join("cluster.key");
        if !key.exists() {
            ClusterKey::generate(&key)?;
        }
        let mut text = format!(
            "[cluster]\nname = \"c\"\nkey_file = \"{}\"\n[this]\nname = \"lb2\"\ndata_dir = \"{}\"\n",
            key.display(),
            folder.display()
        );
        for (id, name, rest) in [
            (1, "lb1", "role = \"node\"\nfront = [\"front0\"]"),
            (2, "lb2", "role = \"node\"\nfront = [\"front0\"]"),
            (3, "arb", "role = \"arbiter\""),
        ] {
            text.push_str(&format!("[[voter]]\nid = {id}\nname = \"{name}\"\nbackplane = [\"10.0.0.{id}\"]\n{rest}\n"));
        }
        text.push_str(sections);
        let file = folder.join("baton.toml");
        fs::write(&file, text)?;
        Ok(config::load(&file, None).map_err(|error| anyhow::anyhow!("{error:#}"))?.config)
    }

    /// Does something with devices on the other node.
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
fn a_node_is_off_when_all_its_devices_say_so_and_on_again_afterwards() -> Result<()> {
    let _one = Exclusive::take()?;
    let site = Site::new("fence-off", 2)?;
    let devices = site.devices(&["", ""])?;
    let fenced = site.off(&devices)?.context("it is switched off")?;
    ensure!(fenced.devices == ["ipmi-0", "ipmi-1"] && fenced.took < devices.longest(LB1), "{fenced:?}");
    eprintln!("both off after {:?}", fenced.took);
    ensure!(site.bmcs.iter().all(|bmc| !bmc.has_power().unwrap()));
    let again = site.off(&devices)?.context("who is off stays so")?;
    ensure!(again.devices.len() == 2);
    site.on_lb2(&devices, async |devices: &Devices| devices.on(LB1).await)?.context("it has power again")?;
    ensure!(site.bmcs.iter().all(|bmc| bmc.has_power().unwrap()));
    let status = site.on_lb2(&devices, async |devices: &Devices| devices.status(LB1).await)?;
    ensure!(status == Ok(Power::On), "{status:?}");
    Ok(())
}

#[test]
fn a_controller_that_only_says_so_is_no_fence_and_the_next_level_is_taken() -> Result<()> {
    let _one = Exclusive::take()?;
    let site = Site::new("fence-deaf", 2)?;
    let first = "timeout = \"4s\"\nretries = 0";
    site.bmcs[0].set_deaf(true)?;
    let alone = site.devices(&[first])?;
    let error = site.off(&alone)?.unwrap_err().to_string();
    ensure!(site.bmcs[0].has_power()? && error.contains("lb1 could not be powered off: ipmi-0: "), "{error}");
    let both = site.devices(&[first, "level = 2"])?;
    let fenced = site.off(&both)?.context("the second level does it")?;
    ensure!(fenced.devices == ["ipmi-1"] && !site.bmcs[1].has_power()?, "{fenced:?}");
    Ok(())
}

#[test]
fn a_controller_that_is_silent_late_or_refuses_is_waited_for_and_no_longer() -> Result<()> {
    let _one = Exclusive::take()?;
    let site = Site::new("fence-late", 1)?;
    let bmc = &site.bmcs[0];
    let devices = site.devices(&["timeout = \"3s\"\nretries = 1"])?;
    bmc.fall_silent()?;
    let began = Instant::now();
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("no response within 3s"), "{error}");
    // The machine may be busy; ten seconds more are another time-out somewhere.
    ensure!(began.elapsed() < devices.longest(LB1) + Duration::from_secs(10), "{:?}", began.elapsed());
    bmc.speak()?;
    ensure!(bmc.has_power()?);

    let password = site.lab.home().path().join("password");
    fs::write(&password, "wr0ng-one\n")?;
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("fence_ipmilan off exited with 1") && !error.contains("wr0ng-one"), "{error}");
    fs::remove_file(&password)?;
    let error = site.off(&devices)?.unwrap_err().to_string();
    ensure!(error.contains("cannot read `password` from"), "{error}");
    fs::write(&password, PASSWORD)?;

    bmc.obey_late(Duration::from_secs(4))?;
    let devices = site.devices(&["timeout = \"30s\""])?;
    let fenced = site.off(&devices)?.context("it is off at last")?;
    ensure!(!bmc.has_power()? && fenced.took >= Duration::from_secs(4), "{fenced:?}");
    Ok(())
}

#[test]
fn a_node_that_is_heard_gets_the_time_that_its_resources_may_take_to_stop() -> Result<()> {
    let _one = Exclusive::take()?;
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
    let switch = PowerSwitch::new(
        &config,
        {
            let is_silent = Arc::clone(&is_silent);
            Arc::new(move |_| is_silent.load(SeqCst))
        },
        Arc::new(|_| None),
    );
    let due = switch.due.clone();
    let watchdog = Watchdog::new(&config, || false, |_| true);
    let group = config.shared.groups[&target.group].clone();
    let fence = site.lab.nodes[1].ns.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut fences = fencing::build(&group, Vec::new(), &switch, &watchdog);
        runtime.block_on(async {
            // It says in time that it has stopped: the call is dropped.
            let called_off = tokio::time::timeout(Duration::from_secs(2), fence_all(&mut fences, &target)).await;
            let began = Instant::now();
            let done = fence_all(&mut fences, &target).await;
            Ok::<_, std::io::Error>((called_off.is_err(), began.elapsed(), done))
        })
    });
    let (called_off, took, done) = fence??;
    ensure!(called_off && done == Ok("device".to_owned()) && took >= Duration::from_secs(5), "{took:?} {done:?}");
    ensure!(!site.bmcs[0].has_power()? && due.list() == [LB1]);
    Ok(())
}

#[test]
fn a_controller_that_speaks_redfish_switches_its_machine() -> Result<()> {
    let _one = Exclusive::take()?;
    let site = Site::new("fence-redfish", 0)?;
    let controller = Controller::start(site.lab.home(), &site.lab.back_ends[0])?;
    let password = site.lab.home().path().join("password");
    let device = controller.device(&password);
    let devices = Devices::new(&site.with(&format!("[[fence_device]]\nname = \"bmc\"\nnodes = [\"lb1\"]\n{device}"))?);
    let fenced = site.off(&devices)?.context("it is switched off")?;
    ensure!(fenced.devices == ["bmc"] && !controller.has_power()?, "{fenced:?}");
    site.on_lb2(&devices, async |devices: &Devices| devices.on(LB1).await)?.context("it has power again")?;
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
    let mut config = site.with(group)?;
    config.this.run_dir = site.lab.home().path().to_owned();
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
    let switch = PowerSwitch::new(&config, Arc::new(|_| true), Arc::new(|_| None));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for same in [true, false] {
        let watchdog = Watchdog::new(&config, || false, move |_| same);
        let mut fences = fencing::build(&config.shared.groups[&group], Vec::new(), &switch, &watchdog);
        ensure!(runtime.block_on(fence_all(&mut fences, &target)).is_ok() == same);
    }
    Ok(())
}
