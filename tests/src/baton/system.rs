//! The [`System`] implementation for Baton.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Baton, GROUP, configuration_file, control::group, is_converged, newest_epoch, newest_owner};
use crate::{
    freeze::FrozenThreads, gates, overlap::Tenure, power, process::Proc, sites::hosts, system::System, topology::Lab,
};

/// Threads whose name contains this string keep running when the rest of an agent is frozen.
const HEARTBEAT_THREAD: &str = "heartbeat";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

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

    fn failover_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        ensure!(lab.is_observed, "agents need the safety checks of a scene; start them with `Builder::start`");
        self.prepare(lab)?;
        self.frozen = None;
        self.members.resize_with(lab.voters().count(), || None);
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // Agents in guests or under systemd are started there.
            let elsewhere = lab.is_guest(machine) || (self.managed && lab.is_node(machine));
            if elsewhere || !Self::is_configured(lab, machine)? || member.as_mut().is_some_and(Proc::is_running) {
                continue;
            }
            *member = None;
            let mut command = hosts::command(lab, machine, Self::binary_link(lab, machine))?;
            command.arg("--config").arg(configuration_file(lab, machine)).args(["agent", "--name", &machine.name]);
            // Starting the agent of a fenced machine implies powering it on.
            power::power_on(lab, machine)?;
            *member = Some(Proc::spawn(lab.dir(), &machine.ns, &format!("baton-{}", machine.name), command)?);
        }
        Ok(())
    }

    /// See [`is_converged`].
    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        let mut members = 0;
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // A machine that was removed from the configuration does not need to run.
            if !Self::is_configured(lab, machine)? {
                continue;
            }
            members += 1;
            if let Some(member) = member.as_mut()
                && !member.is_running()
            {
                let output = member.output();
                // Start with the last log line, because benchmarks show only an error's first line.
                let last = output.lines().last().unwrap_or("no output");
                bail!("{} exited unexpectedly: {last}\n{output}", member.name());
            }
        }
        Ok(is_converged(&self.statuses(lab)?, members))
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

    fn hang(&mut self, _lab: &Lab, node: usize) -> Result<()> {
        let pid = self.process(node).context("no agent is running on that machine")?.pid();
        self.frozen = Some(FrozenThreads::all_except(pid, HEARTBEAT_THREAD)?);
        Ok(())
    }

    fn failover_count(&mut self, lab: &Lab) -> Result<u64> {
        newest_epoch(&self.statuses(lab)?)
    }

    fn tenures(&mut self, lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        // The maps of another version cannot be read, and a node without BPF has none.
        let has_bare_node = lab.nodes.iter().any(|node| self.no_bpffs.contains(&node.name));
        if self.initial_binary.is_some() || has_bare_node || !lab.has_bpf() {
            return Ok(None);
        }
        gates::tenures(lab).map(Some)
    }

    fn logs(&mut self) -> String {
        self.members.iter().flatten().map(|m| format!("--- {}\n{}\n", m.name(), m.output())).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        // Detach the tracer first, or the frozen threads could not exit.
        self.frozen = None;
        self.process(node).context("no agent is running on that machine")?.kill()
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
            member.terminate(STOP_TIMEOUT)?;
        }
        self.members.clear();
        Ok(())
    }
}
