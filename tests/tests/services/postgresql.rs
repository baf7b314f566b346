//! `config/postgresql.toml`: PostgreSQL on a volume that both nodes reach, under load while everything fails that can.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{disk::Disk, lock::Exclusive, postgresql::Clients, wait};

use super::{LIMIT, site::Site};

const FOLDER: &str = "/srv/postgresql";
const DEVICE: &str = "/dev/disk/by-id/wwn-0x600a098038304437415d4b6a59684a52";
/// As the example says it.
const PREPARE: &str = "install -d -o postgres /srv/postgresql/main
runuser -u postgres -- /usr/lib/postgresql/15/bin/initdb --data-checksums --no-sync /srv/postgresql/main
echo \"listen_addresses = '*'\" >>/srv/postgresql/main/postgresql.conf
echo 'host all all 192.0.2.0/24 trust' >>/srv/postgresql/main/pg_hba.conf";
/// A connection that takes longer to be made is tried again.
const PATIENCE: Duration = Duration::from_secs(2);

#[test]
fn no_acknowledged_transaction_is_lost() -> Result<()> {
    let _one = Exclusive::take()?;
    let disk = Disk::new("ext4", 1 << 30)?;
    disk.fill(FOLDER, PREPARE)?;
    let mut site = Site::open("postgresql.toml", Some((&disk, DEVICE)), |machines| machines)?;
    let owner = site.owner()?;
    site.started_in_order(owner, &["volume", "postgres", "vip"])?;
    let clients = Clients::start(&site.scene.lab.client()?.ns, PATIENCE, LIMIT)?;

    let owner = site.move_from(owner)?;
    clients.go_on()?;
    clients.audit()?;

    // PostgreSQL dies, and is started again where it was.
    let first = |site: &Site| site.node(owner)?.run(&["pgrep", "--oldest", "--exact", "postgres"]);
    let before = first(&site)?;
    site.node(owner)?.run(&["kill", "-KILL", before.trim()])?;
    wait::until(LIMIT, "another PostgreSQL", || Ok(first(&site).is_ok_and(|now| now != before)))?;
    clients.go_on()?;
    ensure!(site.owner()? == owner, "it moved for one death");
    clients.audit()?;

    // The agent dies. PostgreSQL goes on, out of reach, and has the disk.
    let owner = site.kill_agent(owner)?;
    clients.go_on()?;
    clients.audit()?;

    // The machine dies, with all that it had not yet written to the disk.
    site.cut_power(owner, Some(FOLDER))?;
    site.confirm_off(owner)?;
    clients.go_on()?;
    clients.end()?;
    Ok(())
}
