//! What a member stores about an installation before it changes any file, so that the next agent
//! can complete or undo it.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::Installation;
use crate::entry::Revision;

/// After this many starts that did not get as far as the cluster, the revision counts as the cause.
const FAILED_STARTS_MAX: u32 = 3;

/// The contents of the journal. No decision looks into a file's `Version`, or into the `Baseline`,
/// which is the node's health before the installation.
///
/// The configuration may contain secrets, so this type does not implement `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record<Version, Baseline> {
    pub installation: Installation,
    /// The hash of the bundle that the member has, or is installing.
    pub bundle: Option<String>,
    /// The files that may not be written yet, or whose resources may not be reloaded.
    pub writes: BTreeMap<PathBuf, Version>,
    /// The shared configuration that may not be written or loaded yet.
    pub configuration: Option<String>,
    /// Whether the installation takes back a change that this member had.
    pub is_revert: bool,
    pub baseline: Baseline,
    /// The starts of the agent since it was last connected.
    pub starts: u32,
}

/// What a bundle asks of this member.
pub struct Contents<Version> {
    /// The hash of the bundle.
    pub bundle: String,
    pub configuration: String,
    /// The files that revisions have named since the one that this member has.
    pub files: Vec<WantedFile<Version>>,
}

pub struct WantedFile<Version> {
    pub path: PathBuf,
    pub version: Version,
    pub is_on_disk: bool,
}

/// What a starting agent does before it uses its configuration.
pub enum StartVerdict<Version, Baseline> {
    Proceed,
    /// Store this record, which counts the start, and proceed.
    Count(Record<Version, Baseline>),
    /// This revision keeps the agent from starting. Restore the previous files, and start again.
    Undo(Box<Revision>),
}

impl<Version: Clone + Default, Baseline: Clone + Default> Record<Version, Baseline> {
    /// Returns the record of the next installation, which inherits what this one has left undone.
    pub(super) fn followed_by(&self, installation: Installation, contents: Contents<Version>) -> Self {
        let is_own_turn = installation.unconfirmed.is_some() && !installation.is_undone();
        let mut writes = self.writes.clone();
        for file in contents.files {
            // A file that is on the disk may not be loaded yet: the operator has edited it in place
            // before this node's turn, or the last installation was interrupted.
            if !file.is_on_disk || is_own_turn || writes.contains_key(&file.path) {
                writes.insert(file.path, file.version);
            }
        }
        let restores_previous = match &self.installation.unconfirmed {
            Some(unconfirmed) => unconfirmed.previous.as_ref() == Some(&contents.bundle),
            None => false,
        };
        Self {
            installation,
            bundle: Some(contents.bundle),
            writes,
            configuration: Some(contents.configuration),
            is_revert: self.is_revert || restores_previous,
            baseline: self.baseline.clone(),
            starts: 0,
        }
    }

    /// Returns the record of the return to what `revision` has replaced.
    pub fn undoing(&self, revision: &Revision, previous: Contents<Version>) -> Self {
        self.followed_by(Installation::undoing(revision), previous)
    }

    /// Returns the record after everything is written and loaded.
    pub(super) fn loaded(&self) -> Self {
        Self {
            installation: Installation { is_loaded: true, ..self.installation.clone() },
            bundle: self.bundle.clone(),
            baseline: self.baseline.clone(),
            ..Self::default()
        }
    }

    /// Returns the record after [`super::Action::Keep`].
    pub fn kept(&self) -> Self {
        let mut kept = self.clone();
        kept.installation.unconfirmed = None;
        kept
    }

    /// Returns the record to store when the agent has rejoined the cluster, if that changes it.
    pub fn rejoined(&self) -> Option<Self> {
        if self.starts == 0 { None } else { Some(Self { starts: 0, ..self.clone() }) }
    }

    pub fn at_start(&self) -> StartVerdict<Version, Baseline> {
        let Some(revision) = &self.installation.unconfirmed else { return StartVerdict::Proceed };
        if self.installation.is_undone() {
            StartVerdict::Proceed
        } else if self.starts < FAILED_STARTS_MAX {
            StartVerdict::Count(Self { starts: self.starts + 1, ..self.clone() })
        } else {
            StartVerdict::Undo(revision.clone())
        }
    }

    pub(super) fn changes_nothing(&self) -> bool {
        self.writes.is_empty() && self.configuration.is_none()
    }
}
