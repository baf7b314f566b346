//! Accepts `baton cutover`, and describes the trial or the cutover for the status.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, bail, ensure};
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::Migration;
use baton_api::status::StatusReport;
use baton_cluster::ids::{GroupId, VoterId};
use baton_config::Config;
use baton_migration::{
    MigrationStatus, Order, Report, history,
    progress::Side,
    readiness::{Blocker, Code, Plan, Situation},
};
use baton_serving::node::in_time;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(15);

impl Migration {
    /// Checks all members, and begins the attempt unless the order is a dry run.
    pub async fn begin(&self, order: &Order) -> Result<Plan> {
        ensure!(self.is_node(), "it is an arbiter; run this command on a node");
        let before = self.progress();
        if before.attempt.number >= order.number {
            return Ok(Plan { progress: before, blockers: Vec::new() });
        }
        let config = self.config();
        let ask = async |peer| (peer, timeout(SURVEY_TIMEOUT, self.ask(peer, true)).await);
        let (answers, ()) = join(join_all(config.peers().map(|peer| ask(peer.id))), self.survey()).await;
        let mut reports = self.all_reports();
        for (peer, answer) in answers {
            if !matches!(answer, Ok(Ok(()))) {
                reports.remove(&peer);
            }
        }
        let status = in_time(self.agent.reports.status()).await??;
        let Plan { progress, blockers } = self.plan(&config, &reports, &status, order);
        if blockers.iter().any(|blocker| !(order.force && blocker.can_force)) {
            let list: Vec<&str> = blockers.iter().map(|blocker| &*blocker.text).collect();
            let hint = if blockers.iter().all(|it| it.can_force) { "\nTo continue anyway, add `--force`" } else { "" };
            bail!(
                "the {} is refused, and nothing was changed:\n- {}{hint}",
                order.target.operation(),
                list.join("\n- ")
            );
        }
        if !order.dry_run {
            self.replace_progress(&before, progress.clone()).await?;
            ensure!(
                self.progress().attempt.number >= order.number,
                "the previous attempt has just continued; try again"
            );
            self.news.notify_one();
        }
        Ok(Plan { progress, blockers })
    }

    fn plan(&self, config: &Config, reports: &BTreeMap<VoterId, Report>, status: &StatusReport, order: &Order) -> Plan {
        let mut owners = BTreeMap::new();
        for group in &status.groups {
            let owner = group.owner.as_ref().and_then(|name| config.shared.voter_named(name));
            owners.extend(owner.map(|owner| (GroupId::new(&group.name), owner.id)));
        }
        let mut plan =
            Situation { old_daemon: self.old_daemon, config: config.as_written(), reports, owners }.plan(order);
        if order.target == Side::OldDaemon {
            let moving = status.groups.iter().filter(|it| it.moving_to.is_some() || it.draining_on.is_some());
            let describe = |name| format!("{name} is moving, or its connections are draining; wait for that");
            plan.blockers.extend(moving.map(|group| Blocker::unless_forced(Code::GroupMoving, describe(&group.name))));
        } else if reports.len() == config.shared.voters.len() {
            plan.blockers.extend(cluster_blockers(config, status, &plan.progress.attempt.owners));
        }
        plan
    }

    pub fn status(&self, status: &StatusReport) -> MigrationStatus {
        let config = self.config();
        let progress = self.progress();
        let name = |member: &VoterId| config.shared.name_of(*member).to_string();
        let all = self.all_reports();
        let unfinished = config.peers().filter(|peer| !self.has_finished(peer.id, &progress));
        let mut probes: Vec<String> = all.values().flat_map(|report| report.probes.clone()).collect();
        probes.sort();
        probes.dedup();
        let mut migration = MigrationStatus {
            old_daemon: self.old_daemon,
            trial: config.is_trial(),
            unfinished: unfinished.map(|peer| name(&peer.id)).collect(),
            probes,
            progress,
            blockers: Vec::new(),
            holders: BTreeMap::new(),
            since_wall_ns: 0,
            events: Vec::new(),
        };
        if !migration.trial {
            return migration;
        }
        let current = self.current_reports();
        let order = Order { number: 0, target: Side::Baton, owners: BTreeMap::new(), force: false, dry_run: true };
        migration.blockers = self.plan(&config, &current, status, &order).blockers;
        for (member, report) in &current {
            for group in &report.held {
                migration.holders.entry(group.to_string()).or_default().push(name(member));
            }
        }
        migration.since_wall_ns = self.known().journal.since;
        migration.events =
            history::events(&all.iter().map(|(member, report)| (name(member), &report.journal)).collect());
        migration
    }
}

/// Returns why Baton could not keep the groups on their owners, or could not fail over afterward.
fn cluster_blockers(config: &Config, status: &StatusReport, owners: &BTreeMap<GroupId, VoterId>) -> Vec<Blocker> {
    if !status.quorum {
        return vec![Blocker::new(Code::NoQuorum, "the cluster has no quorum")];
    }
    let mut blockers = Vec::new();
    for member in status.voters.iter().filter(|member| member.same_configuration == Some(false)) {
        blockers.push(Blocker::new(
            Code::ConfigurationDiffers,
            format!("{} has another configuration; run `baton config apply`", member.name),
        ));
    }
    for (name, owner) in owners {
        let Some(group) = status.group(&name.0) else { continue };
        let owner = config.shared.name_of(*owner);
        if status.stopped || status.maintenance || group.stopped || group.maintenance {
            blockers.push(Blocker::new(
                Code::GroupStopped,
                format!("{name} is stopped or in maintenance; see `baton explain {name}`"),
            ));
        } else if let Some(obstacle) = group.obstacles.get(&*owner).and_then(|obstacles| obstacles.first()) {
            blockers.push(Blocker::new(
                Code::OwnerIneligible,
                format!("{name} could not stay on {owner}, because {obstacle}"),
            ));
        }
    }
    blockers.extend(status.risks.iter().map(|risk| Blocker::unless_forced(Code::Risk, risk.to_string())));
    blockers
}
