//! Records the demo's output as an asciicast, which termtosvg turns into the README's animation.

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::run::{root, run, target_dir};

const IMAGE: &str = "docs/images/demo.svg";
const COLUMNS: usize = 100;
/// The demo's results fill one screen of this height.
const ROWS: usize = 31;
/// Longer waits between two lines are shortened to this.
const WAIT_MAX: Duration = Duration::from_millis(2_200);
/// For how long the results are shown at the beginning of the loop, and again at its end.
const RESULTS_TIME: Duration = Duration::from_secs(5);
const HIDE_CURSOR: &str = "\x1b[?25l";
const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H";

struct Line {
    /// The time since the previous line.
    wait: Duration,
    text: String,
}

pub fn record(demo: Command) -> Result<()> {
    let cast = target_dir().join("demo.cast");
    fs::write(&cast, asciicast(&capture(demo)?)).with_context(|| format!("cannot write {}", cast.display()))?;
    let mut render = Command::new("termtosvg");
    render.arg("render").arg(cast).arg(root().join(IMAGE));
    render.args(["--template", "window_frame", "--min-frame-duration", "100"]);
    run(render.arg("--loop-delay").arg(RESULTS_TIME.as_millis().to_string()))
}

/// Runs the demo without a terminal, on which its spinner would add ten frames per second.
fn capture(mut demo: Command) -> Result<Vec<Line>> {
    // With this variable, the lab would share the machine and print the agents' logs.
    demo.env_remove("NEXTEST");
    let (reader, writer) = io::pipe()?;
    let mut child = demo.stdout(writer.try_clone()?).stderr(writer).spawn().context("cannot start the demo")?;
    // The command holds the pipe open.
    drop(demo);
    let mut lines = Vec::new();
    let mut previous = Instant::now();
    for text in BufReader::new(reader).lines() {
        let text = text?;
        eprintln!("{text}");
        lines.push(Line { wait: previous.elapsed(), text });
        previous = Instant::now();
    }
    ensure!(child.wait()?.success(), "the demo failed, so {IMAGE} is unchanged; see the output above");
    Ok(lines)
}

/// The first frame is the final screen, because some viewers show no other.
fn asciicast(lines: &[Line]) -> String {
    let whole: String = lines.iter().flat_map(|line| [line.text.as_str(), "\r\n"]).collect();
    let mut time = RESULTS_TIME;
    let mut records = vec![
        json!({ "version": 2, "width": COLUMNS, "height": ROWS }),
        json!([0.0, "o", format!("{HIDE_CURSOR}{whole}")]),
        json!([time.as_secs_f64(), "o", format!("{CLEAR_SCREEN}$ cargo xtask demo    # waits are shortened\r\n")]),
    ];
    for line in lines {
        time += line.wait.min(WAIT_MAX);
        records.push(json!([time.as_secs_f64(), "o", format!("{}\r\n", line.text)]));
    }
    records.iter().map(|record| record.to_string() + "\n").collect()
}
