//! Checks that clients have lost nothing, and explains a loss with the kernel's counters and the
//! stalls of the test machine.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use baton_host::clock;
use baton_kernel::GateCounters;
use baton_types::ids::{MILLISECOND, Nanos};

use super::Scene;
use crate::{
    gates,
    load::{netstat::reasons, report::Report},
};

/// A probe's socket is closed soon after this time, so a response that is delayed for longer is lost.
const PROBE_PATIENCE_NS: Nanos = 200 * MILLISECOND;

/// A timestamped snapshot of each machine's kernel counters that can explain packet loss.
#[derive(Clone, Debug)]
pub struct CounterSnapshot {
    at: Nanos,
    machines: Vec<(String, BTreeMap<&'static str, u64>, Option<GateCounters>)>,
}

impl Scene {
    /// Returns the longest stall that cannot make a lease expire. The last acknowledged heartbeat
    /// may be one interval old, and another interval is the margin.
    pub fn harmless_stall_ns(&self) -> Nanos {
        let lease = self.system.lease().unwrap_or_default();
        u64::try_from(lease.saturating_sub(2 * self.system.period()).as_nanos()).unwrap_or(Nanos::MAX)
    }

    /// Fails if a probe that was sent in the window got no response. If the test machine stalled
    /// just then, [`crate::stall::repeat_if_stalled`] repeats the scenario.
    pub fn ensure_no_probe_lost(&self, what: &str, from: Nanos, to: Nanos) -> Result<()> {
        for probe in [Some(&self.probe), self.probe6.as_ref()].into_iter().flatten() {
            if probe.report(from, to).lost > 0 {
                // The last responses may still be in flight.
                crate::realtime::sleep_until(to + PROBE_PATIENCE_NS);
            }
            let report = probe.report(from, to);
            let Some(lost_at) = report.first_lost_at else { continue };
            let limit_ns = self.harmless_stall_ns().min(PROBE_PATIENCE_NS);
            let window = (lost_at.saturating_sub(limit_ns), lost_at + limit_ns);
            return self.stall.explain(window, limit_ns, Err(anyhow!("a client noticed {what}: {report:?}")));
        }
        Ok(())
    }

    /// Reads the kernel counters of the client and the nodes.
    pub fn counters(&self) -> Result<CounterSnapshot> {
        let mut machines = vec![("client".to_owned(), reasons(&self.client()?)?, None)];
        for (node, machine) in self.lab.nodes.iter().enumerate() {
            // Systems other than Baton have no gate counters.
            machines.push((machine.name.clone(), reasons(&machine.ns)?, gates::counters(&self.lab, node).ok()));
        }
        Ok(CounterSnapshot { at: clock::now(), machines })
    }

    /// Fails if the report shows any loss, and adds the kernel counters since `before` to the
    /// error.
    pub fn ensure_no_loss(&mut self, report: &Report, before: &CounterSnapshot) -> Result<()> {
        report.ensure_no_loss().or_else(|lost| Err(lost.context(self.describe_losses_since(before)?)))
    }

    /// Describes where packets were lost since `before`, and the longest stall of the test machine.
    /// After a stall that is longer than the lease, the gate drops packets.
    pub fn describe_losses_since(&mut self, before: &CounterSnapshot) -> Result<String> {
        let now = self.counters()?;
        let mut text =
            format!("longest stall of the test machine: {} ms\n", self.stall.worst(before.at, now.at) / MILLISECOND);
        for ((name, tcp, gate), (_, earlier, gate_earlier)) in now.machines.iter().zip(&before.machines) {
            let grown = tcp.iter().map(|(reason, count)| (reason, count - earlier.get(reason).unwrap_or(&0)));
            let grown: BTreeMap<_, _> = grown.filter(|(_, count)| *count > 0).collect();
            text += &format!("{name}: TCP counters {grown:?}; gate counters {gate_earlier:?} before, {gate:?} now\n");
        }
        Ok(text)
    }
}
