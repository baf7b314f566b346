//! `handoff`: how the size of HAProxy's configuration affects a switchover, the delay of a runtime change, and
//! the cost of watching.

use std::{
    fmt::Write as _,
    fs,
    io::Write as _,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    load::{Proxied, proxy},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    wait,
};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Size {
    pub name: &'static str,
    servers: usize,
    certificates: usize,
    entries: u32,
    /// How long the CPU time is measured. This covers at least two readings of everything.
    idle: Duration,
}

pub const SIZES: [Size; 3] = [
    Size { name: "Small", servers: 0, certificates: 1, entries: 100, idle: Duration::from_secs(30) },
    Size { name: "2,000 servers", servers: 2_000, certificates: 1, entries: 100, idle: Duration::from_secs(30) },
    Size { name: "Full size", servers: 5_000, certificates: 5_000, entries: 1_000_000, idle: Duration::from_secs(80) },
];

/// Options of `handoff`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of switchovers, and of changes of each kind.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    trials: u8,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Adds servers, certificates and a map to the lab's configuration.
fn enlarge(lab: &Lab, size: &Size, map: &Path) -> Result<()> {
    let certificates = lab.dir().path().join("certificates");
    fs::create_dir(&certificates)?;
    for number in 0..size.certificates {
        fs::copy(lab.dir().path().join("haproxy-data/site.pem"), certificates.join(format!("{number}.pem")))?;
    }
    let mut entries = String::new();
    for number in 0..size.entries {
        writeln!(entries, "{}/24 FR", std::net::Ipv4Addr::from((11 << 24) + (number << 8)))?;
    }
    fs::write(map, entries)?;
    let mut text = format!(
        "frontend large\n bind 127.0.0.1:8443 ssl crt {}\n http-request set-header X %[src,map_ip({})]\n",
        certificates.display(),
        map.display()
    );
    for number in 0..size.servers / 10 {
        writeln!(text, "backend large{number}\n server-template s 10 127.0.0.1:9")?;
    }
    for node in &lab.nodes {
        fs::File::options().append(true).open(proxy::file(lab, node))?.write_all(text.as_bytes())?;
    }
    Baton::command(lab, &lab.nodes[0], &["resource", "reload", GROUP, "haproxy"])?;
    Baton::command(lab, &lab.nodes[0], &["resource", "changes", GROUP, "haproxy"]).map(drop)
}

/// Returns the CPU seconds of a node's agent and HAProxy, and the agent's memory in MiB.
fn usage(node: &Machine) -> Result<(f64, f64)> {
    let mut seconds = 0.0;
    let mut resident = 0.0;
    for pid in node.ns.processes()? {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // These are the field numbers of proc_pid_stat(5).
        let field = |number: usize| stat.split(' ').nth(number - 1).and_then(|it| it.parse::<f64>().ok());
        let is_agent = stat.contains("(baton");
        if is_agent || stat.contains("(haproxy)") {
            seconds += field(14).zip(field(15)).map(|(user, system)| (user + system) / 100.0).context("no CPU time")?;
        }
        if is_agent {
            resident += field(24).context("no resident size")? / 256.0;
        }
    }
    Ok((seconds, resident))
}

/// Returns how long it takes until the standby responds to a query as the owner does after a change.
fn delay(lab: &Lab, owner: usize, change: &str, query: &str) -> Result<Duration> {
    let ask = |node: usize, command| proxy::query(&proxy::socket(lab, &lab.nodes[node]), command);
    let before = ask(owner, query)?;
    let began = Instant::now();
    ask(owner, change)?;
    let wanted = ask(owner, query)?;
    ensure!(wanted != before, "`{change}` had no effect");
    wait::until(TIMEOUT, change, || {
        sleep(POLL_INTERVAL);
        Ok(ask(1 - owner, query)? == wanted)
    })?;
    Ok(began.elapsed())
}

fn measure(size: &Size, trials: u8) -> Result<Value> {
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("handoff") })?.with_gateway()?;
    let agents = Baton::new(Profile::adaptive()).network_pair().with_haproxy("");
    let mut scene = builder.probe_every(20_000_000).with_load(Proxied::BySystem).start(Box::new(agents))?;
    scene.wait_until_steady(TIMEOUT)?;
    let map = scene.lab.dir().path().join("large.map");
    enlarge(&scene.lab, size, &map)?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    let lab = &scene.lab;
    let map = map.display();

    let (before, _) = usage(&lab.nodes[owner])?;
    sleep(size.idle);
    let (after, resident) = usage(&lab.nodes[owner])?;
    let cpu_percent = 100.0 * (after - before) / size.idle.as_secs_f64();

    let mut times: [Vec<Duration>; 4] = Default::default();
    for trial in 0..trials {
        let key = format!("{map} 10.0.0.{trial}");
        let weight = format!("set server here/local weight {}", 2 + trial % 2);
        times[0].push(delay(lab, owner, &weight, "get weight here/local")?);
        times[1].push(delay(lab, owner, &format!("add map {key} DE"), &format!("get map {key}"))?);
        times[2].push(delay(lab, owner, &format!("set map {key} IT"), &format!("get map {key}"))?);
        owner = 1 - owner;
        let began = Instant::now();
        Baton::command(lab, &lab.nodes[0], &["move", GROUP, &lab.nodes[owner].name, "--no-drain"])?;
        times[3].push(began.elapsed());
    }
    let [server, add, set, moves] = times.map(|mut times| {
        times.sort();
        json!({ "median": times[times.len() / 2].as_millis(), "max": times[times.len() - 1].as_millis() })
    });
    Ok(json!({
        "trials": trials, "move_ms": moves, "server_ms": server, "add_ms": add, "set_ms": set,
        "cpu_percent": cpu_percent, "resident_mib": resident,
    }))
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut rows = serde_json::Map::new();
    for size in &SIZES {
        let row = measure(size, arguments.trials)?;
        eprintln!("{}: {row:#}", size.name);
        rows.insert(size.name.to_owned(), row);
    }
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!(rows))?;
    }
    Ok(())
}
