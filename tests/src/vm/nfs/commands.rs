//! The guest side of [`super`]: one `filesystem` resource without an agent, controlled by
//! line-based commands.

use std::{path::Path, time::Duration};

use anyhow::{Result, bail};
use baton_resources::filesystem::config::{self, Busy, Fsck};
use baton_resources::{Context, Operation, PeerNodes, Resource, ResourceInfo, Timeouts, Work, filesystem::Filesystem};
use baton_types::ids::GroupId;

use super::MOUNT;
use crate::vm::remote_resource;

/// The timeout of a probe or monitor operation under emulation.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(15);
const START_STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Executes the commands `start`, `stop`, `probe` and `monitor`. See [`remote_resource::serve`].
pub fn serve(device: &str) -> Result<()> {
    let common = ResourceInfo {
        group: GroupId::new("g"),
        name: "files".to_owned(),
        node: "guest".to_owned(),
        nodes: Vec::new(),
        peers: PeerNodes::default(),
        timeouts: Timeouts::new(MONITOR_TIMEOUT, START_STOP_TIMEOUT, START_STOP_TIMEOUT, MONITOR_TIMEOUT),
        monitor_interval: None,
        run_dir: Path::new("/run/baton").to_owned(),
        data_dir: Path::new("/var/lib/baton").to_owned(),
        realtime: false,
    };
    let spec = config::Filesystem {
        device: device.to_owned(),
        mount: MOUNT.into(),
        fs_type: "nfs4".to_owned(),
        options: Vec::new(),
        fsck: Fsck::Never,
        busy: Busy::Kill,
        create: true,
        monitor_write: true,
    };
    let mut files = Filesystem::new(&common, &spec);
    remote_resource::serve(async |line: &str| execute(&mut files, line).await)
}

async fn execute(files: &mut Filesystem, line: &str) -> Result<String> {
    let context = Context::new(GroupId::new("g"), 1);
    let limits = files.timeouts();
    Ok(match line {
        "start" => with_timeout(files.start(&context), limits, Operation::Start).await.map(|()| "done".to_owned())?,
        "stop" => with_timeout(files.stop(&context), limits, Operation::Stop).await.map(|()| "done".to_owned())?,
        "probe" => format!("{:?}", with_timeout(files.probe(), limits, Operation::Probe).await?),
        "monitor" => format!("{:?}", with_timeout(files.monitor(), limits, Operation::Monitor).await?),
        _ => bail!("unknown command: {line}"),
    })
}

/// Runs an operation with its timeout, as the executor does.
async fn with_timeout<T>(work: Work<'_, T>, limits: Timeouts, operation: Operation) -> Result<T> {
    Ok(work.within(limits.of(operation), "g/files", operation).await?)
}
