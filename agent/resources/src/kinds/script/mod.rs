//! `kind = "script"`: a command that is run with `start`, `stop` or `monitor` as its last argument.

pub mod config;

#[cfg(test)]
mod tests;

use std::time::Duration;

use self::config::Script as Spec;
use crate::{
    Capabilities, Context, Health, Operation, ReloadStep, Reloadable, Resource, ResourceError, ResourceInfo, Timeouts,
    Work,
    command_runner::{CommandResult, CommandRunner},
};
use baton_host::process::ExitReason;
use baton_types::ids::Epoch;

/// The exit code of `monitor` for a stopped service, as for OCF agents (`OCF_NOT_RUNNING`).
const EXIT_NOT_RUNNING: i32 = 7;

/// A script as a resource.
#[derive(Debug)]
pub struct Script {
    common: ResourceInfo,
    label: String,
    spec: Spec,
    caller: CommandRunner,
    epoch: Epoch,
    /// Whether this agent has started the service and not stopped it since.
    started: bool,
}

impl Script {
    pub fn new(common: &ResourceInfo, spec: Spec) -> Self {
        let caller = CommandRunner::new(common.file("log"), common.file("action"));
        Self { label: common.name(), common: common.clone(), spec, caller, epoch: 0, started: false }
    }

    async fn call(&self, operation: Operation, action: &str) -> Result<CommandResult, ResourceError> {
        let mut argv = self.spec.command.clone();
        argv.push(action.to_owned());
        let mut environment: Vec<(String, String)> =
            self.spec.environment.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
        environment.extend(
            [
                ("BATON_GROUP", self.common.group.to_string()),
                ("BATON_RESOURCE", self.common.name.clone()),
                ("BATON_NODE", self.common.node.clone()),
                ("BATON_EPOCH", self.epoch.to_string()),
                ("BATON_ACTION", action.to_owned()),
            ]
            .map(|(name, value)| (name.to_owned(), value)),
        );
        self.caller.call(argv, environment).await.map_err(|e| {
            let remedy = "check that the script exists and is executable, and that the run directory is writable";
            self.common.io_error(operation, self.program(), &format!("cannot run the {action} action"), &e, remedy)
        })
    }

    /// Runs an action that must exit with 0.
    async fn run_action(&self, operation: Operation, action: &str) -> Result<(), ResourceError> {
        let outcome = self.call(operation, action).await?;
        if outcome.ended == ExitReason::Code(0) { Ok(()) } else { Err(self.failed(operation, action, &outcome)) }
    }

    async fn check_health(&self, operation: Operation) -> Result<Health, ResourceError> {
        let outcome = self.call(operation, "monitor").await?;
        Ok(match outcome.ended {
            ExitReason::Code(0) => Health::Running,
            ExitReason::Code(EXIT_NOT_RUNNING) => Health::Stopped,
            _ => Health::Failed(format!("{} monitor {}", self.program(), outcome.describe())),
        })
    }

    fn failed(&self, operation: Operation, action: &str, outcome: &CommandResult) -> ResourceError {
        let remedy = format!("see the full output in {}", self.caller.output().display());
        self.common.failed(operation, format!("{} {action}", self.program()), outcome.describe(), remedy)
    }

    fn program(&self) -> &str {
        self.spec.command.first().map_or("", String::as_str)
    }
}

impl Resource for Script {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(async { self.check_health(Operation::Probe).await })
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        self.epoch = context.epoch;
        self.started = true;
        Work::pending(async { self.run_action(Operation::Start, "start").await })
    }

    fn stop(&mut self, context: &Context) -> Work<'_, ()> {
        self.epoch = context.epoch;
        Work::pending(async {
            // Many scripts fail to stop a service that never ran. That must not make this node
            // ineligible.
            if !self.started && self.check_health(Operation::Stop).await? == Health::Stopped {
                return Ok(());
            }
            self.run_action(Operation::Stop, "stop").await?;
            // Verify the stop, because a service that kept running would then run on two nodes.
            match self.check_health(Operation::Stop).await? {
                Health::Running => Err(self.common.failed(
                    Operation::Stop,
                    format!("{} stop", self.program()),
                    "exited with 0, but `monitor` reports that the service is still running",
                    "make `stop` return only after the service has stopped, and make `monitor` exit with 7 afterwards",
                )),
                Health::Stopped | Health::Failed(_) => {
                    self.started = false;
                    Ok(())
                }
            }
        })
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(async { self.check_health(Operation::Monitor).await })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

impl Capabilities for Script {
    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }
}

impl Reloadable for Script {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        match step {
            // Many scripts exit with 0 for an action that they do not know.
            _ if !self.spec.reload => {
                Work::Done(Err(ResourceError::no_reload(&self.label, "`reload = true` is not set")))
            }
            ReloadStep::Validate => Work::ok(()),
            ReloadStep::Apply => Work::pending(self.run_action(Operation::Reload, "reload")),
        }
    }
}
