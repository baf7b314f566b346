//! Creates an address conflict: a machine outside the cluster announces the VIPs on the client
//! network.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use baton_netlink::{RequestSocket, announce::FrameSender, link};

use crate::topology::{Lab, Machine};

/// The time between two announcements of [`claim_repeatedly`].
const PAUSE: Duration = Duration::from_millis(100);

/// Announces the VIPs three times, as other failover daemons do. The last announcement comes after
/// the owner has defended the addresses.
pub fn claim_repeatedly(outsider: &Machine) -> Result<()> {
    for _ in 0..3 {
        claim(outsider)?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

/// Announces the lab's VIPs once on the client network.
pub fn claim(outsider: &Machine) -> Result<()> {
    outsider.ns.run(|| -> Result<()> {
        let found = link::by_name(&mut RequestSocket::open()?, "front0")?;
        let sent = FrameSender::new(&found, &Lab::vips())?.send();
        ensure!(sent.failures.is_empty(), "{sent:?}");
        Ok(())
    })?
}
