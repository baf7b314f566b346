use super::{
    AgentConfiguration::{Current, Outdated},
    Step::*,
    *,
};
use crate::{
    entry::RolloutPlan,
    rollout::{StartVerdict, WantedFile},
    test_bench::{A, B},
    time::WallTime,
};

/// A file's version is the name of its bundle, and the baseline is whether it was taken.
type Journal = Record<String, bool>;

const INSPECT: Step = Inspect { reverted: None };
const WRITE: Step = WriteFiles { pauses_starts: false };

/// A member, and what its driver observes.
struct Case {
    member: Member,
    revisions: Revisions,
    journal: Journal,
    /// The record that was stored by `RecordPlan`.
    plan: Journal,
    agent: AgentConfiguration,
    is_on_disk: bool,
    peer_agrees: bool,
    file_has_reverted_text: bool,
    refusal: Option<String>,
    must_restart: bool,
}

impl Case {
    /// A node in its turn, which has neither the new configuration nor the new file.
    fn validator() -> Self {
        let revision = Revision {
            number: 1,
            bundle: "new".to_owned(),
            previous: Some("old".to_owned()),
            members: vec![A],
            validated_by: vec![A],
            plan: Some(RolloutPlan::default()),
            ..Revision::default()
        };
        Self {
            member: Member { id: A, is_node: true, is_externally_managed: false, predates_journal: false },
            revisions: Revisions { history: vec![revision], ..Revisions::default() },
            journal: Journal::default(),
            plan: Journal::default(),
            agent: Outdated,
            is_on_disk: false,
            peer_agrees: false,
            file_has_reverted_text: false,
            refusal: None,
            must_restart: false,
        }
    }

    fn latecomer() -> Self {
        let mut case = Self::validator();
        case.revisions.history[0].validated_by.clear();
        case
    }

    fn new_member() -> Self {
        let mut case = Self::latecomer();
        case.member.id = B;
        case
    }

    fn commit_revert(&mut self) {
        let revert = self.revisions.history[0].revert(WallTime::default(), String::new(), "");
        self.revisions.history.extend(revert);
    }

    fn installer(&self) -> Installer<String, bool> {
        let newest = self.revisions.newest().unwrap();
        Installer::install(self.journal.clone(), self.member, &self.revisions, newest, self.revisions.is_rolling_out())
    }

    fn install(&mut self) -> Vec<Step> {
        self.run(self.installer())
    }

    fn undo(&mut self) -> Vec<Step> {
        self.run(Installer::undo(self.journal.clone(), &self.revisions.history[0]))
    }

    fn contents(&self, bundle: &str) -> Contents<String> {
        let file = WantedFile { path: "/file".into(), version: bundle.to_owned(), is_on_disk: self.is_on_disk };
        Contents { bundle: bundle.to_owned(), configuration: bundle.to_owned(), files: vec![file] }
    }

    fn run(&mut self, mut installer: Installer<String, bool>) -> Vec<Step> {
        let mut steps = Vec::new();
        loop {
            steps.push(installer.step().clone());
            let outcome = match installer.step() {
                Finished | Failed(_) | RestartAgent => return steps,
                AskPeers if self.peer_agrees => Outcome::PeerRunsSameConfiguration,
                AskPeers => Outcome::NoPeerRunsSameConfiguration,
                Inspect { .. } => Outcome::Inspected(Inspection {
                    contents: self.contents(&self.revisions.newest().unwrap().bundle),
                    agent: self.agent,
                    file_has_reverted_text: self.file_has_reverted_text,
                    refusal: self.refusal.clone(),
                }),
                InspectPrevious => Outcome::InspectedPrevious(self.contents("old")),
                TakeBaseline => Outcome::Baseline(true),
                ParseConfiguration => Outcome::Parsed(self.agent),
                ReloadAgent if self.must_restart => Outcome::ReloadRefused,
                RecordPlan => {
                    self.plan = installer.record().clone();
                    self.journal = self.plan.clone();
                    Outcome::Done
                }
                RecordLoaded => {
                    self.journal = installer.record().clone();
                    Outcome::Done
                }
                _ => Outcome::Done,
            };
            installer.observe(outcome);
        }
    }

    /// Returns the configuration and the version of the file that the plan writes.
    fn planned(&self) -> (Option<&str>, Option<&str>) {
        (self.plan.configuration.as_deref(), self.plan.writes.values().next().map(String::as_str))
    }
}

#[test]
fn a_node_records_its_plan_and_its_baseline_before_it_changes_anything() {
    let mut case = Case::validator();
    let steps = case.install();
    assert_eq!(steps[..4], [Fetch, INSPECT, TakeBaseline, RecordPlan]);
    assert_eq!(steps[4..], [ParseConfiguration, WRITE, ReloadAgent, ReloadResources, RecordLoaded, Finished]);
    assert_eq!(case.planned(), (Some("new"), Some("new")));
    assert!(case.journal.installation.is_loaded && case.journal.baseline && case.journal.changes_nothing());
}

#[test]
fn an_arbiter_takes_no_baseline() {
    let mut case = Case::validator();
    case.member.is_node = false;
    assert_eq!(case.install()[..3], [Fetch, INSPECT, RecordPlan]);
}

#[test]
fn after_a_refused_reload_the_next_agent_completes_the_recorded_plan() {
    let mut case = Case { must_restart: true, ..Case::validator() };
    assert!(case.install().ends_with(&[ReloadAgent, RestartAgent]));
    case.agent = Current;
    assert_eq!(case.install(), [ParseConfiguration, WRITE, ReloadResources, RecordLoaded, Finished]);
}

#[test]
fn a_latecomer_validates_and_keeps_a_configuration_that_a_peer_also_runs() {
    for (peer_agrees, configuration) in [(false, Some("new")), (true, None)] {
        let mut case = Case { peer_agrees, ..Case::latecomer() };
        assert_eq!(case.install()[..5], [Fetch, AskPeers, INSPECT, Validate, RecordPlan]);
        assert_eq!(case.planned(), (configuration, Some("new")));
    }
}

#[test]
fn a_new_node_takes_only_the_files() {
    let mut case = Case::new_member();
    assert_eq!(case.install()[..4], [Fetch, INSPECT, Validate, RecordPlan]);
    assert_eq!(case.planned(), (None, Some("new")));
}

#[test]
fn a_new_member_that_takes_no_files_only_records_the_number() {
    let node = Case::new_member().member;
    for member in [Member { is_node: false, ..node }, Member { is_externally_managed: true, ..node }] {
        let mut case = Case { member, ..Case::new_member() };
        assert_eq!(case.install()[0], RecordPlan);
        assert_eq!((case.planned(), case.journal.installation.number), ((None, None), 1));
    }
}

#[test]
fn a_file_that_is_already_on_the_disk_is_loaded_only_in_the_own_turn() {
    for (case, file) in [(Case::validator(), Some("new")), (Case::latecomer(), None)] {
        let mut case = Case { agent: Current, is_on_disk: true, ..case };
        assert!(!case.install().contains(&Validate));
        assert_eq!(case.planned(), (None, file));
    }
}

#[test]
fn a_member_without_permission_passes_only_if_it_has_everything() {
    let mut case = Case { refusal: Some("unsigned".to_owned()), agent: Current, ..Case::new_member() };
    assert_eq!(case.install(), [Fetch, INSPECT, Failed(InstallError::NotPermitted("unsigned".to_owned()))]);
    case.is_on_disk = true;
    assert_eq!(case.install().last(), Some(&Finished));
    assert_eq!(case.journal.bundle, None);
}

#[test]
fn a_revert_stops_added_services_before_it_removes_their_files() {
    let mut case = Case::validator();
    case.install();
    case.commit_revert();
    let steps = case.install();
    assert_eq!(steps[..4], [Fetch, Inspect { reverted: Some("new".to_owned()) }, RecordPlan, ParseConfiguration]);
    assert_eq!(steps[4..6], [StopAddedServices, WriteFiles { pauses_starts: true }]);
    assert_eq!(steps[6..], [ReloadAgent, ReloadResources, ResumeGroups, RecordLoaded, Finished]);
}

#[test]
fn a_revert_rewrites_whatever_an_interrupted_installation_may_have_written() {
    let mut case = Case { must_restart: true, ..Case::validator() };
    case.install();
    case.commit_revert();
    let mut case = Case { agent: Current, is_on_disk: true, ..case };
    case.install();
    assert_eq!(case.planned(), (Some("old"), Some("old")));
}

#[test]
fn a_revert_before_the_own_turn_restores_only_a_configuration_that_was_edited_in_place() {
    for (file_has_reverted_text, configuration) in [(true, Some("old")), (false, None)] {
        let mut case = Case { file_has_reverted_text, agent: Current, is_on_disk: true, ..Case::validator() };
        case.commit_revert();
        assert!(!case.install().contains(&StopAddedServices));
        assert_eq!(case.planned(), (configuration, None));
    }
}

#[test]
fn an_undo_needs_no_other_member_and_resumes_after_a_restart() {
    let mut case = Case { must_restart: true, ..Case::validator() };
    case.install();
    assert_eq!(case.undo()[..4], [InspectPrevious, RecordPlan, ParseConfiguration, StopAddedServices]);
    assert_eq!(case.planned(), (Some("old"), Some("old")));
    assert_eq!(case.undo()[0], ParseConfiguration);
}

#[test]
fn a_member_without_a_journal_trusts_the_clusters_count() {
    let mut case = Case::validator();
    case.revisions.installed.insert(A, 1);
    assert_eq!(case.installer().record().installation.number, 0);
    case.member.predates_journal = true;
    assert_eq!(case.installer().record().installation.number, 1);
}

#[test]
fn the_outcome_of_another_step_fails_the_installation() {
    let mut installer = Case::validator().installer();
    installer.observe(Outcome::ReloadRefused);
    assert_eq!(*installer.step(), Failed(InstallError::UnexpectedOutcome));
}

#[test]
fn three_failed_starts_undo_only_an_unconfirmed_revision() {
    let mut case = Case::validator();
    case.install();
    for _ in 0..3 {
        let StartVerdict::Count(counted) = case.journal.at_start() else { panic!("the start was not counted") };
        case.journal = counted;
    }
    assert!(matches!(case.journal.at_start(), StartVerdict::Undo(_)));
    assert!(matches!(case.journal.rejoined().unwrap().at_start(), StartVerdict::Count(_)));
    assert!(matches!(case.journal.kept().at_start(), StartVerdict::Proceed));
    case.undo();
    assert!(matches!(case.journal.at_start(), StartVerdict::Proceed));
}

#[test]
fn only_a_managed_resource_that_runs_here_is_reloaded() {
    let running = FileUser { is_managed: true, runs_on_standbys: false, is_owned_here: true, group_has_started: true };
    let standby = FileUser { is_owned_here: false, group_has_started: false, ..running };
    assert_eq!(running.reload(), ResourceReload::Now);
    assert_eq!(FileUser { is_managed: false, ..running }.reload(), ResourceReload::Skip);
    assert_eq!(FileUser { group_has_started: false, ..running }.reload(), ResourceReload::IfStartedSoon);
    assert_eq!(standby.reload(), ResourceReload::Skip);
    assert_eq!(FileUser { runs_on_standbys: true, ..standby }.reload(), ResourceReload::Now);
}
