//! The same balancers with keepalived, on which each operation has its closest counterpart or none.

use std::{
    sync::mpsc::{Receiver, Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_host::clock;
use baton_types::ids::Nanos;

use super::{
    balancers::Balancers,
    schedule::{Change, Condition, Operation, World},
    site::Site,
    verdict::Observation,
};
use crate::{booted_site::TIMEOUT, wait};

/// An instance leaves a node on which its file contains 1.
const TRACK_FILE: &str = " track_file {\n  GROUP weight 0\n }\n";
/// Debian's unit is not restarted after a crash, but Baton's is.
const UNIT: &str = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\nRestartSec=1s\n";
/// A keepalived that has just started is still finding out about its peer for this long.
const MASTER_DOWN_INTERVAL: Duration = Duration::from_secs(4);

enum Request {
    Perform(Operation, World),
    Observe,
}

/// The thread that operates the keepalived pair, at the same time as the caller operates Baton.
pub struct Control {
    requests: Option<Sender<Request>>,
    replies: Receiver<Result<Option<Observation>>>,
    thread: Option<JoinHandle<()>>,
}

impl Control {
    /// Starts the pair. [`Self::wait`] tells when it is ready.
    pub fn start(site: Site) -> Self {
        let ((requests, received), (reply, replies)) = (channel(), channel());
        let thread = thread::spawn(move || {
            if let Err(error) = serve(&site, &received, &reply) {
                // The caller may have given up already.
                reply.send(Err(error)).ok();
            }
        });
        Self { requests: Some(requests), replies, thread: Some(thread) }
    }

    pub fn perform(&self, operation: &Operation, world: World) {
        self.send(Request::Perform(operation.clone(), world));
    }

    pub fn observe(&self) {
        self.send(Request::Observe);
    }

    fn send(&self, request: Request) {
        // `wait` reports why the thread has ended.
        self.requests.iter().next().and_then(|requests| requests.send(request).ok());
    }

    /// Waits for the end of the last request.
    pub fn wait(&self) -> Result<Option<Observation>> {
        // Its errors break none of Baton's rules.
        self.replies.recv()?.map_err(|error| anyhow::anyhow!("the pair with keepalived has failed: {error:#}"))
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.requests = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn serve(site: &Site, requests: &Receiver<Request>, replies: &Sender<Result<Option<Observation>>>) -> Result<()> {
    let mut pair = Keepalived::start(site)?;
    replies.send(Ok(None))?;
    for request in requests {
        let reply = match request {
            Request::Perform(operation, world) => pair.perform(&operation, world).map(|()| None),
            Request::Observe => pair.observe().map(Some),
        };
        replies.send(reply.with_context(|| pair.balancers.journals(TIMEOUT)))?;
    }
    Ok(())
}

struct Keepalived {
    balancers: Balancers,
    began: Nanos,
    owners: Vec<usize>,
    /// The node that the lasting condition concerns.
    affected: usize,
}

impl Keepalived {
    fn start(site: &Site) -> Result<Self> {
        let balancers = Balancers::start(site, "keepalived")?;
        let files: String = site
            .groups()
            .iter()
            .map(|(group, _)| format!("track_file {group} {{\n file /etc/keepalived/{group}\n init_file 0\n}}\n"))
            .collect();
        for node in 0..2 {
            let text = files.clone() + &site.keepalived_configuration(node, TRACK_FILE);
            balancers.machine(node)?.write("/etc/keepalived/keepalived.conf", 0o644, text)?;
            balancers.machine(node)?.write("/etc/systemd/system/keepalived.service.d/lab.conf", 0o644, UNIT)?;
            balancers.run(node, "systemctl daemon-reload; systemctl start keepalived")?;
        }
        let mut pair = Self { balancers, began: clock::now(), owners: Vec::new(), affected: 0 };
        for group in 0..site.groups().len() {
            if pair.balancers.owner_of(group)? != group {
                pair.move_group(group)?;
            }
        }
        pair.observe()?;
        Ok(pair)
    }

    fn observe(&mut self) -> Result<Observation> {
        self.balancers.await_clients()?;
        let observation = Observation::take(&mut self.balancers, self.began, &self.owners);
        (self.began, self.owners) = (clock::now(), self.balancers.owners()?);
        Ok(observation)
    }

    fn set_banned(&self, node: usize, groups: &[(&str, &str)], value: u8) -> Result<()> {
        let set =
            |(group, _): &(&str, &str)| self.balancers.run(node, &format!("echo {value} >/etc/keepalived/{group}"));
        groups.iter().try_for_each(|group| set(group).map(drop))
    }

    fn move_group(&self, group: usize) -> Result<()> {
        let (owner, groups) = (self.balancers.owner_of(group)?, &self.balancers.site.groups()[group..=group]);
        self.set_banned(owner, groups, 1)?;
        let has_moved = || Ok(self.balancers.clients[group].server() == Some(1 - owner));
        wait::until(TIMEOUT, "keepalived to move a VIP", has_moved)?;
        self.set_banned(owner, groups, 0)
    }

    fn perform(&mut self, operation: &Operation, world: World) -> Result<()> {
        let (owner, groups) = (self.balancers.owner_of(0)?, self.balancers.site.groups());
        match operation {
            Operation::Move { group } if world.has_standby() => self.move_group(*group)?,
            Operation::Apply(Change::Files(part)) | Operation::Rollback(Change::Files(part)) => {
                for node in self.balancers.running_nodes() {
                    self.balancers.edit(node, *part)?;
                    self.balancers.reload(node)?;
                }
            }
            Operation::Replace => {
                self.balancers.lose_power(1 - owner)?;
                self.balancers.boot(1 - owner)?;
            }
            Operation::Begin(Condition::StandbyMode(role)) => {
                self.affected = role.node(owner);
                self.set_banned(self.affected, groups, 1)?;
            }
            Operation::Begin(Condition::Ban) => {
                self.affected = owner;
                self.set_banned(owner, &groups[..1], 1)?;
            }
            Operation::End if matches!(world.condition, Some(Condition::StandbyMode(_) | Condition::Ban)) => {
                self.set_banned(self.affected, groups, 0)?;
            }
            _ => self.balancers.perform(operation, world)?,
        }
        if *operation == Operation::Overload {
            // A node that has lost the VIP cannot end these connections, and would fail its check for minutes.
            let kill = format!("ss --kill --tcp src {}:80 || true", groups[0].1);
            self.balancers.run(1 - self.balancers.owner_of(0)?, &kill)?;
        }
        if matches!(operation, Operation::Faults(_) | Operation::Overload) {
            thread::sleep(MASTER_DOWN_INTERVAL);
            self.repair()?;
        }
        Ok(())
    }

    /// After two masters, the clients can keep the wrong MAC address until an operator restarts keepalived.
    fn repair(&self) -> Result<()> {
        let is_served = || Ok(self.balancers.clients.iter().all(|clients| clients.server().is_some()));
        if wait::until(2 * MASTER_DOWN_INTERVAL, "keepalived to serve", is_served).is_ok() {
            return Ok(());
        }
        for node in self.balancers.running_nodes() {
            self.balancers.run(node, "systemctl restart keepalived")?;
        }
        thread::sleep(MASTER_DOWN_INTERVAL);
        Ok(())
    }
}
