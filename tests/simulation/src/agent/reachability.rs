//! Runs the real assessor and the real prober on the modeled client network.

mod readings;

use std::{net::IpAddr, time::Duration};

use baton_cluster::{
    command::GateRole,
    ids::VoterId,
    reachability::{
        Assessor, LinkAnswers, ProbeReply, ProbeRequest, REPLY_TIMEOUT,
        budget::Budget,
        host::{Action, Examination},
        prober::{Packet, Probe, Prober, Request, Subject},
    },
    time::Instant,
};
use baton_node::Input;

use self::readings::{Counters, INTERFACE, Readings, layout};
use super::Agent;
use crate::{
    client_network::{GATEWAY, NEIGHBOR, vip},
    world::{Event, Payload, World},
};

/// The agent gives up on a ping after this time.
const PING_TIMEOUT: Duration = Duration::from_millis(900);

/// The reachability component of one agent.
#[derive(Default)]
pub struct Component {
    pub assessor: Assessor,
    counters: Counters,
    budget: Budget,
    /// The number of groups in the configuration that the assessor has.
    configured_groups: Option<usize>,
    had_carrier: bool,
    /// When the earliest [`Task::Update`] runs.
    timer: Option<Instant>,
}

#[derive(Clone, Debug)]
pub enum ProbeMessage {
    Request(ProbeRequest),
    Reply(ProbeReply),
}

/// Work for the component, or the next step of it.
#[derive(Debug)]
pub enum Task {
    Update,
    Receive(VoterId, ProbeMessage),
    TestLink(Prober),
    ProbeVips { owner: VoterId, request: ProbeRequest, prober: Prober, began: Instant },
    FinishProbe { owner: VoterId, reply: ProbeReply },
}

/// Performs a task, and then updates the assessor.
pub fn run(world: &mut World, position: usize, agent: &mut Agent, task: Task) {
    let now = Instant::from_nanos(world.machines[position].local(world.now));
    let mut driver = Driver { world, position, agent, now };
    driver.observe_machine();
    driver.perform(task);
    driver.assess(|assessor, host| assessor.update(now, host));
    driver.set_timer();
}

struct Driver<'a> {
    world: &'a mut World,
    position: usize,
    agent: &'a mut Agent,
    now: Instant,
}

impl Driver<'_> {
    fn observe_machine(&mut self) {
        let settings = self.agent.node.core().settings();
        let component = &mut self.agent.process.reachability;
        if component.configured_groups != Some(settings.groups.len()) {
            component.configured_groups = Some(settings.groups.len());
            component.assessor.on_configured(self.now, layout(self.world, settings));
        }
        let has_carrier = self.world.machines[self.position].client_link_up;
        if component.had_carrier != has_carrier {
            component.had_carrier = has_carrier;
            component.assessor.on_network_changed(self.now);
        }
        component.counters.advance(self.world, self.position, self.now);
    }

    fn perform(&mut self, task: Task) {
        let now = self.now;
        match task {
            Task::Update => {}
            Task::TestLink(prober) => self.test_link(prober),
            Task::Receive(owner, ProbeMessage::Request(request)) => {
                let prober = Prober::new(0, Probe::who_has(Subject::Vip, request.addresses.clone()));
                self.probe_vips(owner, request, prober, now);
            }
            Task::ProbeVips { owner, request, prober, began } => self.probe_vips(owner, request, prober, began),
            Task::FinishProbe { owner, reply } => {
                self.assess(|assessor, host| vec![assessor.on_probed(now, host, owner, reply)]);
            }
            Task::Receive(by, ProbeMessage::Reply(reply)) => {
                self.assess(|assessor, host| assessor.on_probe_reply(now, host, by, &reply));
            }
        }
    }

    /// Calls the assessor, and performs its actions.
    fn assess(&mut self, call: impl FnOnce(&mut Assessor, &Readings<'_>) -> Vec<Action>) {
        let Agent { node, process } = &mut *self.agent;
        let machine = &self.world.machines[self.position];
        let Some(kernel) = &machine.kernel else { return };
        let host = Readings {
            world: self.world,
            machine,
            kernel,
            core: node.core(),
            running: &process.running,
            counters: &process.reachability.counters,
            now: self.now,
        };
        for action in call(&mut process.reachability.assessor, &host) {
            self.act(action);
        }
    }

    fn act(&mut self, action: Action) {
        let me = self.world.machines[self.position].id;
        match action {
            Action::Examine(Examination::Link(test)) => {
                self.test_link(Prober::new(0, test.probe(&self.targets(), || vec![NEIGHBOR])));
            }
            Action::RequestProbe(to, request) => {
                self.world.send(me, to, Payload::Probe(ProbeMessage::Request(request)))
            }
            Action::ReplyToProbe(to, reply) => self.world.send(me, to, Payload::Probe(ProbeMessage::Reply(reply))),
            Action::Report(found) => {
                self.world.trace_line(Some(self.position), || format!("= {found:?}"));
                self.agent.process.inbox.push_back(Input::Reachability(found));
            }
            // The modeled groups use ARP, and the client follows their owner immediately.
            _ => {}
        }
    }

    fn targets(&self) -> Vec<IpAddr> {
        if self.world.client_network.has_gateway { vec![GATEWAY] } else { Vec::new() }
    }

    fn test_link(&mut self, mut prober: Prober) {
        let targets = self.targets();
        let budget = &mut self.agent.process.reachability.budget;
        if let Some(step) = prober.next_step(self.now, budget, |answers| answers.any_of(&targets) == Some(true)) {
            self.ask(&mut prober, &step.ask);
            self.schedule(self.now + step.wait, Task::TestLink(prober));
        } else {
            let answers = LinkAnswers { targets, all: prober.answers().clone() };
            self.agent.process.reachability.assessor.on_link_tested(self.now, INTERFACE, Some(&answers));
        }
    }

    fn probe_vips(&mut self, owner: VoterId, request: ProbeRequest, mut prober: Prober, began: Instant) {
        if self.now >= began + REPLY_TIMEOUT {
            return self.schedule(self.now, Task::FinishProbe { owner, reply: ProbeReply::new(&request, Vec::new()) });
        }
        if let Some(step) = prober.next_step(self.now, &mut self.agent.process.reachability.budget, |_| false) {
            self.ask(&mut prober, &step.ask);
            return self.schedule(self.now + step.wait, Task::ProbeVips { owner, request, prober, began });
        }
        let Some(slot) = self.world.slot(&request.group) else { return };
        let mut reply = ProbeReply::new(&request, prober.answers().responders());
        let mut finished = self.now;
        if request.ping && self.world.machines[self.position].role(slot, self.world.now) == GateRole::Closed {
            let responder = self.world.ping(self.position, slot);
            reply.pinged.push((vip(slot), responder.is_some()));
            match responder {
                Some(responder) => self.record_echo(responder, slot),
                None => finished += PING_TIMEOUT,
            }
        }
        self.schedule(finished, Task::FinishProbe { owner, reply });
    }

    fn record_echo(&mut self, responder: usize, slot: usize) {
        let machine = &mut self.world.machines[responder];
        let now = Instant::from_nanos(machine.local(self.world.now));
        if let Some(agent) = &mut machine.agent {
            agent.process.reachability.counters.record_echo(slot, now);
        }
    }

    fn ask(&self, prober: &mut Prober, requests: &[Request]) {
        for Request { address, .. } in requests {
            if let Some(mac) = self.world.arp(self.position, *address) {
                prober.observe(*address, Packet::NeighborReply(mac));
            }
        }
    }

    fn set_timer(&mut self) {
        let component = &mut self.agent.process.reachability;
        let Some(deadline) = component.assessor.deadline() else { return };
        let is_covered = component.timer.is_some_and(|timer| self.now < timer && timer <= deadline);
        if !is_covered {
            component.timer = Some(deadline);
            self.schedule(deadline, Task::Update);
        }
    }

    fn schedule(&mut self, at: Instant, task: Task) {
        let machine = &self.world.machines[self.position];
        let at = machine.clock.instant(at.as_nanos()).max(self.world.now);
        self.world.queue.push(at, Event::Reachability(self.position, machine.generation, Box::new(task)));
    }
}
