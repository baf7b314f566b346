//! Runs each command in a separate process, so that neither a panic nor a change of the process's
//! scheduling affects another one.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::Instant,
};

use anyhow::{Context, Result};
use baton_lab::{baton::Baton, lock};

use super::{RAW_DIR, environment, raw_file, results::Run, sections::Section};

pub struct Runner<'a> {
    root: &'a Path,
    /// This program. Its path would be invalid later, if a build has replaced the file.
    bench: PathBuf,
    agent: PathBuf,
    pub environment: String,
    /// Whether commands that have already succeeded in this environment are skipped.
    resumes: bool,
}

impl<'a> Runner<'a> {
    pub fn new(root: &'a Path, resumes: bool) -> Result<Self> {
        let agent = Baton::binary()?.canonicalize()?;
        let environment = environment::describe(&agent)?;
        Ok(Self { root, bench: env::current_exe()?, agent, environment, resumes })
    }

    /// Runs a command, and saves its result immediately.
    pub fn run(&self, section: &Section, arguments: &str) -> Result<Run> {
        let file = self.root.join(RAW_DIR).join(arguments.replace([' ', '/'], "_") + ".json");
        if self.resumes
            && let Ok(saved) = fs::read(&file)
            && let Ok((environment, run)) = serde_json::from_slice::<(String, Run)>(&saved)
            && environment == self.environment
            && run.failure().is_none()
        {
            return Ok(run);
        }
        let run = self.execute(section, arguments)?;
        fs::write(&file, serde_json::to_vec(&(&self.environment, &run))?)?;
        Ok(run)
    }

    fn execute(&self, section: &Section, arguments: &str) -> Result<Run> {
        eprintln!("section {}: running `{arguments}`", section.name);
        let began = Instant::now();
        let mut command = Command::new(&self.bench);
        command.args(arguments.split_whitespace()).arg("--json").env("BATON_BIN", &self.agent);
        if section.concurrent.contains(&arguments) {
            command.env(lock::SHARED, "1");
        }
        if section.plot.is_some() {
            command.arg("--plot").arg(raw_file(self.root, section, "svg"));
        }
        let process = command.stderr(Stdio::inherit()).output().context("cannot run the benchmark")?;
        let seconds = began.elapsed().as_secs();
        eprintln!("section {}: `{arguments}` ended after {seconds} s ({})", section.name, process.status);
        // A run that fails may still have results, such as the number of lost writes.
        let output = serde_json::from_slice(&process.stdout);
        let has_succeeded = process.status.success() && output.is_ok();
        Ok(Run { arguments: arguments.to_owned(), has_succeeded, output: output.unwrap_or_default() })
    }

    /// Runs the concurrent commands of the sections, `jobs` at a time.
    pub fn run_concurrently(&self, sections: &[&Section], jobs: u8) -> Result<Vec<Run>> {
        let mut queue = Vec::new();
        for section in sections {
            queue.extend(section.concurrent.iter().map(|arguments| (section, arguments)));
        }
        let next = AtomicUsize::new(0);
        let (sender, finished) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| {
                    while let Some((section, arguments)) = queue.get(next.fetch_add(1, Relaxed)) {
                        // The receiver outlives this thread.
                        sender.send(self.run(section, arguments)).ok();
                    }
                });
            }
        });
        finished.try_iter().collect()
    }
}
