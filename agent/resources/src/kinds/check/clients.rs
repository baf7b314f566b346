//! Finds out from the clients' connections whether a service that does not answer its check is working.

use std::{collections::BTreeSet, net::IpAddr, thread, time::Duration};

use baton_config::{Check, ClusterConfig, Group, Probe};
use baton_host::{process::Process, tasks::spawn_blocking};
use baton_netlink::sock_diag::TcpSockets;

/// A service that has sent data this recently is working.
const RECENT: Duration = Duration::from_secs(1);
/// How long the process of a service is observed if all its connections are idle.
const OBSERVATION: Duration = Duration::from_millis(100);

/// The VIPs at which a checked service has its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clients(BTreeSet<IpAddr>);

impl Clients {
    /// Returns the VIPs of all groups that have the same probe, and therefore the same service. There are
    /// none for a group whose connections cannot outlive a move, or for a probe that asks no service.
    pub fn of(cluster: &ClusterConfig, group: &Group, check: &Check) -> Self {
        let asks_a_service = matches!(check.probe, Probe::Http(_) | Probe::Tcp(_) | Probe::Command(_));
        if !asks_a_service || group.stop_limit().is_some() {
            return Self::default();
        }
        let has_probe = |other: &&Group| {
            let required = other.resources.iter().filter_map(super::node_check);
            required.chain(other.tracks.iter().map(|track| &track.check)).any(|it| it.probe == check.probe)
        };
        Self(cluster.groups.values().filter(has_probe).flat_map(Group::addresses).collect())
    }

    /// Without evidence, the answer is no, and the check has its usual effect.
    pub(super) async fn are_served(&self) -> bool {
        let vips = self.0.clone();
        !vips.is_empty() && spawn_blocking(move || are_served(&vips)).await.unwrap_or(false)
    }
}

fn are_served(vips: &BTreeSet<IpAddr>) -> bool {
    let mut has_sent = false;
    let mut has_unread_data = false;
    let mut sample = None;
    let listed = TcpSockets::open().and_then(|mut sockets| {
        sockets.for_each_open(|connection| {
            let is_client = vips.contains(&connection.local) && connection.local != connection.remote;
            // A connection that retransmits does not show that its client is served.
            if !is_client || connection.replies.timeouts > 0 {
                return;
            }
            has_sent |= connection.silent_for < RECENT;
            has_unread_data |= connection.has_unread_data;
            sample = Some(connection.inode);
        })
    });
    // Idle connections can fill a service too.
    listed.is_ok() && (has_sent || (!has_unread_data && sample.is_some_and(has_live_holder)))
}

fn has_live_holder(inode: u32) -> bool {
    let Some(holder) = Process::in_current_netns().find(|process| process.holds_any_socket(&[inode].into())) else {
        return false;
    };
    let before = holder.activity();
    thread::sleep(OBSERVATION);
    holder.activity().shows_life_since(&before)
}
