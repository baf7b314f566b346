//! CPU burners: busy loops that compete with the system under test.

use std::process::Command;

use anyhow::Result;

use crate::{lab_dir::LabDir, netns::NetNs, process::Proc};

/// Busy loops that run as processes of normal priority until they are dropped.
#[derive(Debug)]
pub struct Burners {
    _processes: Vec<Proc>,
}

impl Burners {
    /// Starts `count` busy loops. Each has its own session, so that autogroup scheduling does not
    /// limit their total CPU share.
    pub fn start(lab_dir: &LabDir, ns: &NetNs, count: usize) -> Result<Self> {
        let start = |n| {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]);
            Proc::spawn(lab_dir, ns, &format!("burner{n}"), command)
        };
        Ok(Self { _processes: (0..count).map(start).collect::<Result<_>>()? })
    }
}
