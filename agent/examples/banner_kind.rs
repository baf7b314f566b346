//! Baton with one more resource kind, which takes part in `baton config apply --file`.
//!
//! `kind = "banner"` publishes the one line in `DIR/banner.in` as `DIR/banner` on the owner.
//! `tests/tests/changes/files.rs` runs a cluster of these agents.

use std::{fs, io, path::PathBuf, process::ExitCode, time::Duration};

use baton_config::kind::{Diagnostics, KindConfig, Properties, Table};
use baton_resources::{
    BuildContext, Capabilities, Context, FileEffect, FileHooks, Health, Kind, Operation, ReloadStep, Reloadable,
    Resource, ResourceInfo, Timeouts, Work, requirements::Requirement,
};

#[derive(Clone, Debug, PartialEq, serde::Serialize)]
struct Settings {
    dir: PathBuf,
}

impl Settings {
    fn source(&self) -> PathBuf {
        self.dir.join("banner.in")
    }

    fn target(&self) -> PathBuf {
        self.dir.join("banner")
    }
}

impl KindConfig for Settings {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        Some(Self { dir: t.required(m, "dir", "set the directory of the banner")?.value.into() })
    }

    fn properties(&self) -> Properties {
        Properties::service(None)
    }
}

impl Kind for Settings {
    fn build(&self, info: &ResourceInfo, _context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(Banner { name: info.name(), info: info.clone(), settings: self.clone() })
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::File(self.source())]
    }

    fn file_hooks(&self) -> Option<Box<dyn FileHooks>> {
        Some(Box::new(self.clone()))
    }
}

impl FileHooks for Settings {
    fn files(&self) -> Vec<PathBuf> {
        vec![self.source()]
    }

    fn validate(&self) -> Result<(), String> {
        let text = fs::read_to_string(self.source()).map_err(|error| error.to_string())?;
        if text.lines().count() == 1 { Ok(()) } else { Err("a banner must have one line".to_owned()) }
    }

    fn effect(&self) -> FileEffect {
        FileEffect::Reload
    }
}

struct Banner {
    name: String,
    info: ResourceInfo,
    settings: Settings,
}

impl Banner {
    fn work<T: Send + 'static>(&self, operation: Operation, call: fn(Settings) -> io::Result<T>) -> Work<'_, T> {
        let settings = self.settings.clone();
        Work::pending(async move {
            let result =
                baton_host::tasks::spawn_blocking(move || call(settings)).await.map_err(io::Error::other).flatten();
            result.map_err(|error| self.info.failed(operation, "banner", error.to_string(), "check `dir`"))
        })
    }
}

fn publish(settings: Settings) -> io::Result<()> {
    fs::copy(settings.source(), settings.target()).map(drop)
}

impl Resource for Banner {
    fn name(&self) -> &str {
        &self.name
    }

    fn timeouts(&self) -> Timeouts {
        self.info.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        self.work(Operation::Probe, |settings| {
            Ok(if settings.target().exists() { Health::Running } else { Health::Stopped })
        })
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        self.work(Operation::Start, publish)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        self.work(
            Operation::Stop,
            |settings| if settings.target().exists() { fs::remove_file(settings.target()) } else { Ok(()) },
        )
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        self.probe()
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.info.monitor_interval
    }
}

impl Capabilities for Banner {
    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }
}

impl Reloadable for Banner {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        if step == ReloadStep::Apply { self.work(Operation::Reload, publish) } else { Work::ok(()) }
    }
}

fn main() -> ExitCode {
    assert!(baton_resources::register::<Settings>("banner"), "the registry is already in use");
    baton::main()
}
