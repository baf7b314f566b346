//! `config/postgresql.toml`: PostgreSQL on a shared volume, under load during a move and crashes of
//! the server, the agent and the machine.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    disk::Disk,
    example,
    lock::Exclusive,
    postgresql::Clients,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, site::Site};

const MOUNT_POINT: &str = "/srv/postgresql";
const DEVICE: &str = "/dev/disk/by-id/wwn-0x600a098038304437415d4b6a59684a52";
/// Initializes the database as the example describes.
const PREPARE: &str = "install -d -o postgres /srv/postgresql/main
runuser -u postgres -- /usr/lib/postgresql/15/bin/initdb --data-checksums --no-sync /srv/postgresql/main
echo \"listen_addresses = '*'\" >>/srv/postgresql/main/postgresql.conf
echo 'host all all 192.0.2.0/24 trust' >>/srv/postgresql/main/pg_hba.conf";
/// A connection attempt that takes longer is retried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

// Support: services, real: PostgreSQL on a shared volume
// Tested: Switchover, service crash, agent crash and power loss.
#[test]
fn no_acknowledged_transaction_is_lost() -> Result<()> {
    let _lock = Exclusive::take()?;
    let disk = Disk::new("ext4", 1 << 30)?;
    disk.populate(MOUNT_POINT, PREPARE)?;
    let mut site = Site::open("postgresql.toml", Some((&disk, DEVICE)), |machines| machines)?;
    let owner = site.owner()?;
    site.assert_start_order(owner, &["volume", "postgres", "vip"])?;
    let clients = Clients::start(&site.scene.lab.client()?.ns, CONNECT_TIMEOUT, TIMEOUT)?;

    let owner = site.move_from(owner)?;
    clients.wait_for_progress()?;
    clients.audit()?;

    // PostgreSQL crashes and is restarted in place.
    let first = |site: &Site| site.node(owner)?.run(&["pgrep", "--oldest", "--exact", "postgres"]);
    let before = first(&site)?;
    site.node(owner)?.run(&["kill", "-KILL", before.trim()])?;
    wait::until(TIMEOUT, "another PostgreSQL", || Ok(first(&site).is_ok_and(|now| now != before)))?;
    clients.wait_for_progress()?;
    ensure!(site.owner()? == owner, "a single crash moved the group");
    clients.audit()?;

    // The agent crashes. PostgreSQL keeps running with the disk mounted, but is unreachable.
    let owner = site.kill_agent(owner)?;
    clients.wait_for_progress()?;
    clients.audit()?;

    // The machine loses power, and with it all data that was not yet on the disk.
    site.cut_power(owner, Some(MOUNT_POINT))?;
    site.confirm_off(owner)?;
    clients.wait_for_progress()?;
    clients.finish()?;
    Ok(())
}

#[test]
fn a_hung_server_moves_and_a_busy_mount_does_not_end_the_service() -> Result<()> {
    let _lock = Exclusive::take()?;
    let disk = Disk::new("ext4", 1 << 30)?;
    disk.populate(MOUNT_POINT, PREPARE)?;
    let strict = example::shipped("postgresql.toml")?.replace("create = true", "create = true\nbusy = \"fail\"");
    let mut site = Site::with_spec(Spec::standard("busy"), &strict, Some((&disk, DEVICE)), |machines| machines)?;
    let owner = site.owner()?;
    let clients = Clients::start(&site.scene.lab.client()?.ns, CONNECT_TIMEOUT, TIMEOUT)?;

    site.node(owner)?.run(&[
        "systemd-run",
        "--unit=holder",
        "--service-type=exec",
        "--working-directory",
        MOUNT_POINT,
        "sleep",
        "600",
    ])?;
    let refusal = Baton::move_group(&site.scene.lab, &site.scene.lab.nodes[owner], GROUP, site.name(1 - owner), &[]);
    ensure!(format!("{refusal:?}").contains("in use by sleep"), "{refusal:?}");
    clients.wait_for_progress()?;
    ensure!(site.owner()? == owner);
    site.node(owner)?.run(&["systemctl", "stop", "holder"])?;

    site.node(owner)?.run(&["pkill", "-STOP", "--exact", "postgres"])?;
    site.scene.wait_for_other_owner(owner, 50_000_000, 2 * TIMEOUT)?;
    clients.wait_for_progress()?;
    clients.finish().map(drop)
}
