//! Reads the history of a PostgreSQL server from its WAL directory.

use std::{collections::BTreeMap, fs, io, path::Path};

use baton_replication::Instance;

/// Parses a position such as "16/B374D848".
pub fn lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

/// Describes a server that is at the position `applied`.
///
/// Its timeline is the newest one with a segment. The control file lags behind, and a replica also
/// fetches the history files of timelines that it cannot follow.
pub fn read(dir: &Path, system: &str, segment_bytes: u64, applied: u64) -> io::Result<Instance> {
    let mut timeline = 1;
    let mut oldest = applied;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().into_string().unwrap_or_default();
        let part = |at: usize| u64::from_str_radix(name.get(at..at + 8)?, 16).ok();
        if let (24, Some(of), Some(high), Some(low)) = (name.len(), part(0), part(8), part(16)) {
            timeline = timeline.max(of);
            oldest = oldest.min((high << 32).saturating_add(low.saturating_mul(segment_bytes)));
        }
    }
    let forks =
        if timeline == 1 { String::new() } else { fs::read_to_string(dir.join(format!("{timeline:08X}.history")))? };
    Ok(Instance { oldest, ..describe(system, timeline, &forks, applied) })
}

/// `forks` is the history file of the timeline.
pub fn describe(system: &str, timeline: u64, forks: &str, applied: u64) -> Instance {
    // Two servers can choose the same number for different timelines, so the name includes the start.
    let mut history = BTreeMap::new();
    let mut start = 0;
    for mut words in forks.lines().map(str::split_whitespace) {
        if let (Some(parent), Some(end)) = (words.next(), words.next().and_then(lsn)) {
            history.insert(format!("{system}/{parent}@{start}"), end);
            start = end;
        }
    }
    let tips = BTreeMap::from([(format!("{system}/{timeline}@{start}"), applied)]);
    history.extend(tips.clone());
    Instance { received: applied, applied, history, tips, ..Instance::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(system: &str, timeline: u32, fork: &str, at: &str) -> Instance {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(format!("{timeline:08X}0000000000000003")), "").unwrap();
        fs::write(dir.path().join("00000002.history"), format!("1\t{fork}\tno recovery target\n\n")).unwrap();
        read(dir.path(), system, 16 << 20, lsn(at).unwrap()).unwrap()
    }

    #[test]
    fn a_server_has_diverged_if_it_is_past_the_fork_or_on_another_branch() {
        let primary = server("a", 2, "0/3000100", "1/0");
        assert_eq!(Some(primary.oldest), lsn("0/3000000"));
        assert!(primary.contains(&server("a", 1, "0/3000100", "0/3000100")));
        assert!(primary.contains(&server("a", 2, "0/3000100", "0/3000200")));
        assert!(!primary.contains(&server("a", 1, "0/3000100", "0/3000108")));
        assert!(!primary.contains(&server("a", 2, "0/3000108", "0/3000200")));
        assert!(!primary.contains(&server("b", 1, "0/3000100", "0/3000000")));
    }
}
