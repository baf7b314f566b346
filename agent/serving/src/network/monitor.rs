//! Tracks changes of interfaces and addresses, as a task on the core thread. A client interface
//! that goes down starts a failover, so this work has real-time priority.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use tokio::sync::mpsc;
use tracing::{error, info};

use super::{forwarding::Forwarder, gate_watch::GateWatch, state::NetworkState, steering::Steering};
use crate::{
    configuration::active::ConfigStore,
    node::{CutoverCheck, NodeHandle},
};
use baton_cluster::{command::GateRole, ids::GroupId};
use baton_host::{address_book, clock, repeats::LogThrottle};
use baton_kernel::{Interface, Kernel, Tables, interfaces::Interfaces};
use baton_netlink::{
    address::host_prefix,
    link::Link,
    watch::{self, Watch},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The most moves of backplane links that wait. The gate watch reports further ones again later.
const MOVED_LINKS_MAX: usize = 64;

/// What the monitor shares with the datapath.
#[derive(Debug)]
pub struct Links {
    /// Snapshots share this state, so it is copied before a change.
    pub network: Arc<NetworkState>,
    pub steering: Steering,
    /// The interface name of each backplane link.
    pub backplane: Vec<String>,
}

pub struct NetworkMonitor {
    watch: Watch,
    links: Rc<RefCell<Links>>,
    gate_watch: Arc<GateWatch>,
    /// Backplane links, by number, that the gate watch has found on another interface.
    moved_links: mpsc::Receiver<(usize, Interface)>,
    store: ConfigStore,
    tables: Arc<Tables>,
    node: NodeHandle,
}

impl NetworkMonitor {
    /// Subscribes to changes, reads the current state, and starts the gate watch.
    pub fn open(
        store: &ConfigStore,
        interfaces: &Interfaces,
        kernel: &Arc<Kernel>,
        node: &NodeHandle,
        is_in_cutover: CutoverCheck,
    ) -> anyhow::Result<Self> {
        let (config, watch) = (store.config(), Watch::open()?);
        let network = Arc::new(NetworkState::new(&config, kernel.gated_interfaces().as_deref(), &watch));
        let addresses = config.me().into_iter().flat_map(|me| &me.links).map(|link| link.address);
        let backplane = addresses.zip(interfaces.links.iter().cloned()).collect();
        let (moves, moved_links) = mpsc::channel(MOVED_LINKS_MAX);
        let gate_watch = Arc::new(GateWatch::start(Arc::clone(kernel), backplane, store.clone(), node.clone(), moves)?);
        let backplane: Vec<String> = interfaces.links.iter().map(|interface| interface.name.clone()).collect();
        let can_steer = kernel.acknowledges_heartbeats() && !interfaces.client_interfaces.is_empty();
        let forwarder =
            can_steer.then(|| Forwarder::start(&config, kernel.tables(), node.clone(), is_in_cutover)).transpose()?;
        let mut steering = Steering::new(config.this.id, forwarder);
        steering.configure(&config, &network, &backplane);
        let links = Rc::new(RefCell::new(Links { network, steering, backplane }));
        Ok(Self {
            watch,
            links,
            gate_watch,
            moved_links,
            store: store.clone(),
            tables: kernel.tables(),
            node: node.clone(),
        })
    }

    pub fn links(&self) -> Rc<RefCell<Links>> {
        Rc::clone(&self.links)
    }

    pub fn gate_watch(&self) -> Arc<GateWatch> {
        Arc::clone(&self.gate_watch)
    }

    pub async fn run(mut self) {
        let (mut throttle, mut configs) = (LogThrottle::new(), self.store.subscribe());
        let mut addresses = address_book::subscribe();
        // Interfaces and addresses may have changed between attaching the programs and subscribing.
        self.reconfigure();
        loop {
            tokio::select! {
                biased;
                Ok(()) = configs.changed() => self.reconfigure(),
                Ok(()) = addresses.changed() => self.reconfigure(),
                event = self.watch.next() => match event {
                    Ok(event) => self.apply(event),
                    Err(error) => {
                        if throttle.is_due(clock::now(), error.to_string()) {
                            error!(%error, "cannot monitor network changes; retrying");
                        }
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                },
                Some((link, interface)) = self.moved_links.recv() => self.move_link(link, interface),
            }
        }
    }

    fn reconfigure(&self) {
        let Links { network, steering, backplane } = &mut *self.links.borrow_mut();
        Arc::make_mut(network).configure(&self.store.config());
        steering.configure(&self.store.config(), network, backplane);
        self.gate_watch.interfaces_changed();
    }

    fn apply(&self, event: watch::Event) {
        let Links { network, steering, backplane } = &mut *self.links.borrow_mut();
        if network.changes_interfaces(&event) {
            self.gate_watch.interfaces_changed();
        }
        for (interface, up) in Arc::make_mut(network).apply(&event) {
            info!(%interface, up, "interface state changed");
        }
        if let watch::Event::Link { now, .. } = &event
            && let Some(mac) = now.mac
        {
            self.tables.steering().set_client_mac(now.index, mac.0);
        }
        let is_used = |link: &Link| {
            backplane.iter().any(|name| link.has_name(name))
                || network.client_interfaces().any(|(it, _)| link.has_name(it))
        };
        if matches!(&event, watch::Event::Link { now, .. } if is_used(now)) || network.changes_interfaces(&event) {
            steering.configure(&self.store.config(), network, backplane);
        }
        let is_served = |group: &GroupId| {
            let slot = self.store.active().slots.of(group);
            slot.is_some_and(|slot| matches!(self.tables.gates().state(slot).1, GateRole::Owner { .. }))
        };
        let concerns_resources = network.concerns_resources(&event, is_served);
        // A change of owner adds and removes thousands of VIPs, which concerns neither the core nor the
        // probes.
        let is_expected = match &event {
            watch::Event::Address(address) => address.prefix == host_prefix(address.ip),
            watch::Event::AddressRemoved(_) => !concerns_resources,
            _ => false,
        };
        if !is_expected || network.changes_own_addresses(&event) {
            self.node.network_changed();
        }
        if concerns_resources {
            self.node.send_network_event(event);
        }
    }

    fn move_link(&self, number: usize, interface: Interface) {
        let Links { network, steering, backplane } = &mut *self.links.borrow_mut();
        if let Some(name) = backplane.get_mut(number) {
            *name = interface.name;
        }
        steering.configure(&self.store.config(), network, backplane);
        self.node.wake();
    }
}
