//! The phases of a key rotation. Members can communicate as long as their phases differ by at most one.

/// What a member does with the new key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyPhase {
    Lacks,
    Accepts,
    Signs,
    /// The member has retired the old key.
    Done,
}

impl KeyPhase {
    /// `keys` are a member's fingerprints, with the signing key first.
    pub fn of(keys: &[u32], new: u32) -> Self {
        match keys.iter().position(|key| *key == new) {
            None => Self::Lacks,
            Some(0) if keys.len() == 1 => Self::Done,
            Some(0) => Self::Signs,
            Some(_) => Self::Accepts,
        }
    }
}
