//! Records the start or reload of the agent, and what has changed in the configuration since the
//! previous one.

use std::{fs, io, path::Path};

use baton_config::{Config, Sections, differences, sections};
use baton_host::{files, version};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// The file in `data_dir` that holds a digest of each configuration key. It contains no values.
const FILE: &str = "config-digests.json";
/// Number of changed keys that an event names.
const KEYS_MAX: usize = 12;

/// Records the events. This reads and writes a file, so it must not run on a thread that serves
/// clients.
pub fn record(config: &Config, reloaded: bool, recorder: &Recorder) {
    let what = if reloaded { NoticeKind::AgentReloaded } else { NoticeKind::AgentStarted };
    recorder.notice(Notice::new(what, format!("version {}", version::full())));
    record_config_change(config, recorder);
}

/// Records which keys have changed since the last call, or since the previous agent.
pub fn record_config_change(config: &Config, recorder: &Recorder) {
    match changed_keys(&config.this.data_dir.join(FILE), &sections(config.as_written())) {
        Ok(keys) if keys.is_empty() => {}
        Ok(mut keys) => {
            if keys.len() > KEYS_MAX {
                let more = keys.drain(KEYS_MAX..).count();
                keys.push(format!("and {more} more"));
            }
            recorder.notice(Notice::new(NoticeKind::ConfigChanged, keys.join("; ")));
        }
        Err(error) => tracing::warn!(%error, file = FILE, "cannot record configuration changes"),
    }
}

/// Stores the digests, and returns the keys that differ from the stored ones. Without a readable
/// file, none do.
fn changed_keys(path: &Path, current: &Sections) -> io::Result<Vec<String>> {
    let previous: Option<Sections> = fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if previous.as_ref() != Some(current) {
        files::AtomicFile::durable(path).write(serde_json::to_vec(current)?)?;
    }
    Ok(previous.map_or_else(Vec::new, |previous| differences(current, &previous)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_key_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let changed = |port| {
            let current = Sections::from([("name".to_owned(), 1), ("port".to_owned(), port)]);
            changed_keys(&dir.path().join(FILE), &current).unwrap()
        };
        assert_eq!([changed(1), changed(1), changed(2), changed(2)], [&[][..], &[], &["port"], &[]]);
    }
}
