//! `tunnel`: the rate of an upload to a draining node, over a direct path and through the tunnel.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec, VIP4},
};
use serde_json::json;

use crate::stats::estimate;

const TIMEOUT: Duration = Duration::from_secs(60);
const PORT: u16 = 7013;
const SPAN: Duration = Duration::from_millis(500);
const CHUNK_BYTES: usize = 1 << 20;
/// The speed of the client's link in Mbit/s. Without a limit, a direct path only passes pointers between namespaces.
const LINKS: [Option<u32>; 3] = [Some(1_000), Some(10_000), None];
/// Full-size packets of clients do not fit the second MTU.
const PATHS: [(&str, u32); 2] = [("direct", 1_500), ("tunnel", 1_400)];

/// Options of `tunnel`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of uploads for each path and link speed.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { backplanes: 1, ..Spec::standard("tunnel") })?.without_probe();
    let mut scene = builder.start(Box::new(Baton::new(Profile::adaptive()).with_drain_timeout(3_600)))?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let lab = &scene.lab;
    let client = &lab.client()?.ns;
    let listener = lab.nodes[old].ns.run(|| TcpListener::bind((VIP4, PORT)))??;
    let mut upload = client.run(|| TcpStream::connect((VIP4, PORT)))??;
    let (mut sink, _) = listener.accept()?;
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while sink.read(&mut buffer).is_ok_and(|length| length > 0) {}
    });
    Baton::move_group(lab, &lab.nodes[old], GROUP, &lab.nodes[1 - old].name, &["--no-drain"])?;

    let mut rows = Vec::new();
    for (path, mtu) in PATHS {
        use_path(lab, old, path, mtu)?;
        for link in LINKS {
            let qdisc = link.map_or("pfifo".to_owned(), |rate| format!("tbf rate {rate}mbit burst 2m latency 20ms"));
            client.run_with_input("tc", &["-batch", "-"], &format!("qdisc replace dev front0 root {qdisc}"))?;
            // The first upload fills the buffers.
            measure(&mut upload)?;
            let rates = (0..arguments.trials).map(|_| measure(&mut upload)).collect::<Result<Vec<_>>>()?;
            let median = estimate(rates.iter().copied()).context("no trials")?.median;
            let speed = link.map_or("unlimited".to_owned(), |rate| format!("{rate} Mbit/s"));
            eprintln!("{path}, client link {speed}: {median:.0} Mbit/s");
            let worst = rates.iter().copied().fold(f64::INFINITY, f64::min);
            rows.push(json!({ "path": path, "link": speed, "median": median, "worst": worst, "trials": rates }));
        }
    }
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows }))?;
    }
    Ok(())
}

fn use_path(lab: &Lab, old: usize, path: &str, mtu: u32) -> Result<()> {
    lab.nodes.iter().try_for_each(|node| node.ns.ip(&format!("link set bp0 mtu {mtu}")))?;
    Baton::wait_for_status(lab, &lab.nodes[1 - old], path, |status| status["voters"][old]["forwarding"] == path)
}

/// Returns the rate in Mbit/s.
fn measure(upload: &mut TcpStream) -> Result<f64> {
    let chunk = vec![0; CHUNK_BYTES];
    let began = Instant::now();
    let mut bytes = 0;
    while began.elapsed() < SPAN {
        upload.write_all(&chunk)?;
        bytes += CHUNK_BYTES;
    }
    Ok(bytes as f64 * 8e-6 / began.elapsed().as_secs_f64())
}
