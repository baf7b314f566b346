//! Runs test binaries on other kernels. Each kernel boots once and runs all binaries, and a table
//! shows the result of each test.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use comfy_table::{Cell, Table, presets::UTF8_FULL_CONDENSED};

use super::{
    guest::{Guest, Spec},
    image::Image,
    kernel::Kernel,
    network::Network,
};
use crate::lab_dir::LabDir;

/// The timeout of a test binary. Under emulation, the BPF verifier needs 30 s for what takes 0.5 s
/// on the host.
const BINARY_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The number of lines to show from both the start and the end of a failing binary's output.
const SHOWN_LINES: usize = 60;
/// The modules that the tests need. The guest has no modprobe to load them on demand.
const MODULES: [&str; 14] = [
    "veth",
    "bridge",
    "8021q",
    "macvlan",
    "tun",
    "sch_ingress",
    "cls_bpf",
    "act_gact",
    "nf_tables",
    "nf_conntrack",
    "nft_ct",
    "nft_nat",
    "nft_chain_nat",
    "nft_fib_inet",
];
/// The host's binaries that the tests run.
const PROGRAMS: [&str; 3] = ["ip", "nft", "tc"];

/// A test binary.
#[derive(Clone, Debug)]
pub struct Binary {
    /// The name, such as `programs_gate`.
    pub name: String,
    pub file: PathBuf,
}

/// The results per kernel and test. A test is named `binary::test`.
#[derive(Debug, Default)]
pub struct Results {
    kernels: Vec<String>,
    tests: BTreeMap<String, BTreeMap<String, String>>,
    failures: Vec<String>,
    logs: PathBuf,
    filter: Option<String>,
}

impl Results {
    /// Creates empty results. The output of failing binaries is saved in the directory `logs`. If
    /// `filter` is set, only tests whose name contains it run.
    pub fn new(logs: PathBuf, filter: Option<String>) -> Self {
        Self { logs, filter, ..Self::default() }
    }

    /// Runs the binaries on a kernel and records the results.
    pub fn run(&mut self, kernel: &Kernel, guest: &Path, binaries: &[Binary]) -> Result<()> {
        let lab_dir = LabDir::new("kernels")?;
        let network = Network::new(&lab_dir, &[])?;
        let mut image = Image::new(kernel, guest)?;
        image.modules(&MODULES);
        for program in PROGRAMS {
            image.program(program)?;
        }
        for Binary { name, file } in binaries {
            image.binary(&format!("/tests/{name}"), file)?;
        }
        let initramfs = lab_dir.path().join("initramfs");
        image.write(&initramfs)?;
        let spec = Spec::new(&format!("linux-{}", kernel.series), kernel, initramfs);
        let mut guest = None;
        self.kernels.push(kernel.release.clone());
        for binary in binaries {
            let running = match guest.take() {
                Some(guest) => guest,
                None => {
                    let mut guest = Guest::boot(&lab_dir, &network.ns, &spec)?;
                    guest.run_checked(&["ip", "link", "set", "lo", "up"])?;
                    guest
                }
            };
            guest = self.run_one(&kernel.release, running, &binary.name);
        }
        Ok(())
    }

    /// Runs a binary in a guest, and returns the guest if it is still usable.
    fn run_one(&mut self, kernel: &str, mut guest: Guest, name: &str) -> Option<Guest> {
        let start = Instant::now();
        let program = format!("/tests/{name}");
        let words: Vec<&str> =
            // Skip the timing tests, which are too slow under emulation.
            [program.as_str(), "--test-threads=1", "--skip=speed::"].into_iter().chain(self.filter.as_deref()).collect();
        let output = match guest.run_for(&words, "", BINARY_TIMEOUT) {
            Ok(output) => output,
            Err(error) => {
                self.record(kernel, name, "(the guest)", "FAILED");
                self.failures.push(format!("{kernel}: {name}: {error:#}"));
                return None;
            }
        };
        let ended = results(&output.stdout);
        for (test, result) in &ended {
            self.record(kernel, name, test, result);
        }
        let failed = ended.iter().any(|(_, result)| result == "FAILED");
        let passed = ended.iter().filter(|(_, result)| result == "ok").count();
        eprintln!("vm: {kernel}: {name}: {passed} of {} in {} s", ended.len(), start.elapsed().as_secs());
        if !output.success() || (ended.is_empty() && self.filter.is_none()) {
            if !failed {
                self.record(kernel, name, "(the binary)", "FAILED");
            }
            let (ending, console) = (output.describe_exit(), guest.console());
            let printed = format!("{}{}\nThe console ends with:\n{console}\n", output.stdout, output.stderr);
            self.failures.push(format!("{kernel}: {name}: {ending}\n{}", self.save_log(kernel, name, &printed)));
        }
        (!output.timed_out).then_some(guest)
    }

    /// Saves a binary's output to a file, and returns an excerpt and the file's path.
    fn save_log(&self, kernel: &str, name: &str, printed: &str) -> String {
        let file = self.logs.join(format!("{kernel}-{name}.log"));
        let kept = std::fs::create_dir_all(&self.logs).and_then(|()| std::fs::write(&file, printed));
        let location = match kept {
            Ok(()) => format!("full output: {}", file.display()),
            Err(error) => format!("{} cannot be written: {error}", file.display()),
        };
        format!("{}\n({location})", abridged(printed))
    }

    fn record(&mut self, kernel: &str, binary: &str, test: &str, result: &str) {
        let row = self.tests.entry(format!("{binary}::{test}")).or_default();
        row.insert(kernel.to_owned(), result.to_owned());
    }

    /// Formats a table with a row for each test and a column for each kernel.
    pub fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header(["test"].into_iter().chain(self.kernels.iter().map(String::as_str)));
        for (test, results) in &self.tests {
            let cells = self.kernels.iter().map(|kernel| results.get(kernel).map_or("-", String::as_str));
            table.add_row([Cell::new(test)].into_iter().chain(cells.map(Cell::new)));
        }
        table.to_string()
    }

    /// Prints the failures. Returns an error if any binary failed or no test ran.
    pub fn verdict(&self) -> Result<()> {
        self.failures.iter().for_each(|failure| eprintln!("\n{failure}"));
        if !self.failures.is_empty() {
            bail!("{} runs of test binaries failed on other kernels", self.failures.len());
        }
        self.tests.first_key_value().map(|_| ()).context("no test was run")
    }
}

/// Keeps the first and last lines, because a verifier log in between can have thousands.
fn abridged(printed: &str) -> String {
    let lines: Vec<&str> = printed.lines().collect();
    let omitted = lines.len().saturating_sub(2 * SHOWN_LINES);
    if omitted == 0 {
        return printed.to_owned();
    }
    let (first, last) = (&lines[..SHOWN_LINES], &lines[lines.len() - SHOWN_LINES..]);
    format!("{}\n… {omitted} lines …\n{}", first.join("\n"), last.join("\n"))
}

/// Parses the `test NAME ... RESULT` lines of a test binary.
fn results(printed: &str) -> Vec<(String, String)> {
    let lines = printed.lines().filter_map(|line| line.strip_prefix("test "));
    let parts = lines.filter_map(|line| line.split_once(" ... "));
    // The test's own output may appear between the dots and the result.
    parts
        .map(|(test, rest)| {
            (test.to_owned(), rest.split_whitespace().next().unwrap_or("?").trim_end_matches(',').to_owned())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_parsed_from_test_output() {
        let printed = "\nrunning 3 tests\ntest a ... ok\ntest b::c - should panic ... FAILED\n\
                       test d ... ignored, too slow\n\ntest result: FAILED. 1 passed\n";
        let expected = [("a", "ok"), ("b::c - should panic", "FAILED"), ("d", "ignored")];
        assert_eq!(results(printed), expected.map(|(test, result)| (test.to_owned(), result.to_owned())));
    }

    #[test]
    fn long_output_is_abridged_in_the_middle() {
        let lines = |range: std::ops::Range<usize>| range.map(|n| format!("line {n}\n")).collect::<String>();
        assert_eq!(abridged(&lines(0..120)), lines(0..120));
        let short = abridged(&lines(0..1000));
        assert!(short.contains("line 59\n… 880 lines …\nline 940\n") && short.ends_with("line 999"));
    }

    #[test]
    fn verdict_fails_if_no_test_ran_or_any_failed() {
        let mut all = Results::default();
        assert!(all.verdict().is_err());
        all.kernels.push("6.1".into());
        all.record("6.1", "x", "y", "ok");
        assert!(all.verdict().is_ok());
        assert!(all.table().contains("x::y"));
        all.failures.push("z".into());
        assert!(all.verdict().is_err());
    }
}
