//! Measures the time from killing a process or container until its resource reports the exit.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_cluster::ids::{GroupId, Nanos};
use baton_host::clock;
use baton_host::process::Process;
use baton_host::realtime;
use baton_lab::lab_dir::LabDir;
use baton_resources::{
    Context, HealthEvent, Notifier, Operation, PeerNodes, Resource, ResourceInfo, Timeouts,
    lxc::{
        self,
        config::{ContainerId, Lxc},
    },
    process::{self, config::Process as Program},
};
use rustix::process::Signal;
use tokio::{
    sync::mpsc::unbounded_channel,
    time::{sleep, timeout},
};

type Build = Box<dyn FnOnce(&ResourceInfo, &Notifier) -> Box<dyn Resource> + Send>;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The time that the resource's monitor gets to start waiting.
const SETTLE_TIME: Duration = Duration::from_millis(5);
/// The script that creates a busybox container.
const CONTAINER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/containers");

/// Kills a sleeping process `count` times, and returns the detection times.
pub fn processes(count: u32) -> Result<Vec<Nanos>> {
    let spec = Program {
        command: ["/bin/sleep", "1000"].map(str::to_owned).to_vec(),
        environment: Default::default(),
        user: None,
        group: None,
        directory: "/".into(),
        stop_signal: libc::SIGKILL,
        reload_signal: None,
        kill_after_ns: None,
        ready: None,
        log: None,
        memory: None,
        pids: None,
    };
    run_on_realtime_thread(
        count,
        "main",
        &LabDir::new("bench-process")?,
        Box::new(|info, notifier| Box::new(process::Process::new(info, spec, notifier))),
    )
}

/// Kills a container's init process `count` times, and returns the detection times.
pub fn containers(count: u32) -> Result<Vec<Nanos>> {
    let lab_dir = LabDir::new("bench-container")?;
    let container = format!("bench-{}", std::process::id());
    let status = Command::new(CONTAINER_SCRIPT).arg(lab_dir.path()).arg(&container).status()?;
    ensure!(status.success(), "cannot create a container; run `cargo xtask setup` to install the dependencies");
    let place = ContainerId { path: lab_dir.path().to_owned(), container };
    let spec = Lxc { place, config: None, options: Default::default(), memory: None, kill_after_ns: Some(1_000_000) };
    run_on_realtime_thread(
        count,
        "init",
        &lab_dir,
        Box::new(|info, notifier| Box::new(lxc::Lxc::new(info, spec, notifier))),
    )
}

/// Runs the measurement on one thread with the executor's priority. `victim` is the key of the
/// process to kill in the resource's state file.
fn run_on_realtime_thread(count: u32, victim: &'static str, lab_dir: &LabDir, build: Build) -> Result<Vec<Nanos>> {
    let common = ResourceInfo {
        group: GroupId::new("bench"),
        name: format!("{victim}-{}", std::process::id()),
        nodes: vec!["bench".to_owned()],
        peers: PeerNodes::default(),
        node: "here".to_owned(),
        timeouts: Timeouts::all(TIMEOUT),
        monitor_interval: None,
        run_dir: lab_dir.path().to_owned(),
        data_dir: lab_dir.path().to_owned(),
        realtime: true,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = move || {
        realtime::become_fifo(realtime::WORKER_PRIORITY)?;
        runtime.block_on(measure_detection(count, victim, &common, build))
    };
    std::thread::spawn(work).join().map_err(|_| anyhow!("the monitoring thread panicked"))?
}

async fn measure_detection(count: u32, victim: &str, common: &ResourceInfo, build: Build) -> Result<Vec<Nanos>> {
    let (sender, mut exits) = unbounded_channel();
    let notifier = Notifier::new(move |event| {
        if matches!(event.kind, HealthEvent::Died { .. }) {
            // The receiver is dropped after the last trial.
            sender.send(clock::now()).ok();
        }
    });
    let mut resource = build(common, &notifier);
    let context = Context::new(common.group.clone(), 1);
    let mut delays = Vec::new();
    let mut all = async || -> Result<()> {
        for _ in 0..count {
            resource.start(&context).within(TIMEOUT, &common.name, Operation::Start).await?;
            sleep(SETTLE_TIME).await;
            let process = Process::open(pid(&common.file("json"), victim)?)?;
            let killed = clock::now();
            process.signal(Signal::KILL)?;
            let at = timeout(TIMEOUT, exits.recv()).await.context("the resource did not report the exit")?;
            delays.push(at.context("the event channel was closed")? - killed);
        }
        Ok(())
    };
    let done = all().await;
    // Stop the resource even if a trial has failed.
    resource.stop(&context).within(TIMEOUT, &common.name, Operation::Stop).await?;
    done.map(|()| delays)
}

fn pid(record: &Path, name: &str) -> Result<u32> {
    let record: serde_json::Value = serde_json::from_slice(&fs::read(record)?)?;
    let pid = record[name]["pid"].as_u64().context("the resource's record has no PID")?;
    Ok(u32::try_from(pid)?)
}
