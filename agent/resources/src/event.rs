//! What a resource reports by itself, at the moment it happens.

use std::{fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;

use super::{check::CheckState, ocf::peers::Memory};
use baton_cluster::{
    ids::GroupId,
    storage_questions::{Ask, AskRefused},
};

/// How long a claim waits when too many are under way.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Something happened to a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceEvent {
    /// The resource's group.
    pub group: GroupId,
    /// The resource's name.
    pub resource: String,
    /// What happened.
    pub what: What,
}

/// What happened to a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// Its process ended without being asked to.
    Died {
        /// How it ended, as far as the kernel tells: "killed by signal 9".
        status: String,
        /// Whether an owner shall give the group up at once; otherwise it is restarted in place, and [`What::Restarted`] or
        /// another [`What::Died`] follows.
        release: bool,
    },
    /// It runs again, after it had died.
    Restarted,
    /// Something is wrong with it that does not count as a failure; the text says what.
    Ill(String),
    /// It is well again, after it was ill.
    Well,
    /// Something needs an operator's attention until this is reported with `None`.
    Warning(Option<String>),
    /// The state of a health check has changed.
    Checked(CheckState),
}

/// Where a resource reports to, and asks the log. It is called from the resource's own threads, so it must hand the event on and not
/// work on it.
#[derive(Clone)]
pub struct Notifier {
    tell: Arc<dyn Fn(ResourceEvent) + Send + Sync>,
    ask: Arc<AskLog>,
    memory: Option<Memory>,
}

type AskLog = dyn Fn(GroupId, Ask) -> BoxFuture<'static, Result<(), AskRefused>> + Send + Sync;

impl Notifier {
    /// Reports to a function. Whoever asks the log is refused.
    pub fn new(tell: impl Fn(ResourceEvent) + Send + Sync + 'static) -> Self {
        let ask = |group, _| -> BoxFuture<'static, _> { Box::pin(std::future::ready(Err(AskRefused::NotHere(group)))) };
        Self { tell: Arc::new(tell), ask: Arc::new(ask), memory: None }
    }

    /// The same, with a way to the log.
    #[must_use]
    pub fn asking(
        self,
        ask: impl Fn(GroupId, Ask) -> BoxFuture<'static, Result<(), AskRefused>> + Send + Sync + 'static,
    ) -> Self {
        Self { ask: Arc::new(ask), ..self }
    }

    /// The same, with a way to what the cluster remembers for OCF agents.
    #[must_use]
    pub fn remembering(self, memory: Memory) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// The same; `observe` sees each event before it is handed on.
    #[must_use]
    pub fn observed_by(&self, observe: impl Fn(&ResourceEvent) + Send + Sync + 'static) -> Self {
        let tell = Arc::clone(&self.tell);
        let tell = Arc::new(move |event| {
            observe(&event);
            tell(event);
        });
        Self { tell, ..self.clone() }
    }

    /// The way to that, if there is one.
    pub fn memory(&self) -> Option<Memory> {
        self.memory.clone()
    }

    /// Report an event.
    pub fn tell(&self, event: ResourceEvent) {
        (self.tell)(event);
    }

    /// Tells the log what a client of a resource's storage is known by, and waits until it has it: only then may the client write.
    /// Without a majority it asks on, until the start's time is over and the future is dropped.
    ///
    /// # Errors
    /// The group is another node's by now: the client must not write.
    pub async fn claim(&self, group: &GroupId, resource: &str, client: &str) -> Result<(), AskRefused> {
        loop {
            let ask = Ask::Claim { resource: resource.to_owned(), client: client.to_owned() };
            match (self.ask)(group.clone(), ask).await {
                Err(AskRefused::Late) => {}
                Err(AskRefused::Busy) => tokio::time::sleep(BUSY_PAUSE).await,
                answer => return answer,
            }
        }
    }
}

impl fmt::Debug for Notifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Notifier")
    }
}
