//! Runs the real [`Watch`] on every agent, and compares what it reports with what a client saw.
//!
//! Nothing here draws a random number or schedules an event, so it never changes the course of a run.

mod check;
mod client;

use std::collections::{BTreeMap, VecDeque};

use baton_cluster::{
    command::ClusterEvent,
    ids::{GroupId, MILLISECOND},
    service::{Change, Downtime, LocalGroup, Observation, Resources, ServiceReport, Standing, Watch},
    time,
};

use self::{check::Reported, client::Client};
use crate::{agent::Agent, clock::Instant, machine::Running, mutation::Mutation, world::World};

/// A connection that passes nothing for this long is closed, and its queued data is lost.
const CONNECTION_TIMEOUT: u64 = 1_000 * MILLISECOND;

/// The client of each group and what was reported about it, by slot, and the reports in transit.
#[derive(Default)]
pub struct Services {
    clients: Vec<Client>,
    reported: Vec<Reported>,
    in_transit: VecDeque<Transmission>,
}

struct Transmission {
    from: usize,
    to: usize,
    /// The generation of the receiving agent.
    generation: u64,
    sent_at: Instant,
    reports: Vec<ServiceReport>,
}

/// The part of one agent that observes the service.
#[derive(Default)]
pub struct Observer {
    watch: Watch,
    configured: Vec<GroupId>,
    events: Vec<ClusterEvent>,
    /// The reports that wait for the next observation, each with the local time of its arrival.
    arrived: Vec<(time::Instant, Transmission)>,
    /// Since when the verdict about each slot has contradicted the client.
    wrong_since: BTreeMap<usize, Instant>,
    checked_at: Instant,
}

impl Observer {
    pub fn record(&mut self, event: ClusterEvent) {
        self.events.push(event);
    }
}

impl World {
    /// A run that disables a safety rule must fail because of that rule.
    fn watches_service(&self) -> bool {
        self.mutation.is_none_or(Mutation::concerns_reports)
    }

    /// Lets the clients try their groups, and delivers reports. This follows every event.
    pub fn step_services(&mut self) {
        if !self.watches_service() {
            return;
        }
        let mut clients = std::mem::take(&mut self.services.clients);
        clients.resize_with(self.groups.len(), Client::default);
        self.services.reported.resize_with(self.groups.len(), Reported::default);
        for (slot, client) in clients.iter_mut().enumerate() {
            client.try_group(self, slot);
        }
        self.services.clients = clients;
        for _ in 0..self.services.in_transit.len() {
            if let Some(transmission) = self.services.in_transit.pop_front() {
                self.transmit(transmission);
            }
        }
        if self.done {
            self.check_final_reports();
        }
    }

    /// Delivers reports, drops them, or leaves them in transit.
    fn transmit(&mut self, transmission: Transmission) {
        let sender = self.machines[transmission.from].id;
        let receiver = &mut self.machines[transmission.to];
        let is_connected = self.network.connects(sender.0, receiver.id.0);
        let has_timed_out = !is_connected && self.now > transmission.sent_at + CONNECTION_TIMEOUT;
        if has_timed_out || receiver.generation != transmission.generation {
            return;
        }
        let arrival = time::Instant::from_nanos(receiver.local(self.now));
        if !is_connected || receiver.stalled || receiver.paused || receiver.hung {
            self.services.in_transit.push_back(transmission);
        } else if let Some(agent) = &mut receiver.agent {
            agent.process.observer.arrived.push((arrival, transmission));
        }
    }

    /// Does what the agent does with a snapshot, which it takes whenever its event loop waits.
    pub fn observe_services(&mut self, position: usize) {
        if !self.watches_service() {
            return;
        }
        self.step_services();
        let Some(mut agent) = self.machines[position].agent.take() else { return };
        self.update_watch(position, &mut agent);
        self.send_service_reports(position, &mut agent);
        for (id, change) in agent.process.observer.watch.take_changes() {
            self.trace_line(Some(position), || format!("  service of {id}: {change:?}"));
            let Some(slot) = self.slot(&id) else { continue };
            match change {
                Change::Recovered(_, mut outage) => {
                    if self.mutation == Some(Mutation::BoundAsDowntime) {
                        outage.downtime = Downtime::Measured(outage.downtime.at_least());
                    }
                    self.check_outage(&agent, slot, &outage);
                }
                Change::Standing(Standing::Served(epoch)) => self.note_service(&agent, slot, epoch),
                Change::Standing(_) | Change::Failed(..) => {}
            }
        }
        self.check_verdicts(position, &mut agent);
        self.machines[position].agent = Some(agent);
    }

    fn update_watch(&self, position: usize, Agent { node, process }: &mut Agent) {
        let machine = &self.machines[position];
        let Some(kernel) = &machine.kernel else { return };
        let ignores_lease = self.mutation == Some(Mutation::WatchIgnoresLease);
        let seen = Observation {
            now: time::Instant::from_nanos(machine.local(self.now)),
            core: node.core(),
            view: node.view(),
            lease_end: time::Instant::from_nanos(if ignores_lease { u64::MAX } else { kernel.reported_lease_end() }),
            lease_missed: time::Instant::from_nanos(kernel.control.lease_missed),
            // Every modeled stall wakes the event loop, so several are rarely taken for one.
            stall_ended: Some(time::Instant::from_nanos(kernel.control.stalls.last_end)),
            hosts_seen: &BTreeMap::new(),
        };
        let observer = &mut process.observer;
        let configured = node.core().settings().groups.iter().map(|group| &group.id);
        if !configured.clone().eq(&observer.configured) {
            observer.configured = configured.cloned().collect();
            observer.watch.configure(seen.now, &observer.configured);
        }
        for event in observer.events.drain(..) {
            observer.watch.on_cluster_event(&event);
        }
        for (at, transmission) in observer.arrived.drain(..) {
            for report in &transmission.reports {
                observer.watch.on_report(&seen, at, self.machines[transmission.from].id, report);
            }
        }
        observer.watch.observe(&seen, |id, _| {
            let Some(slot) = self.slot(id) else { return LocalGroup::default() };
            let has_started = matches!(process.running.get(&slot), Some(Running::Started(_)));
            LocalGroup {
                gate: kernel.gates[slot].1,
                resources: if has_started { Resources::Running } else { Resources::Starting },
                lacks_vip: !machine.client_link_up,
                ..LocalGroup::default()
            }
        });
    }

    fn send_service_reports(&mut self, from: usize, agent: &mut Agent) {
        let now = time::Instant::from_nanos(self.machines[from].local(self.now));
        let reports = agent.process.observer.watch.take_reports(now, agent.node.core().settings().incarnation);
        if reports.is_empty() || self.mutation == Some(Mutation::LoseServiceReports) {
            return;
        }
        for to in (0..self.machines.len()).filter(|to| *to != from) {
            let generation = self.machines[to].generation;
            let transmission = Transmission { from, to, generation, sent_at: self.now, reports: reports.clone() };
            self.services.in_transit.push_back(transmission);
        }
    }
}
