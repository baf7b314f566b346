//! `page`: the size of the status page, its time to first paint, how soon it shows a failover, and
//! the CPU time that open pages cost the agent.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    metrics,
    scene::Scene,
    system::System,
    topology::{Lab, Machine, Spec},
    wait,
};
use serde_json::{Value, json};

use crate::browser::Browser;

const TIMEOUT: Duration = Duration::from_secs(120);
const URL: &str = "http://127.0.0.1:9420/";
/// Longer than the time for which the agent caches a rendered page.
const CACHE_EXPIRY: Duration = Duration::from_millis(700);

/// Options of `page`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of groups.
    #[arg(long, default_value_t = 256)]
    groups: u32,
    /// Number of page loads, and of failovers.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Number of open pages while the agent's CPU time is measured.
    #[arg(long, default_value_t = 50)]
    pages: usize,
    /// Duration of each CPU measurement (with and without open pages), in seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Also save screenshots in this directory: healthy, degraded and down, at three widths, light
    /// and dark.
    #[arg(long, value_name = "DIR")]
    pictures: Option<PathBuf>,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let groups = (1..arguments.groups).map(|n| {
        let (high, low) = (n / 200, n % 200 + 1);
        format!("[[group]]\nname = \"site-{n:03}\"\n\n[[group.vip]]\naddress = \"198.18.{high}.{low}/32\"\ndevice = \"front0\"\n\n")
    });
    let profile = Profile::named("default")?;
    let agents = Baton::new(profile).with_groups(&groups.collect::<String>());
    let mut scene = Scene::builder(Spec::standard("page"))?.without_probe().start(Box::new(agents))?;
    let (baton, lab) = (scene.system.as_mut(), &scene.lab);
    wait_until_ready(baton, lab)?;
    // Load the page from the arbiter, which is never killed.
    let arbiter = lab.arbiter.clone().context("the lab has no arbiter")?;
    let mut browser = Browser::start(lab.dir(), &arbiter.ns)?;
    let mut found = json!({ "groups": arguments.groups });
    found["bytes"] = page_size(&arbiter)?.into();
    let [answer, measure_first_paint] = measure_first_paint(&mut browser, arguments.trials)?;
    (found["answer_ms"], found["first_paint_ms"]) = (answer.into(), measure_first_paint.into());
    found["failover_visible_ms"] = measure_failover_delay(baton, lab, &mut browser, arguments.trials)?.into();
    if arguments.pages > 0 {
        found["followers"] = measure_open_pages(baton, lab, arguments)?;
    }
    if let Some(dir) = &arguments.pictures {
        drop(browser);
        save_screenshots(baton, lab, dir)?;
    }
    eprintln!("{found:#}");
    if arguments.json {
        writeln!(std::io::stdout(), "{found}")?;
    }
    Ok(())
}

/// Waits until every group has an owner and a standby.
fn wait_until_ready(baton: &mut dyn System, lab: &Lab) -> Result<()> {
    wait::until(TIMEOUT, "the cluster to become ready", || {
        // An agent that is starting hundreds of groups may be too busy to report its status.
        let status = |machine| Baton::status(lab, machine).ok().flatten();
        let statuses: Vec<Option<Value>> = lab.voters().map(status).collect();
        let served = |status: &Value| {
            let groups = status["groups"].as_array();
            groups.is_some_and(|groups| groups.iter().all(|g| g["owner"].is_string() && g["candidates"] != json!([])))
        };
        Ok(statuses.iter().all(|status| status.as_ref().is_some_and(served)) && baton.ready(lab).unwrap_or(false))
    })
}

/// Returns the number of bytes that a browser loads for the page, including HTTP headers.
fn page_size(machine: &Machine) -> Result<usize> {
    let parts = ["/", "/live.js"].map(|path| metrics::get(machine, path).map(|answer| answer.len()));
    parts.into_iter().sum()
}

/// Returns the median times in milliseconds from the request to the response and to the first
/// paint.
fn measure_first_paint(browser: &mut Browser, trials: u32) -> Result<[f64; 2]> {
    const TIMES: &str = "[performance.getEntriesByType('navigation')[0].responseEnd,
        performance.getEntriesByName('first-contentful-paint')[0].startTime]";
    let mut found: [Vec<f64>; 2] = Default::default();
    // Discard the first trial, which includes the browser's warm-up.
    for trial in 0..=trials {
        thread::sleep(CACHE_EXPIRY);
        browser.open(URL)?;
        let times = browser.evaluate(TIMES)?;
        for (number, found) in found.iter_mut().enumerate().filter(|_| trial > 0) {
            found.push(times[number].as_f64().context("the browser returned no timing")?);
        }
    }
    eprintln!("response after {:.0?} ms, first paint after {:.0?} ms", found[0], found[1]);
    Ok(found.map(|mut times| {
        times.sort_by(f64::total_cmp);
        times.get(times.len() / 2).copied().unwrap_or_default()
    }))
}

/// Returns the longest time in milliseconds from the commit of a failover until the page shows no
/// group on the old owner.
fn measure_failover_delay(baton: &mut dyn System, lab: &Lab, browser: &mut Browser, trials: u32) -> Result<f64> {
    let arbiter = lab.arbiter.as_ref().context("the lab has no arbiter")?;
    let mut found = Vec::new();
    for _ in 0..trials {
        let owner = baton.owner(lab)?.context("the group has no owner")?;
        let name = &lab.nodes[owner].name;
        let watch = format!(
            "window.gone = new Promise(done => {{
                const all = selector => [...document.querySelectorAll(selector)];
                const column = () => all('#groups tr:first-child th').findIndex(th => /^owner$/i.test(th.textContent));
                const owners = () => all('#groups h3, #groups td:nth-of-type(' + column() + ')');
                const look = () => owners().some(o => o.textContent.split(' ')[0] === '{name}') || done(Date.now());
                new MutationObserver(look).observe(document.body, {{ childList: true, subtree: true }});
            }}), 1"
        );
        browser.open(URL)?;
        browser.evaluate(&watch)?;
        baton.kill(owner)?;
        let shown = browser.evaluate("window.gone")?.as_f64().context("the page returned no timestamp")?;
        let events = Baton::command(lab, arbiter, &["events", "--json", "--failovers"])?;
        let commit_time_ms = events.lines().filter_map(|line| commit_time_ms(line, name)).fold(0.0, f64::max);
        ensure!(commit_time_ms > 0.0, "no failover from {name} is recorded");
        found.push(shown - commit_time_ms);
        baton.start(lab)?;
        wait_until_ready(baton, lab)?;
    }
    eprintln!("failover visible after: {found:.0?} ms");
    Ok(found.into_iter().fold(0.0, f64::max))
}

/// Returns the wall-clock time in milliseconds at which the record's change of owner was applied.
fn commit_time_ms(record: &str, from: &str) -> Option<f64> {
    let record: Value = serde_json::from_str(record).ok()?;
    let phases = record["phases"].as_array().filter(|_| record["from"] == from)?;
    let at = |phase: &Value| phase["at_ns"].as_u64();
    let change = phases.iter().find(|phase| phase["phase"] == "committed")?;
    Some((record["wall_ns"].as_u64()? + at(change)? - at(phases.first()?)?) as f64 / 1e6)
}

/// Measures the agent's CPU usage with and without open pages, and counts the leases that expire
/// meanwhile. An open page is simulated by a connection that reads the stream of updates.
fn measure_open_pages(baton: &mut dyn System, lab: &Lab, arguments: &Arguments) -> Result<Value> {
    let owner = baton.owner(lab)?.context("the group has no owner")?;
    let machine = lab.nodes[owner].clone();
    let lapsed = || -> Result<Value> {
        let status = Baton::status(lab, &machine)?.context("the agent did not respond")?;
        Ok(status["lease"]["lapsed"].clone())
    };
    let before = lapsed()?;
    let idle_cpu = cpu_percent(baton, owner, arguments.seconds)?;
    for _ in 0..arguments.pages {
        let ns = machine.ns.clone();
        // The thread exits when the agent or this process does.
        thread::spawn(move || ns.enter().map(|()| while read_stream("/live?since=0").is_ok() {}));
    }
    thread::sleep(CACHE_EXPIRY);
    let read = cpu_percent(baton, owner, arguments.seconds)?;
    let lapsed = lapsed()?.as_u64().zip(before.as_u64()).map(|(after, before)| after - before);
    Ok(
        json!({ "pages": arguments.pages, "cpu_percent_without": idle_cpu, "cpu_percent_with": read, "leases_lost": lapsed }),
    )
}

fn read_stream(path: &str) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", 9420))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let mut buffer = [0; 65_536];
    while stream.read(&mut buffer)? > 0 {}
    Ok(())
}

fn cpu_percent(baton: &mut dyn System, node: usize, seconds: u64) -> Result<f64> {
    let mut usage = || -> Result<u64> { Ok(baton.process(node).context("the agent is not running")?.usage()?.0) };
    let (before, began) = (usage()?, clock::now());
    thread::sleep(Duration::from_secs(seconds));
    Ok((usage()? - before) as f64 / (clock::now() - began) as f64 * 100.0)
}

/// Saves light and dark screenshots of a node's page in three states: healthy, without the standby,
/// and without both the standby and the arbiter.
fn save_screenshots(baton: &mut dyn System, lab: &Lab, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    let mut browser = Browser::start(lab.dir(), &lab.nodes[0].ns)?;
    for state in ["well", "degraded", "broken"] {
        match state {
            "degraded" => baton.kill(1)?,
            "broken" => baton.arbiter_process().context("the arbiter is not running")?.kill()?,
            _ => {}
        }
        // Agents older than 0.2.0 have no banner and put the class on the heading.
        let verdict = format!(
            "document.querySelector('#verdict .banner, #verdict h2').classList.contains('{}')",
            css_class(state)
        );
        wait::until(TIMEOUT, "the page to show the new state", || {
            browser.open(URL)?;
            Ok(browser.evaluate(&verdict)? == true)
        })?;
        for (width, dark) in [390, 1_100, 2_560].into_iter().flat_map(|width| [(width, false), (width, true)]) {
            let suffix = if dark { "-dark" } else { "" };
            browser.screenshot(&dir.join(format!("{state}-{width}{suffix}.png")), width, dark)?;
        }
    }
    Ok(())
}

/// Returns the CSS class that the page uses for a state.
fn css_class(state: &str) -> &str {
    match state {
        "degraded" => "risk",
        "broken" => "down",
        other => other,
    }
}
