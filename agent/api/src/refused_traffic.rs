//! What was refused at the ports of the backplane, in words: each tells which mistake it most often is.

use std::collections::BTreeMap;

/// Fewer in a minute or two are left to the metrics: a bit that fell over is no attack.
const WORTH_A_WORD: u64 = 10;

/// A warning for each kind of what was refused lately.
pub(super) fn warnings(refused: &BTreeMap<String, u64>) -> Vec<String> {
    let loud = refused.iter().filter(|(_, count)| **count >= WORTH_A_WORD);
    let told = loud.filter_map(|(what, count)| Some(format!("{count} {}", sentence(what)?)));
    told.collect()
}

fn sentence(what: &str) -> Option<&'static str> {
    Some(match what {
        "forged" => {
            "heartbeats with a wrong signature were refused lately: a voter has another cluster key (compare `sha256sum` of \
             `key_file`), or somebody is on the backplane who has no business there"
        }
        "other_cluster" => {
            "heartbeats of another cluster were refused lately: a machine has another `name` in [cluster], or its `backplane` names an \
             address of this one"
        }
        "stray" => {
            "heartbeats of a stranger, or for somebody else, were refused lately: two machines have one voter's name or number, or a \
             `backplane` is wrong"
        }
        "miswired" => {
            "heartbeats came on another link than they name: cables or VLANs of the backplane are crossed, or `backplane` has another \
             order on a voter"
        }
        "bad_handshakes" => {
            "connections were refused lately because their handshake failed: another cluster key, another `name` in [cluster], or no agent \
             at all"
        }
        "former_starts" => {
            "a voter was refused lately because a later start of it is known: its data folder was lost or is an old copy, or two machines \
             have its number; its log says more"
        }
        "strangers" => {
            "connections from addresses that are no voter's were refused lately: see who is on the backplane"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::warnings;

    #[test]
    fn what_is_refused_often_is_told_with_its_likely_cause() {
        let refused = [("forged", 900), ("other_cluster", 9), ("outdated", 100)].map(|(what, n)| (what.to_owned(), n));
        let told = warnings(&refused.into());
        assert_eq!(told.len(), 1);
        assert!(told[0].starts_with("900 heartbeats with a wrong signature") && told[0].contains("key_file"));
    }
}
