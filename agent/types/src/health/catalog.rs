//! Every type of problem that Baton reports. The list in docs/troubleshooting/messages.md is
//! generated from these declarations.

use super::Declaration;

/// Defines one constant for each declaration, and lists them in `DECLARED`.
macro_rules! declare {
    ($($name:ident = $declaration:expr;)+) => {
        $(pub const $name: Declaration = $declaration;)+
        pub(super) const DECLARED: &[&Declaration] = &[$(&$name),+];
    };
}

mod checks;
mod databases;
mod groups;
mod machine;
mod members;
mod migration;
mod operator;
mod redundancy;

pub use self::{checks::*, databases::*, groups::*, machine::*, members::*, migration::*, operator::*, redundancy::*};

/// The declarations, by their heading in the manual.
pub const SECTIONS: [(&str, &[&Declaration]); 7] = [
    ("Quorum, members and links", members::DECLARED),
    ("Redundancy", redundancy::DECLARED),
    ("Groups, resources and VIPs", groups::DECLARED),
    ("Replicated databases", databases::DECLARED),
    ("The lease, the gate and the machine", machine::DECLARED),
    ("Operator actions and configuration changes", operator::DECLARED),
    ("Migration from keepalived or Pacemaker", migration::DECLARED),
];

pub fn all() -> impl Iterator<Item = &'static Declaration> {
    SECTIONS.into_iter().flat_map(|(_, declarations)| declarations).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn every_code_is_unique_and_explained() {
        let mut codes = BTreeSet::new();
        for declaration in super::all() {
            assert!(codes.insert(declaration.code) && !declaration.manual.is_empty(), "{declaration:?}");
        }
    }
}
