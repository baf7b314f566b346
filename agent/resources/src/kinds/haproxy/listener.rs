//! Detects when an old worker stops accepting connections on the stats socket.
//!
//! After a reload, both workers can share that socket: briefly from HAProxy 3.1 on, and for the whole
//! `grace` period if one is set. A command that is sent in that time reaches either of them.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The flags of a listening socket in `/proc/net/unix`.
const LISTENING: &str = "00010000";

/// A worker's file descriptor for the listening stats socket.
pub struct StatsListener {
    /// The descriptor's link in `/proc`.
    link: PathBuf,
    /// The link's target, which distinguishes the socket from a later use of the same descriptor.
    target: PathBuf,
}

impl StatsListener {
    /// Returns `None` if the worker does not listen on the socket, or cannot be inspected.
    pub fn find(worker: u32, socket: &Path) -> Option<Self> {
        let table = fs::read(format!("/proc/{worker}/net/unix")).ok()?;
        // HAProxy binds `NAME.PID.tmp` and renames it, possibly through a link such as /var/run.
        let name = format!("/{}", socket.file_name()?.display());
        let targets: Vec<PathBuf> =
            String::from_utf8_lossy(&table).lines().filter(|row| row.contains(&name)).filter_map(link_target).collect();
        fs::read_dir(format!("/proc/{worker}/fd")).ok()?.flatten().find_map(|entry| {
            let link = entry.path();
            let target = fs::read_link(&link).ok()?;
            targets.contains(&target).then_some(Self { link, target })
        })
    }

    pub fn is_open(&self) -> bool {
        fs::read_link(&self.link).is_ok_and(|target| target == self.target)
    }
}

/// Returns how a descriptor refers to the socket in a row of `/proc/net/unix`, if that is listening.
fn link_target(row: &str) -> Option<PathBuf> {
    match row.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [_, _, _, LISTENING, _, _, inode, ..] => Some(format!("socket:[{inode}]").into()),
        _ => None,
    }
}
