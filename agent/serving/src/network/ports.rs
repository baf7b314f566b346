//! Tells the core what the ports below the backplane links mean for the timing.

use std::time::Duration;

use crate::node::NodeHandle;
use baton_cluster::{
    adaptation::{Delay, DelayKind},
    time::nanos,
    view::View,
};
use baton_config::Config;
use baton_host::{hardware::Hardware, workers};

/// No failover waits for the survey, and its result changes only when an operator rewires the machine.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    separate_links: u8,
    bond_delay: Option<Delay>,
}

impl Ports {
    fn survey(config: &Config, links: &[String], is_virtual: bool) -> Self {
        let hardware = Hardware::default();
        let length = nanos(hardware.bond_delay(links));
        Self {
            separate_links: hardware.links_that_show_crashes(links, config.this.silence_means_crash, is_virtual),
            bond_delay: (length > 0).then_some(Delay { kind: DelayKind::Bond, node: config.this.id, length }),
        }
    }

    pub fn add_to(&self, view: &mut View) {
        view.separate_links = self.separate_links;
        view.delays.known = view.delays.known.into_iter().chain(self.bond_delay).max_by_key(|delay| delay.length);
    }
}

/// Runs until the agent exits.
pub async fn watch(node: NodeHandle) {
    let is_virtual = Hardware::default().is_virtual();
    let mut known = Ports::default();
    loop {
        let snapshot = node.snapshot().await;
        // Reading sysfs can wait for the kernel's lock on all interfaces.
        let survey = move || Ports::survey(snapshot.config(), &snapshot.datapath.backplane, is_virtual);
        let ports = workers::blocking(survey).await;
        if ports != known {
            known = ports;
            node.set_ports(ports);
        }
        workers::ticks(INTERVAL).await;
    }
}
