//! Finds out before a planned move whether the filesystem can be unmounted.

use std::{io, time::Duration};

use baton_types::ids::VoterId;

use super::{
    Filesystem,
    config::Busy,
    holders::{self, SearchScope},
    snapshot::MountSnapshot,
};
use crate::{Departure, Operation, Switchover, Work, blocking_calls::deadline};

const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Switchover for Filesystem {
    fn check_move(&mut self, _to: VoterId) -> Work<'_, Departure> {
        let spec = self.spec.clone();
        let known = self.known_target();
        let may_kill = self.spec.busy == Busy::Kill;
        let search = move || -> io::Result<_> {
            let snapshot = MountSnapshot::read(&spec, known.as_ref())?;
            let scope = SearchScope::of_mounts(snapshot.top.iter().chain(snapshot.copies(&spec)), spec.is_network());
            let mut sessions = if may_kill { Vec::new() } else { holders::holders(&scope)? };
            sessions.retain(|holder| holders::is_interactive(holder.pid));
            Ok((sessions, holders::kernel_holders(&scope)))
        };
        Work::pending(async move {
            let found =
                self.calls.run("the search for processes using the filesystem", deadline(SEARCH_TIMEOUT), search).await;
            // A filesystem that does not respond may be the reason for the move.
            let Ok(Ok((sessions, kernel_users))) = found else { return Ok(Departure::Normal) };
            if !sessions.is_empty() {
                let cause = format!("in use by {}", holders::describe_holders(&sessions, &[]));
                let remedy = "end these processes, or set `busy = \"kill\"`";
                return Err(self.common.failed(
                    Operation::Export,
                    self.spec.mount.display().to_string(),
                    cause,
                    remedy,
                ));
            }
            // The other holders may belong to the group, which only their stop can show.
            Ok(if may_kill && kernel_users.is_empty() { Departure::Normal } else { Departure::StopFirst })
        })
    }
}
