//! The agents as the lab starts, harms and stops any system.

use std::{process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::{Baton, GROUP, agreed, answers::group, configuration_file, newest_epoch, newest_owner};
use crate::{freeze::Frozen, overlap::Tenure, power, process::Proc, system::System, topology::Lab};

/// Threads whose name holds this word go on when the rest of an agent is frozen.
const PULSE: &str = "pulse";
const STOP_LIMIT: Duration = Duration::from_secs(10);

impl System for Baton {
    fn name(&self) -> &str {
        "baton"
    }

    fn profile(&self) -> &str {
        &self.profile.name
    }

    fn period(&self) -> Duration {
        self.profile.interval
    }

    fn lease(&self) -> Option<Duration> {
        Some(self.profile.lease)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.prepare(lab)?;
        self.frozen = None;
        self.members.resize_with(lab.voters().count(), || None);
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // What runs in guests, or under systemd, is started there.
            let elsewhere = lab.is_guest(machine) || (self.managed && lab.is_node(machine));
            if elsewhere || !Self::is_named(lab, machine)? || member.as_mut().is_some_and(Proc::is_running) {
                continue;
            }
            *member = None;
            let mut command = Command::new(Self::link(lab, machine));
            command.arg("--config").arg(configuration_file(lab, machine)).args(["agent", "--name", &machine.name]);
            // Whoever starts it has switched the machine on.
            power::switch_on(lab, machine)?;
            *member = Some(Proc::spawn(lab.home(), &machine.ns, &format!("baton-{}", machine.name), command)?);
        }
        Ok(())
    }

    /// See [`agreed`].
    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        let mut members = 0;
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // One that was taken out of the configuration may be dead.
            if !Self::is_named(lab, machine)? {
                continue;
            }
            members += 1;
            if let Some(member) = member.as_mut()
                && !member.is_running()
            {
                let output = member.output();
                // First what it said last: a bench shows the first line alone.
                let last = output.lines().last().unwrap_or("it said nothing");
                bail!("{} ended by itself: {last}\n{output}", member.name());
            }
        }
        Ok(agreed(&self.statuses(lab)?, members))
    }

    fn settled(&mut self, lab: &Lab) -> Result<bool> {
        let drained = |s: &Value| group(s)["draining_on"].is_null();
        Ok(self.ready(lab)? && self.statuses(lab)?.iter().all(drained))
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        Ok(newest_owner(&self.statuses(lab)?, lab))
    }

    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.members.get_mut(node)?.as_mut()
    }

    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        self.members.iter_mut().flatten().find(|member| member.name() == "baton-arb")
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        let (from, to) = (&lab.nodes[from], &lab.nodes[to]);
        Self::command(lab, from, &["move", "--no-wait", GROUP, &to.name]).map(drop)
    }

    fn wedge(&mut self, _lab: &Lab, node: usize) -> Result<()> {
        let pid = self.process(node).context("no agent runs there")?.pid();
        self.frozen = Some(Frozen::all_but(pid, PULSE)?);
        Ok(())
    }

    fn takeovers(&mut self, lab: &Lab) -> Result<u64> {
        newest_epoch(&self.statuses(lab)?)
    }

    fn tenures(&mut self, lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        self.inspect.map(|inspect| inspect(lab)).transpose()
    }

    fn logs(&mut self) -> String {
        self.members.iter().flatten().map(|m| format!("--- {}\n{}\n", m.name(), m.output())).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        // A frozen thread belongs to its tracer: let go first, so that the process can end.
        self.frozen = None;
        self.process(node).context("no agent runs there")?.kill()
    }

    fn stop(&mut self) -> Result<()> {
        self.frozen = None;
        for member in self.members.iter_mut().flatten() {
            if member.is_running() {
                member.resume()?;
                member.signal(rustix::process::Signal::TERM)?;
            }
        }
        for member in self.members.iter_mut().flatten() {
            member.terminate(STOP_LIMIT)?;
        }
        self.members.clear();
        Ok(())
    }
}
