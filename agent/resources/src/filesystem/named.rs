//! What the kernel calls a network filesystem: not always what the configuration does. `mount.ceph` looks up the names of the monitors,
//! and only their addresses reach the mount table. The name is remembered in `RUN_DIR/GROUP@NAME.source`, for the next agent.

use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::{look::Seen, target::Target};
use crate::{Common, common::save_state};
use baton_config::kinds::Filesystem;

#[derive(Serialize, Deserialize)]
struct Record {
    /// Its name in the configuration.
    device: String,
    /// Its name in the mount table.
    source: String,
}

/// Takes what stands at the folder for what was mounted there just now, and remembers its name. `None` when nothing does.
///
/// # Errors
/// The kernel's.
pub fn learn(common: &Common, spec: &Filesystem) -> io::Result<Option<Target>> {
    let Some(top) = Seen::look(spec, None)?.top else { return Ok(None) };
    if !Target::Network(spec.device.clone()).is_of(&top) {
        let record = Record { device: spec.device.clone(), source: top.source.clone() };
        save_state(&common.file("source"), &record)?;
    }
    Ok(Some(Target::Network(top.source)))
}

/// The name that was remembered, if there is one.
pub fn recall(common: &Common, spec: &Filesystem) -> Option<Target> {
    let bytes = spec.is_network().then(|| fs::read(common.file("source")).ok())??;
    let record: Record = serde_json::from_slice(&bytes).ok()?;
    (record.device == spec.device).then_some(Target::Network(record.source))
}
