//! Exchanges reports with the other members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Result, bail};
use tokio::time::{Instant, timeout};

use super::Migration;
use baton_cluster::ids::VoterId;
use baton_host::clock;
use baton_migration::{
    Report,
    progress::{Progress, Side},
};
use baton_rollout::protocol::{MemberReply, MemberRequest};

const TRIAL_INTERVAL: Duration = Duration::from_secs(1);
const CUTOVER_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of an exchange without a survey.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A member is lost after this time without a report, or after the longer one if its heartbeats arrive. An
/// agent that restarts in place sends only heartbeats.
const LOST_AFTER: Duration = Duration::from_secs(3);
const HUNG_AFTER: Duration = Duration::from_secs(20);

pub(super) struct Heard {
    pub report: Report,
    at: Instant,
}

impl Migration {
    /// Responds to another member.
    pub async fn exchange(&self, from: VoterId, report: Option<Box<Report>>, survey: bool) -> Box<Report> {
        if let Some(report) = report {
            self.store_report(from, *report);
            if survey {
                self.survey().await;
            }
        }
        Box::new(self.own_report())
    }

    /// Sends nothing once both members have finished the cutover, and know that of each other.
    pub(super) async fn stay_in_contact(self: Arc<Self>, peer: VoterId) {
        let mut changes = self.record.subscribe();
        // A member that has long finished does not ask, and would take a new machine for unfinished forever.
        let mut sent = None;
        loop {
            let progress = changes.borrow_and_update().progress.clone();
            let is_over = !self.config().is_trial() && progress.is_finished() && self.has_finished(peer, &progress);
            if !is_over || sent.as_ref() != Some(&progress) {
                // The member counts as lost if this keeps failing.
                if let Ok(Ok(())) = timeout(TIMEOUT, self.ask(peer, false)).await {
                    sent = Some(progress.clone());
                }
                let interval = if progress.is_finished() { TRIAL_INTERVAL } else { CUTOVER_INTERVAL };
                timeout(interval, changes.changed()).await.ok();
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn ask(&self, peer: VoterId, survey: bool) -> Result<()> {
        let report = self.is_node().then(|| Box::new(self.own_report()));
        let reply = self.agent.node.exchange.call_privileged(peer, MemberRequest::Migration { report, survey }).await?;
        let MemberReply::Migration(report) = reply else { bail!("its reply is not a report") };
        self.store_report(peer, *report);
        Ok(())
    }

    fn store_report(&self, from: VoterId, mut report: Report) {
        report.journal.adjust_to(clock::wall());
        self.known().peers.insert(from, Heard { report, at: Instant::now() });
        self.news.notify_one();
    }

    fn own_report(&self) -> Report {
        let record = self.record();
        let known = self.known();
        let mut journal = known.journal.clone();
        journal.until = clock::wall();
        let probes = record.probes.iter().map(ToString::to_string).collect();
        Report { progress: record.progress, survey: known.survey.clone(), journal, held: known.held.clone(), probes }
    }

    /// Returns the last report of each member, including this one.
    pub(super) fn all_reports(&self) -> BTreeMap<VoterId, Report> {
        let own = (self.config().this.id, self.own_report());
        self.known().peers.iter().map(|(id, heard)| (*id, heard.report.clone())).chain([own]).collect()
    }

    /// Like [`Self::all_reports`], without the members that are lost.
    pub(super) fn current_reports(&self) -> BTreeMap<VoterId, Report> {
        let mut reports = self.all_reports();
        reports.retain(|member, _| !self.is_lost(*member, None));
        reports
    }

    pub(super) fn has_finished(&self, peer: VoterId, own: &Progress) -> bool {
        let steps = own.attempt.target.steps().len();
        self.known().peers.get(&peer).is_some_and(|heard| heard.report.progress.has_done(&own.attempt, steps))
    }

    /// Whether this member or another is known to be in a cutover, such as a new machine that has missed it.
    pub fn is_in_progress_anywhere(&self) -> bool {
        let own = self.progress();
        let heard = Vec::from_iter(self.known().peers.keys().copied());
        !own.is_finished() || heard.into_iter().any(|peer| !self.has_finished(peer, &own) && !self.is_lost(peer, None))
    }

    /// Whether this member runs as a trial although the others may have cut over.
    pub(super) fn may_have_missed_cutover(&self) -> bool {
        let own = self.progress();
        let known = self.known();
        let serves = |other: &Progress| {
            other.is_finished() && other.attempt.target == Side::Baton && other.attempt.rank() >= own.attempt.rank()
        };
        self.config().is_trial()
            && (known.peers.is_empty() || known.peers.values().any(|heard| serves(&heard.report.progress)))
    }

    pub(super) fn has_heartbeats(&self, peer: VoterId) -> bool {
        self.agent.node.latest().is_none_or(|snapshot| snapshot.receives_heartbeats(peer))
    }

    /// The silence counts from `expected_since` at the earliest.
    pub(super) fn is_lost(&self, peer: VoterId, expected_since: Option<Instant>) -> bool {
        let heard_at = self.known().peers.get(&peer).map(|heard| heard.at);
        let limit = if self.has_heartbeats(peer) { HUNG_AFTER } else { LOST_AFTER };
        heard_at.max(expected_since).is_some_and(|since| since.elapsed() >= limit)
    }
}
