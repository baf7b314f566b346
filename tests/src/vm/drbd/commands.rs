//! The guest side of [`super`]: one `drbd` resource without an agent, controlled by line-based
//! commands.

use std::{
    collections::BTreeMap,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_netlink::drbd::{Drbd as Kernel, state::Role};
use baton_protocol::entry::Writer;
use baton_resources::drbd::config;
use baton_resources::fencing::Target;
use baton_resources::{
    Context, Notifier, Operation, PeerNodes, Promotable as _, Readiness, Replicated as _, Resource, ResourceInfo,
    Standby as _, Timeouts, Work, drbd::Drbd,
};
use baton_types::ids::{GroupId, VoterId};

use crate::vm::remote_resource;

/// The timeout of an operation under emulation.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a demotion. It always expires while the device is in use, so it is shorter.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(20);

/// Executes the commands `attend`, `start`, `stop`, `fence`, `probe`, `ready`, `state` and
/// `time METHOD COUNT`. See [`remote_resource::serve`].
pub fn serve(resource: &str) -> Result<()> {
    let common = ResourceInfo {
        group: GroupId::new("g"),
        name: "disk".to_owned(),
        node: "guest".to_owned(),
        nodes: Vec::new(),
        peers: PeerNodes::default(),
        timeouts: Timeouts { demote: IN_USE_TIMEOUT, ..Timeouts::all(TIMEOUT) },
        monitor_interval: None,
        run_dir: Path::new("/run/baton").to_owned(),
        data_dir: Path::new("/var/lib/baton").to_owned(),
        realtime: false,
    };
    let spec = config::Drbd { resource: resource.to_owned() };
    let notifier = Notifier::new(|event| println!("event {:?}", event.kind));
    let mut drbd = Drbd::new(&common, spec, &notifier);
    remote_resource::serve(async |line: &str| execute(&mut drbd, resource, line).await)
}

async fn execute(drbd: &mut Drbd, name: &str, line: &str) -> Result<String> {
    let context = Context::new(GroupId::new("g"), 1);
    let done = |()| "done".to_owned();
    let args: Vec<&str> = line.split_whitespace().collect();
    Ok(match args[..] {
        ["attend"] => with_timeout(drbd.start_standby()).await.map(done)?,
        ["start"] => {
            with_timeout(drbd.start(&context)).await?;
            with_timeout(drbd.promote(&context)).await.map(done)?
        }
        ["stop"] => {
            with_timeout(drbd.unblock()).await?;
            with_timeout(drbd.demote(&context)).await?;
            with_timeout(drbd.stop(&context)).await.map(done)?
        }
        ["fence"] => {
            let writer = Writer { node: VoterId(1), epoch: 1 };
            let (group, name, claims) = (GroupId::new("g"), "the peer".into(), BTreeMap::new());
            let mut fence = drbd.fence().context("the resource has no fence")?;
            fence.fence(&Target { group, epoch: 2, writer, name, claims }).await.map(done)?
        }
        ["probe"] => format!("{:?}", with_timeout(drbd.probe()).await?),
        ["ready"] => match with_timeout(drbd.readiness()).await? {
            Readiness::Ready => "ready".to_owned(),
            Readiness::NotReady(reason) => reason,
        },
        ["state"] => Kernel::open()?.resource(name)?.map_or_else(|| "none".to_owned(), |r| r.to_string()),
        ["time", method, times] => {
            // Reuse one netlink socket, as the agent does.
            let mut kernel = Kernel::open()?;
            let mut taken =
                (0..times.parse()?).map(|_| time_promotion(&mut kernel, method, name)).collect::<Result<Vec<_>>>()?;
            taken.sort_unstable();
            taken.get(taken.len() / 2).context("the count must be positive")?.as_micros().to_string()
        }
        _ => bail!("unknown command: {line}"),
    })
}

async fn with_timeout<T>(work: Work<'_, T>) -> Result<T> {
    Ok(work.within(2 * TIMEOUT, "g/disk", Operation::Start).await?)
}

/// Measures a promotion, including all steps that the agent performs, and demotes the resource
/// again.
fn time_promotion(kernel: &mut Kernel, method: &str, name: &str) -> Result<Duration> {
    let begin = Instant::now();
    match method {
        "netlink" => set_role(kernel, name, Role::Primary)?,
        "drbdsetup" => run(&["/lib/drbd/drbdsetup-84", "primary", "0"])?,
        "drbdadm" => run(&["/sbin/drbdadm", "primary", name])?,
        _ => bail!("{method} is not a valid method"),
    }
    let taken = begin.elapsed();
    set_role(kernel, name, Role::Secondary)?;
    Ok(taken)
}

fn set_role(kernel: &mut Kernel, name: &str, role: Role) -> Result<()> {
    let resource = kernel.resource(name)?.context("the kernel has no such DRBD resource")?;
    Ok(kernel.set_role(name, &resource, role)?)
}

fn run(args: &[&str]) -> Result<()> {
    let output = Command::new(args[0]).args(&args[1..]).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
