//! Runs the load generator wrk and parses its report.

use std::{process::Stdio, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::netns::NetNs;
use rustix::process::{Pid, Signal, kill_process};

/// The result of a run in which no request failed.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub struct Report {
    pub per_second: f64,
    pub p99_ms: f64,
}

/// Sends requests on 32 connections as fast as the server responds. `connection` is the value of
/// the `Connection` header.
pub fn run(client: &NetNs, url: &str, connection: &str, duration: Duration) -> Result<Report> {
    let mut command = client.command("wrk");
    command.args([
        "--threads",
        "1",
        "--connections",
        "32",
        "--latency",
        "--duration",
        &(duration.as_secs() + 1).to_string(),
    ]);
    command.args(["--header", &format!("Connection: {connection}"), url]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().context("cannot run wrk; install the package `wrk`")?;
    // wrk accepts only whole seconds, but also reports when it is interrupted.
    thread::sleep(duration);
    kill_process(Pid::from_child(&child), Signal::INT)?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "wrk failed: {}", String::from_utf8_lossy(&output.stderr));
    parse(&String::from_utf8_lossy(&output.stdout))
}

fn parse(text: &str) -> Result<Report> {
    let field = |label| text.lines().find_map(|line| line.trim().strip_prefix(label)).map(str::trim);
    for label in ["Socket errors:", "Non-2xx or 3xx responses:"] {
        ensure!(field(label).is_none(), "requests failed: {label} {}", field(label).unwrap_or_default());
    }
    let per_second: f64 = field("Requests/sec:").context("wrk reported no request rate")?.parse()?;
    ensure!(per_second > 0.0, "no request had a response");
    let p99 = field("99%").context("wrk reported no latency")?;
    let (number, per_ms) = [("us", 1e3), ("ms", 1.0), ("s", 1e-3)]
        .into_iter()
        .find_map(|(unit, per_ms)| Some((p99.strip_suffix(unit)?, per_ms)))
        .with_context(|| format!("invalid latency `{p99}`"))?;
    Ok(Report { per_second, p99_ms: number.parse::<f64>()? / per_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "  Latency Distribution
     50%    1.12ms
     75%    1.90ms
     90%    4.01ms
     99%    8.20ms
  19742 requests in 1.01s, 1.24MB read
Requests/sec:  19597.35
Transfer/sec:      1.23MB
";

    #[test]
    fn latency_is_converted_to_milliseconds() {
        assert_eq!(parse(OUTPUT).unwrap(), Report { per_second: 19597.35, p99_ms: 8.2 });
        assert_eq!(parse(&OUTPUT.replace("8.20ms", "750.00us")).unwrap().p99_ms, 0.75);
    }

    #[test]
    fn failed_requests_invalidate_a_run() {
        assert!(parse(&format!("{OUTPUT}  Non-2xx or 3xx responses: 7\n")).is_err());
        assert!(parse(&OUTPUT.replace("19597.35", "0.00")).is_err());
    }
}
