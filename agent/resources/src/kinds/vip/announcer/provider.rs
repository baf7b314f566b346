//! Points an address at this node through a cloud provider's API, by running a command with the
//! argument `assign` or `locate` (docs/how-to/cloud-floating-ips.md).
//!
//! The APIs have no preconditions, so a previous owner's call can take effect after this node's.
//! Only verification detects that, so it is more frequent after a takeover.
//!
//! When the agent dies, the address stays with this node until the next owner assigns it.

use std::{
    fs,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{Announcer, Selection};
use crate::{Operation, ResourceError, ResourceInfo, Work, command_runner::CommandRunner};
use baton_config::{Config, Group, Provider};
use baton_host::{process::ExitReason, tasks::spawn_blocking};
use baton_netlink::{NetlinkError, link::Link};
use baton_types::ids::Epoch;

/// For this long after an assignment, the interval of verifications is at most [`EARLY_INTERVAL`].
const EARLY_PERIOD: Duration = Duration::from_secs(60);
const EARLY_INTERVAL: Duration = Duration::from_secs(2);
/// The pauses before each `locate` after an assignment, which a provider may apply late.
const CONFIRMATION_PAUSES: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];

#[derive(Debug)]
pub struct ProviderAnnouncer {
    name: String,
    client: Arc<Client>,
    assigned_at: Option<Instant>,
    /// The epoch that an earlier agent or configuration had confirmed for the same settings.
    inherited: Option<Epoch>,
}

#[derive(Debug)]
struct Client {
    info: ResourceInfo,
    provider: Provider,
    target: String,
    vips: String,
    runner: CommandRunner,
    /// Whether the address was requested for this node ahead of a planned move.
    is_attracted: AtomicBool,
}

impl Client {
    fn new(config: &Config, group: &Group, provider: &Provider, purpose: &str) -> Self {
        // No resource can have this name.
        let info = ResourceInfo::of_track(config, group, &format!("{purpose}:{}", provider.name));
        Self {
            runner: CommandRunner::new(info.file("log"), info.file("action")),
            info,
            provider: provider.clone(),
            target: provider.targets.get(&config.this.id).cloned().unwrap_or_default(),
            vips: group.addresses().map(|vip| vip.to_string()).collect::<Vec<_>>().join(" "),
            is_attracted: AtomicBool::new(false),
        }
    }

    /// The file that records the confirmed epoch for the next agent.
    fn record_path(&self) -> PathBuf {
        self.info.file("confirmed")
    }

    fn record_prefix(&self) -> String {
        format!("{:?} {} ", self.provider.command, self.target)
    }

    /// Runs one operation, and returns the last line of its output.
    async fn call(&self, operation: &'static str, epoch: Epoch) -> Result<String, ResourceError> {
        let argv = self.provider.command.iter().cloned().chain([operation.to_owned()]).collect();
        let own = [
            ("BATON_GROUP", self.info.group.to_string()),
            ("BATON_NODE", self.info.node.clone()),
            ("BATON_EPOCH", epoch.to_string()),
            ("BATON_TARGET", self.target.clone()),
            ("BATON_VIPS", self.vips.clone()),
        ];
        let environment = self.provider.environment.clone().into_iter().chain(own.map(|(k, v)| (k.to_owned(), v)));
        let limit = Duration::from_nanos(self.provider.timeout_ns);
        let reason = match timeout(limit, self.runner.call(argv, environment.collect())).await {
            Ok(Ok(result)) if result.ended == ExitReason::Code(0) => {
                return Ok(result.output.unwrap_or_default().rsplit(" | ").next().unwrap_or_default().to_owned());
            }
            Ok(Ok(result)) => result.describe(),
            Ok(Err(error)) => format!("cannot run the command ({error})"),
            Err(_) => format!("no response within {limit:?}"),
        };
        Err(self.failed(operation, reason))
    }

    fn failed(&self, operation: &str, reason: String) -> ResourceError {
        self.info.failed(
            Operation::Announce,
            format!("`{operation}`"),
            reason,
            "check the provider's API and credentials",
        )
    }

    async fn is_here(&self, epoch: Epoch) -> Result<bool, ResourceError> {
        match self.call("locate", epoch).await? {
            location if location.is_empty() => Err(self.failed("locate", "the command printed nothing".to_owned())),
            location => Ok(location == self.target),
        }
    }

    async fn assign(self: Arc<Self>, epoch: Epoch) -> Result<(), ResourceError> {
        let path = self.record_path();
        drop(spawn_blocking(move || fs::remove_file(path)).await);
        let has_arrived = self.is_attracted.swap(false, Relaxed) && self.is_here(epoch).await?;
        if !has_arrived {
            self.call("assign", epoch).await?;
        }
        for pause in CONFIRMATION_PAUSES {
            sleep(pause).await;
            if has_arrived || self.is_here(epoch).await? {
                // Without the record, the next agent only assigns the address again.
                drop(
                    spawn_blocking(move || fs::write(self.record_path(), format!("{}{epoch}", self.record_prefix())))
                        .await,
                );
                return Ok(());
            }
        }
        Err(self.failed("assign", format!("the provider does not report the address at {}", self.target)))
    }
}

/// Tests whether this node could take over the address, without moving it.
pub fn check_provider(
    config: &Config,
    group: &Group,
    provider: &Provider,
    epoch: Epoch,
) -> impl Future<Output = Result<(), String>> + use<> {
    let mut client = Client::new(config, group, provider, "provider-check");
    client.provider.environment.insert("BATON_CHECK".to_owned(), "1".to_owned());
    async move { client.is_here(epoch).await.map(drop).map_err(|error| error.to_string()) }
}

impl ProviderAnnouncer {
    pub fn new(config: &Config, group: &Group, provider: &Provider) -> Self {
        let client = Client::new(config, group, provider, "provider");
        let record = fs::read_to_string(client.record_path()).unwrap_or_default();
        let inherited = record.strip_prefix(&client.record_prefix()).and_then(|epoch| epoch.parse().ok());
        Self {
            name: format!("the assignment by provider {}", provider.name),
            client: Arc::new(client),
            assigned_at: None,
            inherited,
        }
    }
}

impl Announcer for ProviderAnnouncer {
    fn name(&self) -> &str {
        &self.name
    }

    fn prepare(&mut self, _interface: &str, _link: Option<&Link>, _vips: &[IpAddr]) -> Result<(), NetlinkError> {
        Ok(())
    }

    fn announce(&mut self, epoch: Epoch, _selection: Selection<'_>) -> Work<'static, ()> {
        self.assigned_at = Some(Instant::now());
        // A reload must not make a served group depend on the API.
        if self.inherited.take() == Some(epoch) {
            return Work::ok(());
        }
        Work::pending(Arc::clone(&self.client).assign(epoch))
    }

    fn attract(&mut self, epoch: Epoch) -> Work<'static, ()> {
        let client = Arc::clone(&self.client);
        // The call is dropped if the traffic arrives before the response.
        client.is_attracted.store(true, Relaxed);
        Work::pending(async move { client.call("assign", epoch).await.map(drop) })
    }

    /// A release could take effect after the next owner's assignment, so there is none.
    fn withdraw(&mut self) -> Work<'static, ()> {
        self.client.is_attracted.store(false, Relaxed);
        Work::ok(())
    }

    fn verify(&mut self, epoch: Epoch) -> Work<'static, bool> {
        let client = Arc::clone(&self.client);
        Work::pending(async move { client.is_here(epoch).await })
    }

    fn verify_interval(&self) -> Option<Duration> {
        let interval = Duration::from_nanos(self.client.provider.verify_interval_ns);
        let is_early = self.assigned_at.is_some_and(|at| at.elapsed() < EARLY_PERIOD);
        Some(if is_early { interval.min(EARLY_INTERVAL) } else { interval })
    }
}
