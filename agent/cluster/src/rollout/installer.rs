//! Decides the steps that bring one member's files, agent and resources to a revision.
//!
//! The driver performs [`Installer::step`] and passes the outcome to [`Installer::observe`], until
//! the step is [`Step::Finished`]. Steps in parentheses are skipped when they are not needed.
//!
//! ```text
//! install: Fetch ► (AskPeers) ► Inspect ► (Validate) ► (TakeBaseline) ─┐
//! undo:    InspectPrevious ────────────────────────────────────────────┴► RecordPlan
//!
//! then:    ParseConfiguration ► (StopAddedServices) ► WriteFiles ► (ReloadAgent ► (RestartAgent))
//!          ► ReloadResources ► (ResumeGroups) ► RecordLoaded ► Finished
//! ```
//!
//! Nothing on the member changes before `RecordPlan`, and every later step can be repeated. If a
//! step fails or the agent exits, the installer is therefore dropped. The engine repeats its action,
//! and the next installer begins at `ParseConfiguration` if the plan is in the journal.

#[cfg(test)]
mod tests;

use super::{Contents, Installation, Record};
use crate::{
    entry::{Purpose, Revision},
    ids::VoterId,
    state::Revisions,
};

/// The member that installs a revision.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub id: VoterId,
    /// An arbiter has no resources, and no files except its configuration.
    pub is_node: bool,
    /// Whether another tool maintains this member's files (`managed_by`).
    pub is_externally_managed: bool,
    /// Whether a version of Baton without a journal has installed revisions here.
    pub predates_journal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Obtain the revision's bundle.
    Fetch,
    /// Find out whether a member that has installed the revision runs the same configuration as
    /// this one.
    AskPeers,
    /// Compare the bundle with this member. If it is a revert, `reverted` is the bundle that it
    /// takes back.
    Inspect {
        reverted: Option<String>,
    },
    /// Compare this member with the bundle that the revision has replaced.
    InspectPrevious,
    /// Check the new configuration and files without installing them.
    Validate,
    /// Find out what is already broken, and so cannot fail the health gate.
    TakeBaseline,
    /// Save the local edits that will be overwritten, and store [`Installer::record`].
    RecordPlan,
    /// Read the recorded configuration, and compare it with the one that the agent runs.
    ParseConfiguration,
    /// Pause the starts of the affected groups, and stop the services that the reverted change
    /// added. They may need their new files to stop.
    StopAddedServices,
    /// Write the recorded files and the configuration file. With `pauses_starts`, also pause the
    /// starts of the groups that use those files.
    WriteFiles {
        pauses_starts: bool,
    },
    /// Load the configuration into the running agent.
    ReloadAgent,
    /// Restart the agent in place. This step has no outcome, because the next agent continues.
    RestartAgent,
    /// Have the resources load their new files. See [`FileUser`].
    ReloadResources,
    /// Let the paused groups start, and clear the failures that the reverted change has caused.
    ResumeGroups,
    /// Store [`Installer::record`].
    RecordLoaded,
    Finished,
    Failed(InstallError),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstallError {
    #[error("{0}")]
    NotPermitted(String),
    #[error("the installer received the outcome of another step")]
    UnexpectedOutcome,
}

/// What the driver has observed in a step.
pub enum Outcome<Version, Baseline> {
    Done,
    PeerRunsSameConfiguration,
    NoPeerRunsSameConfiguration,
    Inspected(Inspection<Version>),
    InspectedPrevious(Contents<Version>),
    Baseline(Baseline),
    Parsed(AgentConfiguration),
    /// The running agent cannot load the configuration.
    ReloadRefused,
}

pub struct Inspection<Version> {
    pub contents: Contents<Version>,
    /// Whether the agent runs the text of the bundle's configuration.
    pub agent: AgentConfiguration,
    /// Whether the configuration file has the text of the reverted bundle. That happens before the
    /// member's turn if the operator has edited the file in place.
    pub file_has_reverted_text: bool,
    /// Why this member accepts no changes, or rejects the revision's signature.
    pub refusal: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentConfiguration {
    Current,
    Outdated,
}

/// A member's part in a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The member validated the revision before it was committed.
    Validator,
    /// The member was away then, and catches up now.
    Latecomer,
    /// The member's configuration may be newer than the revision's, so it takes only the other
    /// files. It has joined since, or an operator has edited all members manually.
    FilesOnly,
}

pub struct Installer<Version, Baseline> {
    step: Step,
    /// The journal's record until the bundle is inspected, and the one to store from then on.
    record: Record<Version, Baseline>,
    /// The state that this installer will record.
    goal: Installation,
    part: Part,
    needs_baseline: bool,
    /// See [`Step::Inspect`].
    reverted: Option<String>,
    /// The outcome of [`Step::ParseConfiguration`].
    agent: AgentConfiguration,
}

impl<Version: Clone + Default, Baseline: Clone + Default> Installer<Version, Baseline> {
    /// Begins or resumes [`super::Action::Install`]. `revision` is the newest of `revisions`.
    pub fn install(
        mut record: Record<Version, Baseline>,
        member: Member,
        revisions: &Revisions,
        revision: &Revision,
        is_supervised: bool,
    ) -> Self {
        if record.installation.number >= revision.number {
            return Self::at(Step::ParseConfiguration, record);
        }
        let goal = Installation::installing(revision, is_supervised);
        // An unconfirmed configuration must be replaced even if the revision does not name this member.
        let is_addressed = revisions.pending_for(member.id).is_some() || record.installation.unconfirmed.is_some();
        let part = if !is_addressed {
            Part::FilesOnly
        } else if revision.validated_by.contains(&member.id) {
            Part::Validator
        } else {
            Part::Latecomer
        };
        let takes_files = member.is_node && !member.is_externally_managed;
        if part == Part::FilesOnly && !takes_files {
            return Self::at(Step::RecordPlan, Record { installation: goal, ..Record::default() });
        }
        if member.predates_journal && record.bundle.is_none() {
            // Only the cluster knows which files this member has already received.
            record.installation.number = revisions.installed.get(&member.id).copied().unwrap_or(0);
        }
        let reverted = match revisions.history.as_slice() {
            [.., reverted, _] if revision.purpose() == Some(Purpose::Revert) => Some(reverted.bundle.clone()),
            _ => None,
        };
        let needs_baseline = is_supervised && member.is_node;
        Self { goal, part, needs_baseline, reverted, ..Self::at(Step::Fetch, record) }
    }

    /// Begins or resumes [`super::Action::Undo`].
    pub fn undo(record: Record<Version, Baseline>, revision: &Revision) -> Self {
        if record.installation.is_undone() {
            return Self::at(Step::ParseConfiguration, record);
        }
        Self { goal: Installation::undoing(revision), ..Self::at(Step::InspectPrevious, record) }
    }

    fn at(step: Step, record: Record<Version, Baseline>) -> Self {
        Self {
            step,
            goal: record.installation.clone(),
            record,
            part: Part::Validator,
            needs_baseline: false,
            reverted: None,
            agent: AgentConfiguration::Current,
        }
    }

    pub const fn step(&self) -> &Step {
        &self.step
    }

    pub const fn record(&self) -> &Record<Version, Baseline> {
        &self.record
    }

    /// Moves on from the current step.
    pub fn observe(&mut self, outcome: Outcome<Version, Baseline>) {
        self.step = match (&self.step, outcome) {
            (Step::Fetch, Outcome::Done) if self.part == Part::Latecomer => Step::AskPeers,
            (Step::Fetch, Outcome::Done) | (Step::AskPeers, Outcome::NoPeerRunsSameConfiguration) => {
                Step::Inspect { reverted: self.reverted.clone() }
            }
            (Step::AskPeers, Outcome::PeerRunsSameConfiguration) => {
                self.part = Part::FilesOnly;
                Step::Inspect { reverted: self.reverted.clone() }
            }
            (Step::Inspect { .. }, Outcome::Inspected(inspection)) => match self.plan(inspection) {
                Ok(plan) => {
                    self.record = plan;
                    if self.needs_validation() { Step::Validate } else { self.after_validation() }
                }
                Err(error) => Step::Failed(error),
            },
            (Step::InspectPrevious, Outcome::InspectedPrevious(contents)) => {
                self.record = self.record.followed_by(self.goal.clone(), contents);
                Step::RecordPlan
            }
            (Step::Validate, Outcome::Done) => self.after_validation(),
            (Step::TakeBaseline, Outcome::Baseline(baseline)) => {
                self.record.baseline = baseline;
                Step::RecordPlan
            }
            (Step::RecordPlan, Outcome::Done) => Step::ParseConfiguration,
            (Step::ParseConfiguration, Outcome::Parsed(agent)) => {
                self.agent = agent;
                if self.record.is_revert { Step::StopAddedServices } else { Step::WriteFiles { pauses_starts: false } }
            }
            (Step::StopAddedServices, Outcome::Done) => Step::WriteFiles { pauses_starts: true },
            (Step::WriteFiles { .. }, Outcome::Done) => match self.agent {
                AgentConfiguration::Outdated => Step::ReloadAgent,
                AgentConfiguration::Current => Step::ReloadResources,
            },
            (Step::ReloadAgent, Outcome::ReloadRefused) => Step::RestartAgent,
            (Step::ReloadAgent, Outcome::Done) => Step::ReloadResources,
            (Step::ReloadResources, Outcome::Done) if self.record.is_revert => Step::ResumeGroups,
            (Step::ReloadResources | Step::ResumeGroups, Outcome::Done) => {
                self.record = self.record.loaded();
                Step::RecordLoaded
            }
            (Step::RecordLoaded, Outcome::Done) => Step::Finished,
            _ => Step::Failed(InstallError::UnexpectedOutcome),
        };
    }

    /// Decides what the revision changes on this member.
    fn plan(&self, inspection: Inspection<Version>) -> Result<Record<Version, Baseline>, InstallError> {
        let Inspection { contents, agent, file_has_reverted_text, refusal } = inspection;
        let mut plan = self.record.followed_by(self.goal.clone(), contents);

        let was_interrupted = self.record.configuration.is_some();
        let has_configuration = agent == AgentConfiguration::Current && !was_interrupted && !file_has_reverted_text;
        if has_configuration || self.part == Part::FilesOnly {
            plan.configuration = None;
        }

        let Some(refusal) = refusal else { return Ok(plan) };
        if !plan.changes_nothing() {
            return Err(InstallError::NotPermitted(refusal));
        }
        // A member that already has everything needs no permission. But it neither adopts the bundle
        // nor ever undoes the revision.
        plan.bundle.clone_from(&self.record.bundle);
        plan.installation.unconfirmed = None;
        Ok(plan)
    }

    /// A revert is never validated, because nothing may block it.
    fn needs_validation(&self) -> bool {
        self.part != Part::Validator && !self.record.is_revert && !self.record.changes_nothing()
    }

    fn after_validation(&self) -> Step {
        if self.needs_baseline { Step::TakeBaseline } else { Step::RecordPlan }
    }
}

/// A resource that reads one of the new files only when it starts or is reloaded.
#[derive(Clone, Copy, Debug)]
pub struct FileUser {
    /// This is false for an unmanaged resource, and for a group that the cluster does not have yet.
    pub is_managed: bool,
    pub runs_on_standbys: bool,
    pub is_owned_here: bool,
    pub group_has_started: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceReload {
    Skip,
    Now,
    /// After a restart in place, the service is being adopted and still has its old files. A start
    /// that takes longer may be failing, and must not hold up its repair.
    IfStartedSoon,
}

impl FileUser {
    pub const fn reload(self) -> ResourceReload {
        let runs_here = self.runs_on_standbys || self.is_owned_here;
        if !self.is_managed || !runs_here {
            ResourceReload::Skip
        } else if self.runs_on_standbys || self.group_has_started {
            ResourceReload::Now
        } else {
            ResourceReload::IfStartedSoon
        }
    }
}
