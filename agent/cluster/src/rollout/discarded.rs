//! Finds the revisions that were lost when a node of a pair set its Raft log aside.

use std::fmt;

use super::Record;
use crate::state::Revisions;

/// Revisions that a node had, and that the cluster's log does not contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discarded {
    /// Earlier ones may be lost too, if both nodes made revisions with the same numbers.
    pub first: u64,
    /// The revision whose files the node has.
    pub last: u64,
}

impl<Version, Baseline> Record<Version, Baseline> {
    /// Compares the journal with the cluster's revisions. The node must have applied the whole log.
    pub fn discarded(&self, revisions: &Revisions) -> Option<Discarded> {
        let last = self.installation.number;
        if last >= revisions.next_number() {
            return Some(Discarded { first: revisions.next_number(), last });
        }
        // The other node may have used the same number for another revision. A revision without a plan
        // cannot be compared, because its bundle is combined with earlier ones.
        let bundle = self.bundle.as_ref()?;
        let history = &revisions.history;
        let is_comparable = history.iter().any(|revision| revision.number == last && revision.plan.is_some());
        let is_known =
            history.iter().any(|revision| revision.bundle == *bundle || revision.previous.as_ref() == Some(bundle));
        if is_comparable && !is_known && !self.installation.is_undone() {
            Some(Discarded { first: last, last })
        } else {
            None
        }
    }
}

impl fmt::Display for Discarded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        if first == last {
            write!(formatter, "revision {last}")
        } else {
            write!(formatter, "revisions {first} to {last}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entry::{Revision, RolloutPlan},
        rollout::Installation,
    };

    fn discarded(number: u64, bundle: &str, in_cluster: &[&str]) -> Option<String> {
        let mut revisions = Revisions::default();
        for (number, bundle) in (1..).zip(in_cluster) {
            let plan = Some(RolloutPlan::default());
            revisions.history.push(Revision { number, bundle: (*bundle).to_owned(), plan, ..Revision::default() });
        }
        let installation = Installation { number, is_loaded: true, unconfirmed: None };
        let record: Record<(), ()> = Record { installation, bundle: Some(bundle.to_owned()), ..Record::default() };
        record.discarded(&revisions).map(|discarded| discarded.to_string())
    }

    #[test]
    fn revisions_that_the_cluster_never_had_are_named() {
        assert_eq!(discarded(3, "three", &["one"]).unwrap(), "revisions 2 to 3");
        assert_eq!(discarded(1, "one", &[]).unwrap(), "revision 1");
        assert_eq!(discarded(2, "mine", &["one", "theirs", "three"]).unwrap(), "revision 2");
    }

    #[test]
    fn a_node_that_is_current_or_behind_has_lost_nothing() {
        assert_eq!(discarded(0, "", &[]), None);
        assert_eq!(discarded(1, "one", &["one"]), None);
        assert_eq!(discarded(1, "one", &["one", "two"]), None);
    }
}
