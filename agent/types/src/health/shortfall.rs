//! Relative readiness. A *shortfall* is a part of a running service that does not work, such as a
//! backend without a server. It counts against a node only if the owner does not have it too.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Beyond this number, the nodes compare a sample: the shortfalls with the lowest keys.
const COMPARED_MAX: usize = 1_024;
/// How many shortfalls a message names.
const NAMED_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The name of the part, which is the same on every node.
    pub part: String,
    /// What is wrong with it, for people.
    pub text: String,
}

/// The sorted hashes of the parts that do not work, which is all that a report carries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys(Arc<[u32]>);

impl Keys {
    fn may_contain(&self, key: u32) -> bool {
        match self.0.binary_search(&key) {
            Ok(_) => true,
            Err(position) => position >= COMPARED_MAX,
        }
    }
}

/// The shortfalls of one group on this node.
#[derive(Debug, PartialEq, Eq)]
pub struct Shortfalls {
    keys: Keys,
    /// The texts, in the order of the keys.
    texts: Vec<String>,
}

impl Shortfalls {
    pub fn new(mut list: Vec<Shortfall>) -> Self {
        list.sort_by_cached_key(|shortfall| key(&shortfall.part));
        list.truncate(COMPARED_MAX);
        let keys = Keys(list.iter().map(|shortfall| key(&shortfall.part)).collect());
        Self { keys, texts: list.into_iter().map(|shortfall| shortfall.text).collect() }
    }

    pub fn keys(&self) -> Keys {
        self.keys.clone()
    }

    pub fn missing_from(&self, theirs: &Keys) -> Option<String> {
        if self.keys == *theirs {
            return None;
        }
        let only_here = self.keys.0.iter().zip(&self.texts).filter(|(key, _)| !theirs.may_contain(**key));
        summarize(only_here.map(|(_, text)| text.as_str()))
    }
}

/// Names the first few problems and counts the others. Returns `None` if there is none.
pub fn summarize<'a>(mut texts: impl Iterator<Item = &'a str>) -> Option<String> {
    let named = texts.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join("; ");
    match texts.count() {
        _ if named.is_empty() => None,
        0 => Some(named),
        more => Some(format!("{named}; and {more} more")),
    }
}

/// FNV-1a. The function is part of the protocol.
fn key(part: &str) -> u32 {
    part.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backends(numbers: impl IntoIterator<Item = usize>) -> Shortfalls {
        let shortfall = |number| Shortfall { part: format!("backend {number}"), text: format!("{number} is down") };
        Shortfalls::new(numbers.into_iter().map(shortfall).collect())
    }

    #[test]
    fn only_what_the_other_node_lacks_is_named() {
        assert_eq!(backends([1, 2]).missing_from(&backends([2, 1, 3]).keys), None);
        assert_eq!(backends([1, 2]).missing_from(&backends([1, 3]).keys).unwrap(), "2 is down");
        assert!(backends(0..10).missing_from(&Keys::default()).unwrap().ends_with("; and 7 more"));
        assert_eq!(key("a"), 0xe40c_292c);
    }

    #[test]
    fn a_sample_of_many_shortfalls_never_blames_the_better_node() {
        let many = backends(0..5_000);
        assert_eq!(many.keys.0.len(), COMPARED_MAX);
        assert_eq!(backends(0..2_000).missing_from(&many.keys), None);
        assert!(many.missing_from(&backends(0..2_000).keys).is_some());
    }
}
