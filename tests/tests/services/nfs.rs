//! `config/nfs-server.toml`: NFS-Ganesha on a shared volume.
//!
//! The client is libnfs, so the kernel needs no NFS support. NFSv3 reads work immediately after a
//! failover, while an NFSv4 open waits for the grace period.

use anyhow::{Context, Result};
use baton_lab::{disk::Disk, lock::Exclusive, topology::VIP4, wait};

use super::{TIMEOUT, example, site::Site};

const DEVICE: &str = "/dev/disk/by-id/wwn-0x600a098038304437415d4b6a59684a53";
const PREPARE: &str = "install -d -m 1777 /srv/nfs/share\necho kept >/srv/nfs/share/old";

// Support: services, real: NFS-Ganesha
// Tested: Switchover and agent crash.
// Not tested: A service crash.
#[test]
fn nfs_server_keeps_its_files_through_a_move_and_a_crash() -> Result<()> {
    let _lock = Exclusive::take()?;
    let disk = Disk::new("ext4", 64 << 20)?;
    disk.populate("/srv/nfs", PREPARE)?;
    let configuration = example::shipped("nfs-server.conf")?;
    let mut site = Site::open("nfs-server.toml", Some((&disk, DEVICE)), |machines| {
        machines.with_file("/etc/ganesha/ganesha.conf", &configuration)
    })?;
    let owner = site.owner()?;
    site.assert_start_order(owner, &["volume", "ganesha", "vip"])?;
    let old = ["nfs-cat", &format!("nfs://{VIP4}/srv/nfs/share/old?version=3")];
    site.wait_for_output(&old, "kept")?;

    let owner = site.move_from(owner)?;
    site.wait_for_output(&old, "kept")?;

    site.kill_agent(owner)?;
    site.wait_for_output(&old, "kept")?;

    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), "written")?;
    let local = file.path().to_str().context("the path is not UTF-8")?;
    let mut attempts = 0;
    let url = wait::until_some(TIMEOUT, "the end of the grace period", || {
        attempts += 1;
        let url = format!("nfs://{VIP4}/share/new{attempts}?version=4");
        Ok(site.run_on_client(&["nfs-cp", local, &url])?.map(|_| url))
    })?;
    site.wait_for_output(&["nfs-cat", &url], "written")?;
    Ok(())
}
