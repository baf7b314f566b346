//! From the signal that kills a process, or a container, to the moment at which its resource tells of it.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_cluster::ids::{GroupId, Nanos};
use baton_config::kinds::{Kind, Lxc, Place, Process as Program};
use baton_host::clock;
use baton_host::process::Process;
use baton_host::realtime;
use baton_lab::home::Home;
use baton_resources::{Common, Context, Notifier, Operation, Others, Timeouts, What, factory::build};
use rustix::process::Signal;
use tokio::{
    sync::mpsc::unbounded_channel,
    time::{sleep, timeout},
};

const LIMIT: Duration = Duration::from_secs(30);
/// Until whoever watches has begun to wait.
const CALM: Duration = Duration::from_millis(5);
/// What makes a container of busybox.
const MAKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/containers");

/// Kills a process that sleeps, again and again.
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
    on_a_thread(count, "main", &Home::new("bench-process")?, Kind::Process(spec))
}

/// Kills the first process of a container, again and again.
pub fn containers(count: u32) -> Result<Vec<Nanos>> {
    let home = Home::new("bench-container")?;
    let container = format!("bench-{}", std::process::id());
    let made = Command::new(MAKE).arg(home.path()).arg(&container).status()?;
    ensure!(made.success(), "cannot create a container; run `cargo xtask setup` to install the dependencies");
    let place = Place { path: home.path().to_owned(), container };
    let spec = Lxc { place, config: None, options: Default::default(), memory: None, kill_after_ns: Some(1_000_000) };
    on_a_thread(count, "init", &home, Kind::Lxc(spec))
}

/// As the executor does it: on one thread with its priority. `victim` is what the resource's record calls the process to be killed.
fn on_a_thread(count: u32, victim: &'static str, home: &Home, kind: Kind) -> Result<Vec<Nanos>> {
    let common = Common {
        group: GroupId::new("bench"),
        name: format!("{victim}-{}", std::process::id()),
        nodes: vec!["bench".to_owned()],
        others: Others::default(),
        node: "here".to_owned(),
        timeouts: Timeouts::all(LIMIT),
        monitor_interval: None,
        run_dir: home.path().to_owned(),
        data_dir: home.path().to_owned(),
        realtime: true,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = move || {
        realtime::become_fifo(realtime::WORKER_PRIORITY)?;
        runtime.block_on(deaths(count, victim, &common, &kind))
    };
    std::thread::spawn(work).join().map_err(|_| anyhow!("the monitoring thread panicked"))?
}

async fn deaths(count: u32, victim: &str, common: &Common, kind: &Kind) -> Result<Vec<Nanos>> {
    let (sender, mut told) = unbounded_channel();
    let notifier = Notifier::new(move |event| {
        if matches!(event.what, What::Died { .. }) {
            // Nobody listens after the last one.
            sender.send(clock::now()).ok();
        }
    });
    let mut resource = build(common.clone(), kind, &notifier);
    let context = Context::new(common.group.clone(), 1);
    let mut found = Vec::new();
    let mut all = async || -> Result<()> {
        for _ in 0..count {
            resource.start(&context).within(LIMIT, &common.name, Operation::Start).await?;
            sleep(CALM).await;
            let process = Process::open(pid(&common.file("json"), victim)?)?;
            let killed = clock::now();
            process.signal(Signal::KILL)?;
            let at = timeout(LIMIT, told.recv()).await.context("the resource did not report the exit")?;
            found.push(at.context("the event channel was closed")? - killed);
        }
        Ok(())
    };
    let done = all().await;
    // Whatever failed: nothing stays behind.
    resource.stop(&context).within(LIMIT, &common.name, Operation::Stop).await?;
    done.map(|()| found)
}

fn pid(record: &Path, name: &str) -> Result<u32> {
    let record: serde_json::Value = serde_json::from_slice(&fs::read(record)?)?;
    let pid = record[name]["pid"].as_u64().context("the resource's record has no PID")?;
    Ok(u32::try_from(pid)?)
}
