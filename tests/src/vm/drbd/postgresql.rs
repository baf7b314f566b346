//! Tests `config/postgresql-drbd.toml` in guests: PostgreSQL on DRBD goes through repeated
//! failovers under load, and must not lose an acknowledged transaction.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use super::{
    pair::NAME,
    replicated::{self, Stack, TIMEOUT, wait_for_outdated},
};
use crate::{
    postgresql::Clients,
    trial::{self, Fault, TrialOptions},
    vm::{image::Image, kernel::Kernel},
};

/// The shipped example.
const EXAMPLE: &str = include_str!("../../../../config/postgresql-drbd.toml");
/// Debian's directories, which the example uses.
const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
const LIBRARIES: &str = "/usr/lib/postgresql/15/lib";
const SHARED: &str = "/usr/share/postgresql/15";
/// The faults to inject in rotation.
const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Move, Fault::CutOff];
/// A PostgreSQL backend process takes a long time to start under emulation.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Sets up the users and directories of a Debian system.
const SETUP: &str = "echo 'root:x:0:0::/root:/bin/sh
postgres:x:101:104::/srv:/bin/sh' >/etc/passwd
echo 'root:x:0:
postgres:x:104:' >/etc/group
mkdir -p /dev/shm /var/run/postgresql
mount -t tmpfs shm /dev/shm
chmod 1777 /dev/shm /tmp
chown postgres:postgres /var/run/postgresql";
/// Populates the disk as the example describes.
const FILL: &str = "mkfs.ext4 -q /dev/drbd0
mount -t ext4 /dev/drbd0 /srv
mkdir /srv/main
chown postgres:postgres /srv/main
su postgres -c '/usr/lib/postgresql/15/bin/initdb --data-checksums --no-sync --locale=C --encoding=UTF8 /srv/main'
echo \"listen_addresses = '*'
max_wal_size = 128MB\" >>/srv/main/postgresql.conf
echo 'host all all 192.0.2.0/24 trust' >>/srv/main/pg_hba.conf
umount /srv";

/// Runs the given number of failovers.
pub fn run(kernel: &Kernel, guest: &Path, failovers: usize) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    image.binary("/sbin/e2fsck", Path::new("/sbin/e2fsck"))?;
    for program in ["postgres", "initdb", "pg_isready"] {
        let path = format!("{PROGRAMS}/{program}");
        image.binary(&path, Path::new(&path))?;
    }
    for library in ["plpgsql.so", "dict_snowball.so"] {
        let path = format!("{LIBRARIES}/{library}");
        image.binary(&path, Path::new(&path))?;
    }
    image.dir(Path::new(SHARED))?;
    let (_, resources) = EXAMPLE.split_once("[[group.resource]]").context("the example has no resources")?;
    let resources = format!("[[group.resource]]{resources}")
        .replace("resource = \"postgresql\"", &format!("resource = \"{NAME}\""))
        .replace("/srv/postgresql", "/srv");
    let stack = Stack {
        name: "postgresql",
        resources: &resources,
        disk_mib: 512,
        memory_mib: 768,
        setup: SETUP,
        fill: FILL,
        two_nodes: false,
    };
    let mut scene = replicated::start(image, &stack)?.scene;
    scene.wait_until_steady(TIMEOUT)?;
    let clients = Clients::start(&scene.lab.client()?.ns, CONNECT_TIMEOUT, TIMEOUT)
        .with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    for (number, fault) in FAULTS.into_iter().cycle().take(failovers).enumerate() {
        let watch = TrialOptions { steady_timeout: TIMEOUT, ..TrialOptions::default() };
        let outcome = trial::run(&mut scene, fault, watch).with_context(|| replicated::progress(&mut scene))?;
        ensure!(outcome.after.is_some_and(|after| after != outcome.before), "no node took over: {outcome:?}");
        clients.wait_for_progress().with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
        let rows = clients.audit()?;
        wait_for_outdated(&mut scene, false)?;
        println!("  {}: {}: all {rows} acknowledged rows are present", number + 1, fault.name());
    }
    let processed = clients.finish()?;
    println!("  all {processed} acknowledged pgbench transactions are present and complete");
    Ok(())
}
