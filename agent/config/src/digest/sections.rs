//! Computes a digest per cluster-wide key, so that two members can find the keys that differ
//! without exchanging their files.

use std::collections::BTreeMap;

use blake2::{Blake2b, Digest, digest::consts::U4};
use serde_json::{Map, Value};

use crate::model::ClusterConfig;

/// Model fields whose keys have a different name in the file.
const NAMES: [(&str, &str); 8] = [
    ("providers", "provider"),
    ("timing", "profile, interval or lease"),
    ("links", "backplane"),
    ("vips", "vip"),
    ("haproxies", "haproxy"),
    ("resources", "resource"),
    ("fence_devices", "fence_device"),
    ("constraints", "after, with, apart or needs"),
];

/// Digests by human-readable key, such as "port", "voter lb1: front" or "group web: vip".
pub type Sections = BTreeMap<String, u32>;

/// Returns the digest of each key.
pub fn sections(shared: &ClusterConfig) -> Sections {
    let mut found = Sections::new();
    // Serialization cannot fail here, because it succeeded for the overall digest.
    let Ok(Value::Object(all)) = serde_json::to_value(shared) else { return found };
    for (key, value) in &all {
        match (key.as_str(), value) {
            ("voters" | "groups", Value::Object(entries)) => {
                for entry in entries.values().filter_map(Value::as_object) {
                    let what = if key == "voters" { "voter" } else { "group" };
                    add_entry_digests(what, entry, &mut found);
                }
            }
            _ => {
                found.insert(key_name(key), digest(value));
            }
        }
    }
    found
}

fn add_entry_digests(what: &str, entry: &Map<String, Value>, found: &mut Sections) {
    let own = entry.get("name").or_else(|| entry.get("id")).and_then(Value::as_str).unwrap_or("?");
    for (key, value) in entry {
        found.insert(format!("{what} {own}: {}", key_name(key)), digest(value));
    }
}

/// Returns the name in the file of a model field.
fn key_name(key: &str) -> String {
    let own = NAMES.iter().find(|(field, _)| *field == key).map(|(_, name)| *name);
    own.unwrap_or(key.strip_suffix("_ns").unwrap_or(key)).to_owned()
}

fn digest(value: &Value) -> u32 {
    let mut hash = Blake2b::<U4>::new();
    hash.update(b"baton configuration key 1\0");
    hash.update(value.to_string());
    u32::from_le_bytes(hash.finalize().into())
}

/// Returns the keys that are missing or different on one side. A member or group that one side
/// lacks is listed once, by its name.
pub fn differences(mine: &Sections, theirs: &Sections) -> Vec<String> {
    let differs = |key: &&String| mine.get(*key) != theirs.get(*key);
    let keys: std::collections::BTreeSet<&String> = mine.keys().chain(theirs.keys()).filter(differs).collect();
    let whole = |key: &str| -> Option<String> {
        let (entry, _) = key.split_once(": ")?;
        let has = |sections: &Sections| sections.keys().any(|k| k.split_once(": ").is_some_and(|(e, _)| e == entry));
        (!has(mine) || !has(theirs)).then(|| entry.to_owned())
    };
    let mut found: Vec<String> = keys.into_iter().map(|key| whole(key).unwrap_or_else(|| key.clone())).collect();
    found.dedup();
    found
}
