//! A model of what the installer's steps read and change on one member: the journal, the
//! configuration and one managed file. A bundle's name is also its configuration and its file.

use baton_cluster::rollout::{
    self, Contents, StartVerdict, WantedFile,
    installer::{self, AgentConfiguration, Inspection, Outcome, Step},
};

pub const OLD: &str = "old";
pub const NEW: &str = "new";

type Record = rollout::Record<String, ()>;
pub type Installer = installer::Installer<String, ()>;

pub struct Host {
    pub journal: Record,
    configuration_file: String,
    managed_file: String,
    /// What the agent has loaded from the configuration file.
    agent: String,
    /// What the service has loaded from the managed file.
    service: String,
}

/// What a step has done. A fault after a step that only reads is the same as one before it.
pub enum Effect {
    Read,
    Changed,
    Restart,
    Finished,
    Failed,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            journal: Record::default(),
            configuration_file: OLD.to_owned(),
            managed_file: OLD.to_owned(),
            agent: OLD.to_owned(),
            service: OLD.to_owned(),
        }
    }
}

impl Host {
    /// Whether everything on the disk and in memory is from this bundle.
    pub fn has_only(&self, bundle: &str) -> bool {
        [&self.configuration_file, &self.managed_file, &self.agent, &self.service].iter().all(|part| *part == bundle)
    }

    pub fn boot(&mut self) {
        self.service.clone_from(&self.managed_file);
    }

    /// Starts the agent until it runs. It exits at once if its configuration is `fatal`.
    pub fn start_agent(&mut self, fatal: Option<&str>) {
        for _ in 0..10 {
            match self.journal.at_start() {
                StartVerdict::Proceed => {}
                StartVerdict::Count(counted) => self.journal = counted,
                StartVerdict::Undo(revision) => {
                    self.journal = self.journal.undoing(&revision, self.contents(OLD));
                    while self.write_next_file() {}
                }
            }
            if fatal != Some(self.configuration_file.as_str()) {
                self.agent.clone_from(&self.configuration_file);
                return;
            }
        }
        panic!("the agent never gets a configuration with which it starts");
    }

    /// Performs the current step of an installer of `bundle`.
    pub fn perform(&mut self, installer: &mut Installer, bundle: &str, has_quorum: bool) -> Effect {
        let mut effect = Effect::Read;
        let outcome = match installer.step() {
            Step::Fetch if !has_quorum => return Effect::Failed,
            Step::Fetch | Step::Validate | Step::StopAddedServices | Step::ResumeGroups => Outcome::Done,
            Step::AskPeers => Outcome::NoPeerRunsSameConfiguration,
            Step::Inspect { reverted } => Outcome::Inspected(Inspection {
                contents: self.contents(bundle),
                agent: self.compare_agent(bundle),
                file_has_reverted_text: reverted.as_ref() == Some(&self.configuration_file),
                refusal: None,
            }),
            Step::InspectPrevious => Outcome::InspectedPrevious(self.contents(OLD)),
            Step::TakeBaseline => Outcome::Baseline(()),
            Step::RecordPlan | Step::RecordLoaded => {
                self.journal = installer.record().clone();
                effect = Effect::Changed;
                Outcome::Done
            }
            Step::ParseConfiguration => {
                Outcome::Parsed(self.compare_agent(self.journal.configuration.as_ref().unwrap_or(&self.agent)))
            }
            Step::WriteFiles { .. } => {
                // A fault can also come between two files.
                if self.write_next_file() {
                    return Effect::Changed;
                }
                Outcome::Done
            }
            Step::ReloadAgent => Outcome::ReloadRefused,
            Step::ReloadResources => {
                if !self.journal.writes.is_empty() {
                    self.service.clone_from(&self.managed_file);
                    effect = Effect::Changed;
                }
                Outcome::Done
            }
            Step::RestartAgent => return Effect::Restart,
            Step::Finished => return Effect::Finished,
            Step::Failed(_) => return Effect::Failed,
        };
        installer.observe(outcome);
        effect
    }

    /// Writes one file that differs from the journal. Returns whether there was one.
    fn write_next_file(&mut self) -> bool {
        for (wanted, file) in [
            (self.journal.writes.values().next(), &mut self.managed_file),
            (self.journal.configuration.as_ref(), &mut self.configuration_file),
        ] {
            if let Some(wanted) = wanted
                && wanted != file
            {
                file.clone_from(wanted);
                return true;
            }
        }
        false
    }

    fn contents(&self, bundle: &str) -> Contents<String> {
        let file =
            WantedFile { path: "/file".into(), version: bundle.to_owned(), is_on_disk: self.managed_file == bundle };
        Contents { bundle: bundle.to_owned(), configuration: bundle.to_owned(), files: vec![file] }
    }

    fn compare_agent(&self, wanted: &str) -> AgentConfiguration {
        if self.agent == wanted { AgentConfiguration::Current } else { AgentConfiguration::Outdated }
    }
}
