//! Gives each task worker of [`baton_host::workers::ALL`] its work.

use std::{future::pending, sync::Arc};

use tokio::sync::mpsc;

use super::threads::Tasks;
use crate::{
    admin::AdminService,
    observe::{alerts, event_exchange::EventExchange, reporter::Reporter, web},
};
use baton_api::control::ControlSocket;
use baton_cluster::{health::catalog, ids::VoterId};
use baton_host::{causes::causes, workers};
use baton_resources::fencing::device::{Heartbeats, PowerControl};
use baton_serving::{
    fencing::{
        device_tests::{self, DeviceTests},
        power_on::PowerOn,
    },
    health::{findings, local, rival, weighted_checks},
    member_calls::{self, RolloutMessage},
    network::{netconsole, ports, route_guard},
    notify::Notifications,
    peer_message::EventMessage,
};

pub struct Wiring {
    service: Arc<AdminService>,
    pub tasks: Tasks,
}

impl Wiring {
    pub fn new(service: Arc<AdminService>) -> Self {
        Self { service, tasks: Tasks::default() }
    }

    fn add(&mut self, worker: &'static workers::Worker, mut work: impl AsyncFnMut(Arc<AdminService>) + Send + 'static) {
        let service = Arc::clone(&self.service);
        self.tasks.add(worker, async move || work(Arc::clone(&service)).await);
    }

    pub fn serving(&mut self, notifications: &Arc<Notifications>) {
        self.add(&workers::ROUTE_GUARD, async |it| {
            route_guard::run(it.store.clone(), it.node.clone(), it.health.clone()).await
        });
        self.add(&workers::WEIGHTED_CHECKS, async |it| weighted_checks::run(it.store.clone(), it.node.clone()).await);
        self.add(&workers::FINDINGS, async |it| findings::publish(&it.node, &it.health).await);
        self.add(&workers::MACHINE, async |it| local::monitor(it.health.clone(), it.store.clone()).await);
        self.add(&workers::PORTS, async |it| ports::watch(it.node.clone()).await);
        self.add(&workers::ROUTERS, async |it| it.routers.clone().run().await);
        self.add(&workers::NETCONSOLE, async |it| netconsole::listen(it.store.config(), it.node.clone()).await);
        let scripts = Arc::clone(notifications);
        self.add(&workers::RIVAL, async move |it| {
            rival::watch(it.store.clone(), it.health.clone(), &scripts.rival_exited).await
        });
        let scripts = Arc::clone(notifications);
        self.add(&workers::NOTIFY, async move |it| {
            let is_in_cutover = || it.rollouts.migration.as_ref().is_some_and(|migration| migration.is_in_progress());
            scripts.run(&it.store, &it.node, &is_in_cutover).await;
        });
    }

    pub fn fencing(&mut self, power: PowerControl, heartbeats: Heartbeats, tests: Arc<DeviceTests>) {
        let tested = power.clone();
        self.add(&workers::FENCE_TESTS, async move |it| {
            device_tests::run(it.store.config(), tested.clone(), tests.clone(), it.node.clone()).await
        });
        self.add(&workers::POWER_ON, async move |it| {
            PowerOn::new(it.store.config(), power.clone(), heartbeats.clone(), it.health.clone(), it.node.clone())
                .run()
                .await
        });
    }

    /// Must be called in the main thread's runtime.
    pub fn operations(&mut self, mut requests: mpsc::Receiver<(VoterId, RolloutMessage)>) -> anyhow::Result<()> {
        let config = self.service.store.config();
        let mut control = ControlSocket::bind(&config.socket())?;
        if let Some(Err(error)) = config.this.status_group.as_ref().map(|group| control.allow_read_access(group)) {
            let text = format!("only root can read the status: {}", causes(&error));
            self.service.health.set(&catalog::STATUS_GROUP, Some(text));
        }
        self.add(&workers::CONTROL, async move |it| control.serve(it).await);
        self.add(&workers::REQUESTS, async move |it| {
            member_calls::serve(&it.node, it.rollouts.clone(), &mut requests).await
        });
        self.add(&workers::ROLLOUTS, async |it| it.rollouts.clone().drive(it).await);
        self.add(&workers::WITHHELD_VIPS, async |it| it.rollouts.reconfigurer.release_withheld_vips().await);
        self.add(&workers::MANAGED_FILES, async |it| it.rollouts.clone().watch_drift().await);
        self.add(&workers::SECRET_FILES, async |it| it.rollouts.clone().watch_secret_files(it.health.clone()).await);
        self.add(&workers::MIGRATION, async |it| match it.rollouts.migration.clone() {
            Some(migration) => migration.run().await,
            None => pending().await,
        });
        Ok(())
    }

    pub fn reporting(
        &mut self,
        mut reporter: Reporter,
        events: Arc<EventExchange>,
        mut messages: mpsc::Receiver<(VoterId, EventMessage)>,
    ) {
        self.add(&workers::STATUS, async move |_| reporter.run().await);
        self.add(&workers::EVENTS, async move |_| events.serve(&mut messages).await);
        self.add(&workers::ALERTS, alerts::run);
        self.add(&workers::HTTP, web::serve);
    }
}
