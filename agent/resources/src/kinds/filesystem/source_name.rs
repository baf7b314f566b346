//! Records the source name of a network filesystem in the mount table, which can differ from the
//! configured one.
//!
//! For example, `mount.ceph` resolves the names of the monitors, so the mount table shows only
//! their addresses. The name is saved in `RUN_DIR/GROUP@NAME.source` for the next agent.

use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::config::Filesystem;
use super::{snapshot::MountSnapshot, target::Target};
use crate::{ResourceInfo, common::save_state};

#[derive(Serialize, Deserialize)]
struct Record {
    /// The source in the configuration.
    device: String,
    /// The source in the mount table.
    source: String,
}

/// Records the source of the topmost mount at the mount point, which the caller has just mounted.
/// Returns `None` if nothing is mounted there.
///
/// # Errors
/// The mount table cannot be read, or the record cannot be written.
pub fn record_source(common: &ResourceInfo, spec: &Filesystem) -> io::Result<Option<Target>> {
    let Some(top) = MountSnapshot::read(spec, None)?.top else { return Ok(None) };
    if !Target::Network(spec.device.clone()).matches_mount(&top) {
        let record = Record { device: spec.device.clone(), source: top.source.clone() };
        save_state(&common.file("source"), &record)?;
    }
    Ok(Some(Target::Network(top.source)))
}

/// Returns the recorded source, if there is one for the configured device.
pub fn load_source(common: &ResourceInfo, spec: &Filesystem) -> Option<Target> {
    let bytes = spec.is_network().then(|| fs::read(common.file("source")).ok())??;
    let record: Record = serde_json::from_slice(&bytes).ok()?;
    (record.device == spec.device).then_some(Target::Network(record.source))
}
