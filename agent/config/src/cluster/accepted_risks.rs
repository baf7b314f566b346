//! Parses `accepted_risks` in `[cluster]`: the standing risks that Baton no longer warns about.

use std::collections::BTreeSet;

use crate::parse::{
    diagnostic::{ConfigDiagnostic, Diagnostics, Topic, did_you_mean},
    reader::Located,
};
use baton_types::health::{Condition, Subject, catalog};

pub(crate) fn read(codes: Option<&Located<Vec<Located<String>>>>, m: &mut Diagnostics<'_>) -> BTreeSet<String> {
    let known: Vec<&str> = catalog::all().filter(|it| it.can_be_accepted).map(|it| it.code).collect();
    let mut accepted = BTreeSet::new();
    for code in codes.into_iter().flat_map(|codes| &codes.value) {
        if known.contains(&code.value.as_str()) {
            accepted.insert(code.value.clone());
        } else {
            let hint = did_you_mean(&code.value, known.iter().copied());
            let message = format!("\"{}\" is not a risk that can be accepted{hint}", code.value.escape_debug());
            m.error(&code.span, message, format!("use any of {}", known.join(", ")));
        }
    }
    accepted
}

pub(crate) fn is_accepted(warning: &ConfigDiagnostic, accepted: &BTreeSet<String>) -> bool {
    matches!(warning.topic, Topic::Risk(code) if accepted.contains(code))
}

/// Returns the note with which the status shows a warning about the file.
pub(crate) fn note(warning: &ConfigDiagnostic) -> Option<Condition> {
    let note = catalog::CONFIGURATION_ADVICE.about(Subject::Cluster, format!("{}: {}", warning.message, warning.help));
    match warning.topic {
        // A running agent counts votes instead, because a removed member may still have its section.
        Topic::Risk(code) if code == catalog::EVEN_MEMBERS.code => None,
        Topic::Risk(code) => Some(Condition { code: code.into(), ..note }),
        Topic::Other | Topic::MissingKey => Some(note),
    }
}
