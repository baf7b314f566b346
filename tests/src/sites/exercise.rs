//! The standard exercise, which every product must pass on every site.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_host::clock;
use rand::{SeedableRng as _, rngs::SmallRng};
use serde_json::{Value, json};

use super::{
    Product, Site, Trait,
    guests::{self, Software},
    machines,
    service::Connection,
    switch,
};
use crate::{
    baton::{Baton, GROUP, Profile},
    faults::ROUTER_FAILOVER,
    keepalived::Keepalived,
    pause::PausedMachine,
    scene::{Builder, Scene},
    stall::repeat_if_stalled,
    system::{System, stall_limit_ns},
    topology::CLIENT_NETWORK,
    vm::cluster,
};

/// Long enough for every periodic probe to have run.
const IDLE_TIME: Duration = Duration::from_secs(6);
/// Longer than a failover takes, and shorter than the grace period and than keepalived's timeout.
const PAUSE: Duration = Duration::from_millis(1_500);
/// The same for Baton's longer lease in guests. keepalived may time out after 2.45 s, which is too close.
const GUEST_PAUSE: Duration = Duration::from_millis(2_400);
/// This only ends a step that would never succeed. A drain outlasts a container's last packet by 30 s.
const TIMEOUT: Duration = Duration::from_secs(45);
const GUEST_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the exercise with each product. Guests need both CPUs, and namespaces run concurrently.
pub fn run_all(traits: &[Trait], guests: Option<Software<'_>>) -> Result<()> {
    let products = [Product::WithArbiter, Product::NetworkPair, Product::Keepalived];
    let run = |product| {
        repeat_if_stalled(|| run(traits, product, guests)).with_context(|| format!("{product:?} on {traits:?}"))
    };
    if guests.is_some() {
        return products.into_iter().try_for_each(run);
    }
    let results = thread::scope(|scope| {
        products
            .map(|product| scope.spawn(move || run(product)))
            .map(|it| it.join().map_err(|_| anyhow!("a run panicked"))?)
    });
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// Runs the exercise on the site that a seed draws.
pub fn run_random(seed: u64) -> Result<()> {
    let traits = super::random_traits(&mut SmallRng::seed_from_u64(seed));
    run_all(&traits, None).with_context(|| format!("the site of seed {seed} failed"))?;
    println!("the site of seed {seed} passed: {traits:?}");
    Ok(())
}

fn run(traits: &[Trait], product: Product, guests: Option<Software<'_>>) -> Result<()> {
    let (site, builder) = Site::build(traits, product)?;
    let mut exercise = Exercise::start(site, builder, product, guests)?;
    exercise.step("at rest", Exercise::stay_idle)?;
    if traits.contains(&Trait::Bond) || traits.contains(&Trait::BridgeOnVlanOnBond) {
        exercise.step("the loss of a port", Exercise::lose_port)?;
    }
    // keepalived has no move that keeps connections.
    if product != Product::Keepalived {
        exercise.step("the move", Exercise::move_group)?;
    }
    exercise.step("the pause", Exercise::pause_owner)?;
    // A frozen keepalived leaves its address, and both nodes answer.
    if product != Product::Keepalived && guests.is_none() {
        exercise.step("the frozen agent", Exercise::freeze_agent)?;
    }
    exercise.step("the power cut", Exercise::cut_power)?;
    if product != Product::Keepalived {
        exercise.step("the move to the rebooted node", Exercise::move_group)?;
    }
    Ok(())
}

/// A product that runs on a site.
pub struct Exercise {
    pub site: Site,
    pub scene: Scene,
    product: Product,
}

impl Exercise {
    /// Starts a product. In namespaces, the README's commands create Baton's cluster.
    pub fn start(site: Site, builder: Builder, product: Product, guests: Option<Software<'_>>) -> Result<Self> {
        let profile = if guests.is_some() { cluster::profile() } else { Profile::adaptive() };
        let mut baton = Baton::new(profile).with_vips(vec![site.vip]);
        if product == Product::NetworkPair {
            baton = baton.network_pair();
        }
        let keepalived = Keepalived::default_setting().on_client_network();
        let system: Box<dyn System> = match (guests, product) {
            (None, Product::Keepalived) => Box::new(keepalived),
            (None, _) => Box::new(baton.joined()),
            (Some(software), Product::Keepalived) => {
                Box::new(guests::cluster(&builder.lab, baton, software)?.running_keepalived(keepalived)?)
            }
            (Some(software), _) => Box::new(guests::cluster(&builder.lab, baton, software)?),
        };
        Ok(Self { site, scene: builder.start(system)?, product })
    }

    /// Runs a step, which gets the owner, from a healthy cluster to a healthy cluster.
    pub fn step(&mut self, name: &str, step: impl FnOnce(&mut Self, usize) -> Result<()>) -> Result<()> {
        let began = clock::now();
        let result =
            self.wait_until_healthy().and_then(|owner| step(self, owner)).and_then(|()| self.wait_until_healthy());
        switch::ensure_no_offense(&self.scene.lab).context(name.to_owned())?;
        // A stall explains a failure only if it may have ended a lease.
        let limit = 3 * stall_limit_ns(&*self.scene.system);
        self.scene.stall.explain((began, clock::now()), limit, result.map(drop)).context(name.to_owned())
    }

    /// Repeats a check until it passes. The error is that of the last attempt.
    pub fn eventually<T>(&mut self, mut check: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + if self.scene.lab.spec.guests { GUEST_TIMEOUT } else { TIMEOUT };
        loop {
            let result = check(self);
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            thread::sleep(Duration::from_millis(300));
        }
    }

    /// Runs a `baton` command on a node.
    pub fn command(&mut self, node: usize, arguments: &[&str]) -> Result<String> {
        let Scene { system, lab, .. } = &mut self.scene;
        match system.guests() {
            Some(guests) => guests.command(lab, node, arguments),
            None => Baton::command(lab, &lab.nodes[node], arguments),
        }
    }

    /// Returns the warnings and critical problems in a node's status.
    pub fn problems(&mut self, node: usize) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.command(node, &["status", "--json"])?)?;
        let problems = status["health"]["problems"].as_array().context("the status has no list of problems")?;
        Ok(problems.iter().filter(|problem| problem["severity"] != "info").cloned().collect())
    }

    fn ensure_clean_status(&mut self) -> Result<()> {
        if self.product != Product::Keepalived {
            let mut problems = [self.problems(0)?, self.problems(1)?].concat();
            // This filter passes no ARP, which a pair must report. Each node names itself once.
            if self.scene.lab.has(Trait::Ipv6Only) && self.scene.lab.has(Trait::SourceFilter) {
                problems.retain(|it| it["code"] != "beacons_lost" || it["nodes"] != json!([it["reported_by"]]));
            }
            ensure!(problems.is_empty(), "the status warns: {}", Value::from(problems));
        }
        Ok(())
    }

    fn wait_until_healthy(&mut self) -> Result<usize> {
        self.eventually(|this| {
            this.ensure_clean_status()?;
            ensure!(this.scene.system.settled(&this.scene.lab)?, "the cluster is not ready, or a drain has not ended");
            let owner = Connection::open(&this.site.clients[0], this.site.vip)?.node;
            this.connect(owner, |_| true).map(|_| owner)
        })
    }

    /// Connects the clients whose host is selected, all of which the owner must serve.
    pub fn connect(&self, owner: usize, is_selected: impl Fn(Option<usize>) -> bool) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for client in self.site.clients.iter().filter(|client| is_selected(client.host)) {
            let connection = Connection::open(client, self.site.vip)?;
            ensure!(connection.node == owner, "{} is not served by {}", client.name, self.scene.lab.nodes[owner].name);
            connections.push(connection);
        }
        Ok(connections)
    }

    fn stay_idle(&mut self, owner: usize) -> Result<()> {
        let end = Instant::now() + IDLE_TIME;
        while Instant::now() < end {
            thread::sleep(Duration::from_secs(1));
            self.ensure_clean_status()?;
        }
        // These have learned the VIP from an announcement, and now have to ask for it.
        self.scene.lab.clients.iter().try_for_each(|machine| machine.ns.ip("neighbour flush dev front0"))?;
        self.connect(owner, |_| true)?.iter_mut().try_for_each(Connection::exchange)
    }

    fn lose_port(&mut self, owner: usize) -> Result<()> {
        let mut open = self.connect(owner, |_| true)?;
        self.scene.system.guests().context("a bond needs guests")?.guest(owner)?.shell(guests::LOSE_PORT)?;
        open.iter_mut().try_for_each(Connection::exchange)
    }

    /// Moves the group while every client has a connection that is in use.
    pub fn move_group(&mut self, owner: usize) -> Result<()> {
        let mut open = self.connect(owner, |_| self.keeps_connections())?;
        let target = self.scene.lab.nodes[1 - owner].name.clone();
        let force: &[&str] = if self.keeps_connections() { &[] } else { &["--force"] };
        self.command(owner, &[&["move", GROUP, &target, "--no-wait"], force].concat())?;
        // The old owner may serve its own programs until the drain ends.
        let new = self.eventually(|this| match open.iter_mut().try_for_each(Connection::exchange) {
            Ok(()) => this.connect(1 - owner, |host| host != Some(owner)).map(Ok),
            Err(error) => Ok(Err(error)),
        })??;
        open.extend(new);
        for _ in 0..5 {
            thread::sleep(Duration::from_millis(200));
            open.iter_mut().try_for_each(Connection::exchange)?;
        }
        Ok(())
    }

    fn pause_owner(&mut self, owner: usize) -> Result<()> {
        let mut open = self.connect(owner, |host| host != Some(owner) && self.keeps_connections())?;
        if self.scene.lab.spec.guests {
            self.scene.pause(owner)?;
            open.iter_mut().try_for_each(Connection::send)?;
            thread::sleep(if self.product == Product::Keepalived { PAUSE } else { GUEST_PAUSE });
            self.scene.system.resume(owner)?;
        } else {
            let lab = &self.scene.lab;
            let paused = PausedMachine::new(lab, &lab.nodes[owner])?;
            open.iter_mut().try_for_each(Connection::send)?;
            thread::sleep(PAUSE);
            paused.resume(lab)?;
        }
        open.iter_mut().try_for_each(Connection::receive)?;
        open.iter_mut().try_for_each(Connection::exchange)
    }

    fn keeps_connections(&self) -> bool {
        self.product == Product::Keepalived || self.scene.lab.can_drain()
    }

    /// Stops only the owner's agent, so that its kernel and its service could still answer.
    pub fn freeze_agent(&mut self, owner: usize) -> Result<()> {
        self.scene.system.pause(owner)?;
        self.ensure_replaced(owner)?;
        self.scene.system.resume(owner)
    }

    /// Checks that the other node serves, and that a client that still knows the old owner gets no answer from it.
    pub fn ensure_replaced(&mut self, owner: usize) -> Result<()> {
        self.eventually(|this| this.connect(1 - owner, |host| host.is_none()))?;
        self.site.ensure_silent(&self.scene.lab, owner)?;
        self.scene.check_safety()
    }

    /// Cuts the owner's power, and reboots it once the other node serves.
    pub fn cut_power(&mut self, owner: usize) -> Result<()> {
        let node = self.scene.lab.nodes[owner].clone();
        let lab = &self.scene.lab;
        if lab.has(Trait::DistributedGateway) {
            // An agent that outlived its cables would go on serving.
            self.scene.system.pause(owner)?;
        }
        if lab.has(Trait::RouterPair) {
            lab.network_faults().cut_off(&lab.clients[1].name, &[CLIENT_NETWORK])?;
        }
        lab.network_faults().cut_off(&node.name, &lab.networks())?;
        self.scene.system.kill(owner)?;
        if lab.has(Trait::RouterPair) {
            thread::sleep(ROUTER_FAILOVER);
            lab.network_faults().replace(|faults| faults.cut_off(&node.name, &lab.networks()))?;
        }
        lab.networks().iter().try_for_each(|network| lab.network_faults().link_down(&node.name, network))?;
        self.eventually(|this| this.connect(1 - owner, |host| host != Some(owner)))?;
        // The reboot discards the gate's records.
        self.scene.check_safety()?;
        let lab = &self.scene.lab;
        if !lab.spec.guests {
            machines::boot(lab, &node)?;
        }
        lab.network_faults().heal()?;
        self.scene.system.start(lab)?;
        if self.product != Product::Keepalived && lab.has(Trait::Dhcp) {
            self.record_new_address(1 - owner)?;
        }
        Ok(())
    }

    /// Runs the command that a node's status recommends for a changed address.
    pub fn record_new_address(&mut self, node: usize) -> Result<()> {
        let command = self.eventually(|this| {
            let problems = this.problems(node)?;
            ensure!(
                problems.iter().all(|it| it["code"] == "address_changed"),
                "the status warns: {}",
                Value::from(problems)
            );
            let next = problems.first().and_then(|it| it["next"].as_str()).context("the status reports no change")?;
            Ok(next.split('`').nth(1).context("the status names no command")?.to_owned())
        })?;
        self.command(node, &command.split(' ').skip(1).collect::<Vec<_>>()).map(drop)
    }
}
