//! Member names for log lines and error messages.
//!
//! The protocol identifies members by number. A process registers the names once, after it has
//! loaded the configuration. They are only ever displayed: no decision depends on them.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
};

use crate::ids::VoterId;

type Names = BTreeMap<VoterId, Arc<str>>;

static NAMES: OnceLock<Names> = OnceLock::new();

/// Registers the member names for this process. Only the first call has an effect.
pub fn register(names: impl IntoIterator<Item = (VoterId, Arc<str>)>) {
    NAMES.get_or_init(|| names.into_iter().collect());
}

/// Displays the registered name of a member, or `member N` if it has none.
#[derive(Clone, Copy, Debug)]
pub struct MemberName(pub(crate) VoterId);

impl MemberName {
    fn lookup(self, names: Option<&Names>) -> String {
        let name = names.and_then(|names| names.get(&self.0));
        name.map_or_else(|| format!("member {}", self.0), ToString::to_string)
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.lookup(NAMES.get()))
    }
}

/// Returns the names of `members`, separated by commas.
pub fn list(members: impl IntoIterator<Item = VoterId>) -> String {
    members.into_iter().map(|member| member.name().to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_shown_by_number_only_if_it_has_no_name() {
        let names = Names::from([(VoterId(1), Arc::from("lb1"))]);
        assert_eq!(VoterId(1).name().lookup(Some(&names)), "lb1");
        assert_eq!(VoterId(2).name().lookup(Some(&names)), "member 2");
        assert_eq!(list([VoterId(1), VoterId(2)]), "member 1, member 2");
    }
}
