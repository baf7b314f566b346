//! Inspects this machine for a cutover or a rollback, without changing it.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use tokio::time::sleep;

use super::{Migration, network};
use baton_host::tasks::spawn_blocking;
use baton_migration::{
    Survey,
    readiness::{Blocker, Code},
};
use baton_resources::requirements;

const INTERVAL: Duration = Duration::from_secs(5);

impl Migration {
    pub(super) async fn repeat_survey(self: Arc<Self>) {
        loop {
            self.survey().await;
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn survey(&self) {
        if !self.is_node() {
            return;
        }
        let failed = |error| Survey {
            blockers: vec![Blocker::new(Code::CannotInspect, format!("{error:#}"))],
            ..Survey::default()
        };
        let survey = self.try_survey().await.unwrap_or_else(failed);
        self.known().survey = survey;
    }

    async fn try_survey(&self) -> Result<Survey> {
        let config = self.config();
        self.known().held = network::held_groups(&config)?;
        let mut survey = self.survey_old_daemon(&config).await?;
        // Without the list, only the usual ports are probed.
        survey.listeners = baton_probe::listeners(&config).unwrap_or_default();
        // This may run resource agents, so a good result is kept. The first step of a cutover checks again.
        if config.is_trial() && self.known().checked_digest != Some(config.digest) {
            let complete = config.without_trial();
            let missing = spawn_blocking(move || requirements::missing(&complete)).await?;
            if missing.is_empty() {
                self.known().checked_digest = Some(config.digest);
            }
            survey.blockers.extend(missing.into_iter().map(|text| Blocker::new(Code::RequirementMissing, text)));
        }
        Ok(survey)
    }
}
