//! Explains lost requests with the kernel's counters.

use std::collections::BTreeMap;

use anyhow::Result;
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_kernel::GateCounters;

use super::Scene;
use crate::{
    gates,
    load::{netstat::reasons, report::Report},
};

/// A timestamped snapshot of each machine's kernel counters that can explain packet loss.
#[derive(Clone, Debug)]
pub struct CounterSnapshot {
    at: Nanos,
    machines: Vec<(String, BTreeMap<&'static str, u64>, Option<GateCounters>)>,
}

impl Scene {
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
