//! `baton drill --watch`: measures from any machine, and prints one line per interruption.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    thread,
    time::{Duration, Instant},
};

use super::{Args, POLL_INTERVAL, results};
use crate::exit::{CliError, Exit};
use baton_host::clock;
use baton_probe::{BREAK_NOTICED_AFTER, Meter};
use baton_rollout::drill::{Measurement, Target};
use baton_telemetry::timestamp;
use baton_types::ids::{MILLISECOND, Nanos};

/// A response that is later than usual by less than this is not an interruption.
const NOTICEABLE: Nanos = 30 * MILLISECOND;

/// An interruption whose effects may not all have shown yet.
struct Interruption {
    noticed: Instant,
    wall_ns: u64,
}

pub(super) fn run(address: IpAddr, args: &Args) -> Result<Exit, CliError> {
    let (target, round_trip) = find_target(address, args.port)?;
    let meter = Meter::start(target, Duration::MAX)?;
    eprintln!("watching {target}; now run `baton drill` on a node");
    if !args.json {
        print_columns("TIME", ["NO RESPONSE", "BROKEN CONNECTIONS", "TWO NODES"])?;
    }
    let began = Instant::now();
    let mut open: Option<Interruption> = None;
    while let Some(seen) = meter.read() {
        let is_disturbed = seen.no_response_ns > round_trip + NOTICEABLE
            || seen.broken_connections > 0
            || seen.two_nodes_answered == Some(true);
        if is_disturbed && open.is_none() {
            open = Some(Interruption { noticed: Instant::now(), wall_ns: clock::wall() });
        }
        let is_last = began.elapsed() >= Duration::from_nanos(args.length);
        if let Some(ended) = open.take_if(|it| is_last || (seen.responds && it.noticed.elapsed() > BREAK_NOTICED_AFTER))
        {
            print(ended.wall_ns, &seen, args.json)?;
            meter.reset();
        }
        if is_last {
            return Ok(if seen.responds { Exit::Success } else { Exit::Error });
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(CliError::Failed("the measurement has ended unexpectedly".to_owned()))
}

/// Returns the first probe that is answered, and how long that has taken.
fn find_target(address: IpAddr, port: Option<u16>) -> Result<(Target, Nanos), CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let targets = if port.is_some() { vec![Target { address, port }] } else { baton_probe::targets(address, &[]) };
    for target in targets {
        let began = clock::now();
        if runtime.block_on(baton_probe::responds(target)) {
            return Ok((target, clock::now() - began));
        }
    }
    Err(CliError::Failed(format!("{address} does not respond; check the address and `--port`")))
}

fn print(wall_ns: u64, seen: &Measurement, is_json: bool) -> io::Result<()> {
    if is_json {
        return writeln!(io::stdout().lock(), "{}", serde_json::json!({ "wall_ns": wall_ns, "measured": seen }));
    }
    print_columns(&timestamp::format_millis(wall_ns), results::cells(seen).each_ref().map(String::as_str))
}

fn print_columns(time: &str, [silence, broken, two_nodes]: [&str; 3]) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{time:<26}{silence:<13}{broken:<20}{two_nodes}")
}
