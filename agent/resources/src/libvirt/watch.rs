//! How a guest fares that runs: its process tells of its end, and libvirt of all else.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tracing::{error, warn};

use super::{
    ANSWER_LIMIT, LAST_WORDS_LIMIT, LOOK_AGAIN, NOTICE_LIMIT, ask, called,
    domain::Domain,
    events,
    virsh::{MIGRATED, State},
};
use crate::{Notifier, What};
use baton_config::kinds::Guest;

/// A libvirt that does not answer is asked again after this at the latest.
const SILENT_MAX: Duration = Duration::from_secs(10);

impl Domain {
    /// Tells when the guest has ended without being asked to.
    pub(super) async fn watch(self: Arc<Self>, notifier: Notifier) {
        let Some(running) = self.known() else { return };
        let died = |status: String| {
            notifier.tell(self.common.event(What::Died { status: status.clone(), release: false }));
            error!(resource = self.common.name(), status, "guest failed");
        };
        let news = events::follow(&running.guest);
        let (mut suspended, mut pause) = (false, None);
        loop {
            let question = async {
                heard(&news, pause).await;
                ask(&running.guest, ANSWER_LIMIT).await
            };
            tokio::select! {
                ended = running.qemu.gone() => match ended {
                    Ok(()) => break,
                    // Monitors notice its end.
                    Err(error) => return error!(resource = self.common.name(), %error, "cannot watch the guest"),
                },
                state = question => {
                    pause = state.is_err().then(|| longer(pause));
                    match state {
                        Ok(State::Failed(state)) => return died(called(&state)),
                        Ok(State::Paused(state)) if !suspended => {
                            suspended = true;
                            let why = format!("{}; run `virsh resume {}`", called(&state), running.guest.domain);
                            notifier.tell(self.common.event(What::Ill(why)));
                        }
                        Ok(State::Running) if std::mem::take(&mut suspended) => {
                            notifier.tell(self.common.event(What::Well));
                        }
                        _ => {}
                    }
                }
            }
        }
        let status = match reason(&running.guest).await.as_deref() {
            Some(MIGRATED) => {
                if let Err(error) = self.left() {
                    warn!(
                        resource = self.common.name(),
                        %error,
                        "cannot record that the guest migrated away; it may be started here after an agent restart"
                    );
                }
                "the guest was migrated outside Baton to another machine".to_owned()
            }
            Some("shutdown") => "the guest shut itself down".to_owned(),
            Some(reason) => format!("the QEMU process exited (libvirt reason: {reason})"),
            None => "the QEMU process exited".to_owned(),
        };
        died(status);
    }
}

/// Waits for news; only for so long if what was heard last is not understood yet, because libvirt did not answer.
async fn heard(news: &Notify, pause: Option<Duration>) {
    match pause {
        None => news.notified().await,
        Some(pause) => drop(timeout(pause, news.notified()).await),
    }
}

/// The pause before libvirt is asked again after one more question without an answer. There may be many guests that ask.
fn longer(pause: Option<Duration>) -> Duration {
    pause.map_or(NOTICE_LIMIT, |pause| SILENT_MAX.min(2 * pause))
}

/// Why a guest has ended, if libvirt knows, and says so soon. One silence is no answer: the guest may run elsewhere.
async fn reason(guest: &Guest) -> Option<String> {
    let deadline = Instant::now() + LAST_WORDS_LIMIT;
    while Instant::now() < deadline {
        match ask(guest, deadline.saturating_duration_since(Instant::now())).await {
            Ok(State::Off(reason)) => return Some(reason),
            Ok(State::Unknown) => return None,
            // It has not noticed yet.
            Ok(State::Running | State::Paused(_) | State::Failed(_) | State::Other(_)) | Err(_) => {
                sleep(LOOK_AGAIN).await;
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_libvirt_is_asked_ever_more_seldom() {
        let pauses = std::iter::successors(Some(longer(None)), |pause| Some(longer(Some(*pause))));
        assert_eq!(pauses.take(6).map(|pause| pause.as_secs()).collect::<Vec<_>>(), [1, 2, 4, 8, 10, 10]);
    }
}
