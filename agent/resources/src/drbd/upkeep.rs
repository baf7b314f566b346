//! Looks after a resource on every node of its group: brings it up from its configuration, connects it again, and notices what
//! happens to it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use super::{
    DRBDADM, FROZEN_AT_STOP_MAX, Shared, Trouble,
    fitness::{SplitBrain, lacks, unfit},
    lock, role,
};
use crate::{Notifier, What, blocking_calls};
use baton_host::process::Ended;
use baton_netlink::drbd::{
    DrbdError, Watch,
    state::{Resource, Role},
    watch::Event,
};

/// Without news it is looked at so often, and what it lacks is asked for so often at most: a peer may refuse each time.
const EVERY: Duration = Duration::from_secs(5);
/// What lacks for so long is asked for: who has just ended its connection and takes over has better things to do.
const LACKS_FOR: Duration = Duration::from_secs(2);
/// One change comes as several notifications: so long others are waited for.
const BURST: Duration = Duration::from_millis(10);
/// Between two looks whether writes are still frozen.
const FROZEN_AGAIN: Duration = Duration::from_millis(100);
/// How long `drbdadm` may take.
pub(super) const ADJUST_LIMIT: Duration = Duration::from_secs(60);
/// How long a call may take that does not wait for a peer.
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// In the kernel's words: both sides have writes that the other lacks, and no policy says what to do.
const SPLIT_BRAIN: &str = "split-brain";

/// Looks after a resource for ever.
pub(super) async fn run(shared: Arc<Shared>, notifier: Notifier) {
    let mut watch = None;
    let mut asked = Instant::now();
    let mut lacks_since = None;
    loop {
        // The module may come with the resource.
        if watch.is_none() {
            watch = Watch::open().ok();
        }
        let answered = shared.look().await.is_ok();
        if answered {
            shared.tell(&notifier);
        }
        let (lacks, leaving) = shared.wants();
        let lacks = lacks && answered;
        lacks_since = if lacks { lacks_since.or(Some(Instant::now())) } else { None };
        if leaving {
            shared.unfreeze().await;
        } else if lacks_since.is_some_and(|since| since.elapsed() >= LACKS_FOR) && asked.elapsed() >= EVERY {
            shared.adjust().await;
            asked = Instant::now();
        }
        let Some(events) = &mut watch else {
            sleep(EVERY).await;
            continue;
        };
        let mut limit = if lacks { LACKS_FOR } else { EVERY };
        while let Ok(event) = timeout(limit, events.next()).await {
            match event {
                Ok(Event::Handler { resource, handler }) if resource == shared.side.name && handler == SPLIT_BRAIN => {
                    shared.split_brain();
                }
                Ok(Event::Handler { resource, .. } | Event::Changed(resource) | Event::Disk(resource))
                    if resource != shared.side.name =>
                {
                    continue;
                }
                // A disk that is lost misses writes from now on: that is written down before anything else happens.
                Ok(Event::Disk(_)) => break,
                Ok(_) => {}
                Err(error) => {
                    warn!(resource = shared.label, %error, "cannot watch DRBD events; retrying");
                    watch = None;
                    break;
                }
            }
            limit = BURST;
        }
    }
}

impl Shared {
    /// What the kernel says of it now. Without an answer what was known stays, and the error says that it is from before.
    pub(super) async fn look(&self) -> Result<Option<Resource>, Trouble<DrbdError>> {
        let side = Arc::clone(&self.side);
        let until = blocking_calls::limit(CALL_LIMIT.min(self.common.timeouts.monitor));
        let looked = match self.call("the state query", until, move |drbd| side.look(drbd)).await {
            Err(trouble) if trouble.is_missing() => {
                self.side.follow(None);
                Ok(None)
            }
            looked => looked,
        };
        let mut seen = lock(&self.seen);
        match &looked {
            Ok(resource) => (seen.resource, seen.silent_since) = (resource.clone(), None),
            Err(_) => seen.silent_since = seen.silent_since.or(Some(Instant::now())),
        }
        if seen.resource.as_ref().is_some_and(Resource::connected) {
            // Whoever chose a side has done it.
            seen.split = None;
        }
        let frozen = seen.resource.as_ref().is_some_and(|r| r.role == Role::Primary && r.suspended.any());
        seen.frozen_since = if frozen { seen.frozen_since.or(Some(Instant::now())) } else { None };
        looked
    }

    /// Whether it lacks what its configuration says; and whether writes are frozen that stand in the way of a stop.
    pub(super) fn wants(&self) -> (bool, bool) {
        let seen = lock(&self.seen);
        let lacks = !seen.severed && !seen.left_alone && lacks(seen.resource.as_ref(), seen.split, seen.leaving);
        (lacks, seen.leaving && seen.frozen_since.is_some())
    }

    /// Has DRBD's own program make what the configuration says. Its reason is in the log when it fails.
    pub(super) async fn adjust(&self) -> bool {
        let _one_at_a_time = self.adjusts.lock().await;
        let words = [DRBDADM, "adjust", &self.side.name].map(str::to_owned).to_vec();
        let why = match timeout(ADJUST_LIMIT, self.drbdadm.call(words, Vec::new())).await {
            Ok(Ok(answer)) if answer.ended == Ended::Code(0) => {
                info!(resource = self.label, drbd_resource = self.side.name, "drbdadm adjust succeeded");
                lock(&self.seen).adjusting = None;
                return true;
            }
            Ok(Ok(answer)) => answer.words(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {ADJUST_LIMIT:?}"),
        };
        let told = &mut lock(&self.seen).adjusting;
        if told.as_ref() != Some(&why) {
            error!(
                resource = self.label,
                drbd_resource = self.side.name,
                error = why,
                "drbdadm adjust failed; retrying"
            );
            *told = Some(why);
        }
        false
    }

    /// Ends with errors what waits for frozen writes, if they stay frozen.
    pub(super) async fn unfreeze(&self) {
        loop {
            // Without an answer they are still frozen, as far as anybody knows.
            drop(self.look().await);
            match lock(&self.seen).frozen_since {
                None => return,
                Some(since) if since.elapsed() >= FROZEN_AT_STOP_MAX => break,
                Some(_) => {}
            }
            sleep(FROZEN_AGAIN).await;
        }
        let (side, until) = (Arc::clone(&self.side), std::time::Instant::now() + CALL_LIMIT);
        let cut = move |drbd: &mut baton_netlink::drbd::Drbd| role::cut_off(drbd, &side, until);
        if let Err(error) = self.call("the disk detach", Instant::now() + CALL_LIMIT, cut).await {
            error!(
                resource = self.label,
                %error,
                "cannot abort suspended DRBD writes; processes waiting for them will hang"
            );
        }
    }

    fn split_brain(&self) {
        let mut seen = lock(&self.seen);
        let served = seen.resource.as_ref().is_some_and(|r| r.role == Role::Primary);
        seen.split = Some(SplitBrain { served });
        error!(
            resource = self.label,
            primary = served,
            "DRBD split brain detected; the replicas stay disconnected and no data is discarded"
        );
    }

    /// Tells the agent what changed for the group.
    fn tell(&self, notifier: &Notifier) {
        let mut seen = lock(&self.seen);
        if seen.wanted && seen.resource.as_ref().is_none_or(|r| r.role != Role::Primary) {
            seen.wanted = false;
            let status = "demoted to secondary outside Baton".to_owned();
            notifier.tell(self.common.event(What::Died { status, release: false }));
        }
        let ill = unfit(&self.side, seen.resource.as_ref(), seen.split).map(|unfit| unfit.cause);
        if seen.ill != ill {
            notifier.tell(self.common.event(ill.clone().map_or(What::Well, What::Ill)));
            seen.ill = ill;
        }
    }
}
