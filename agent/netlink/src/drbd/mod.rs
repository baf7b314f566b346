//! Queries and controls DRBD resources through generic netlink, without running a command.
//!
//! The same requests work for DRBD 8.4, which is part of Linux, and for DRBD 9. They identify a
//! resource in both ways, and the family reports its version. Only 8.4 has been tested.
//!
//! A role change blocks until the peer has agreed or the `fence-peer` handler has returned, so
//! callers must use a thread that may block.

pub mod error;
pub(crate) mod generic;
mod message;
pub mod state;
pub mod watch;

use std::collections::BTreeMap;

use libc::NETLINK_GENERIC;
use rustix::io::Errno;

pub use self::{error::DrbdError, watch::Watch};
use self::{
    generic::Family,
    message::{Command, Context, Notification, with_force_flag},
    state::{Connection, Disk, Peer, Resource, Role},
};
use crate::{
    NetlinkError,
    transport::{NetlinkSocket, retry_interrupted},
};

/// The generic netlink family name in all versions.
const FAMILY: &str = "drbd";

/// What a primary does when it loses its peer (`fencing` in drbd.conf(5)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    /// The primary continues.
    DontCare,
    /// The primary calls `fence-peer` and continues in the meantime.
    ResourceOnly,
    /// The primary suspends writes until `fence-peer` confirms that the peer is fenced.
    ResourceAndStonith,
}

/// A connection to the DRBD kernel module. Keep it for repeated queries, because opening it costs
/// as much as a query.
#[derive(Debug)]
pub struct Drbd {
    socket: NetlinkSocket,
    family: Family,
}

impl Drbd {
    /// Opens a socket and resolves the family.
    ///
    /// # Errors
    /// Returns [`DrbdError::Missing`] if the module is not loaded.
    pub fn open() -> Result<Self, DrbdError> {
        let mut socket = NetlinkSocket::open(NETLINK_GENERIC)?;
        let family = find_family(&mut socket)?;
        Ok(Self { socket, family })
    }

    /// Returns all resources by name.
    pub fn resources(&mut self) -> Result<BTreeMap<String, Resource>, DrbdError> {
        let version = self.family.version;
        let mut resources: BTreeMap<String, Resource> = BTreeMap::new();
        self.list(Command::States, "", |notification| {
            if !notification.context.resource.is_empty() {
                notification.apply(resources.entry(notification.context.resource.clone()).or_default(), version);
            }
        })?;
        Ok(resources)
    }

    /// Returns a resource, or `None` if it is not configured on this machine.
    pub fn resource(&mut self, name: &str) -> Result<Option<Resource>, DrbdError> {
        Ok(self.resources()?.remove(name))
    }

    /// Returns a resource's fencing policy, or `None` if it has no disk or connection that defines
    /// one. Only the connections to the peers in `resource` count.
    ///
    /// The resource must exist (see [`Self::resource`]). For an unknown resource, DRBD 8.4 repeats
    /// its error message endlessly.
    pub fn fencing(&mut self, name: &str, resource: &Resource) -> Result<Option<Fencing>, DrbdError> {
        let version = self.family.version;
        let command = if version < 2 { Command::Devices } else { Command::Connections };
        let mut found = None;
        // With several volumes, the weakest policy applies.
        self.list(command, name, |notification| {
            if version < 2 || notification.context.node.is_none_or(|node| resource.peers.contains_key(&node)) {
                found = found.into_iter().chain(notification.fencing(version)).min();
            }
        })?;
        Ok(found.map(|policy| match policy {
            0 => Fencing::DontCare,
            1 => Fencing::ResourceOnly,
            _ => Fencing::ResourceAndStonith,
        }))
    }

    /// Changes the local role of a resource. It is not an error if the resource already has that
    /// role.
    pub fn set_role(&mut self, name: &str, resource: &Resource, role: Role) -> Result<(), DrbdError> {
        let (command, action) = match role {
            Role::Primary => (Command::Primary, "promote"),
            Role::Secondary | Role::Unknown => (Command::Secondary, "demote"),
        };
        // DRBD 8.4 has a separate role for each volume.
        let volumes = if self.family.version < 2 { resource.devices.len() } else { 1 };
        for device in resource.devices.values().take(volumes) {
            let context = Context { resource: name.to_owned(), minor: Some(device.minor), ..Context::default() };
            self.send_command(command, &context, action)?;
        }
        Ok(())
    }

    /// Forcibly disconnects from a peer that is dead or must be left behind. It is not an error if
    /// there is no connection.
    pub fn disconnect(&mut self, name: &str, node: u32, peer: &Peer) -> Result<(), DrbdError> {
        if peer.connection == Connection::StandAlone {
            return Ok(());
        }
        // DRBD 8.4 identifies a connection by its addresses and accepts nothing else. DRBD 9 uses
        // the resource name and the node ID.
        let context = if self.family.version < 2 {
            let path = peer.paths.first().cloned().unwrap_or_default();
            Context { own_address: path.own, peer_address: path.peer, ..Context::default() }
        } else {
            Context { resource: name.to_owned(), node: Some(node), ..Context::default() }
        };
        self.send_command(Command::Disconnect, &context, "disconnect")
    }

    /// Forcibly detaches the disks of a resource, even if they are in use. The resource's state
    /// shows when the detach has completed.
    pub fn detach(&mut self, name: &str, resource: &Resource) -> Result<(), DrbdError> {
        self.send_per_volume(Command::Detach, name, resource, "detach the disk of")
    }

    /// Fails suspended writes, so that the resource's users can exit. This is refused until
    /// [`Self::detach`] has completed, because the writes would otherwise reach only the local disk
    /// and cause a split brain.
    pub fn fail_writes(&mut self, name: &str) -> Result<(), DrbdError> {
        let resource = self.resource(name)?.unwrap_or_default();
        if resource.devices.values().any(|device| device.disk != Disk::Diskless) {
            let cause = "the disk is still attached".to_owned();
            return Err(DrbdError::Refused {
                action: "fail pending writes on",
                object: name.to_owned(),
                code: 0,
                cause,
            });
        }
        self.send_per_volume(Command::ResumeIo, name, &resource, "fail pending writes on")
    }

    /// Removes a resource from the kernel. Fails while the resource is in use, and succeeds if it
    /// does not exist.
    pub fn down(&mut self, name: &str) -> Result<(), DrbdError> {
        const UNKNOWN: i32 = 158;
        match self.send_command(
            Command::Down,
            &Context { resource: name.to_owned(), ..Context::default() },
            "take down",
        ) {
            Err(DrbdError::Refused { code: UNKNOWN, .. }) => Ok(()),
            other => other,
        }
    }

    fn send_per_volume(
        &mut self,
        command: Command,
        name: &str,
        resource: &Resource,
        action: &'static str,
    ) -> Result<(), DrbdError> {
        for device in resource.devices.values() {
            let context = Context { resource: name.to_owned(), minor: Some(device.minor), ..Context::default() };
            self.send_command(command, &context, action)?;
        }
        Ok(())
    }

    fn send_command(&mut self, command: Command, context: &Context, action: &'static str) -> Result<(), DrbdError> {
        let object = if context.resource.is_empty() { "the peer" } else { &context.resource };
        let response = self.with_family(|socket, family| {
            socket.get(family.id, &with_force_flag(context.command(command, family.version), command), object)
        })?;
        let notification = Notification::read(&response);
        let (code, cause) = match &notification {
            Some(notification) => (notification.code, notification.refusal()),
            None => (0, Some("invalid response".to_owned())),
        };
        cause.map_or(Ok(()), |cause| Err(DrbdError::Refused { action, object: object.to_owned(), code, cause }))
    }

    fn list(&mut self, command: Command, name: &str, mut each: impl FnMut(&Notification<'_>)) -> Result<(), DrbdError> {
        let context = Context { resource: name.to_owned(), ..Context::default() };
        let payloads = self.with_family(|socket, family| {
            retry_interrupted(|| {
                let mut payloads = Vec::new();
                let request = context.command(command, family.version);
                let interrupted = socket.dump(family.id, &request, "DRBD resources", |kind, payload| {
                    payloads.extend((kind == family.id).then(|| payload.to_vec()));
                })?;
                Ok((payloads, interrupted))
            })
        })?;
        payloads.iter().filter_map(|payload| Notification::read(payload)).for_each(|notification| each(&notification));
        Ok(())
    }

    /// Sends a request, and retries once if the family ID has changed because the module was
    /// reloaded. A request to an unknown ID has no effect.
    fn with_family<T>(
        &mut self,
        request: impl Fn(&mut NetlinkSocket, &Family) -> Result<T, NetlinkError>,
    ) -> Result<T, DrbdError> {
        match request(&mut self.socket, &self.family) {
            Err(error) if error.errno() == Some(Errno::NOENT) => {
                self.family = find_family(&mut self.socket)?;
                Ok(request(&mut self.socket, &self.family)?)
            }
            done => Ok(done?),
        }
    }
}

fn find_family(socket: &mut NetlinkSocket) -> Result<Family, DrbdError> {
    Family::find(socket, FAMILY).map_err(|error| match error.errno() {
        Some(Errno::NOENT) => DrbdError::Missing,
        _ => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test machines have no DRBD module. It is tested in guests instead
    /// (docs/internals/vm.md).
    #[test]
    fn missing_module_is_reported() {
        if let Err(error) = Drbd::open() {
            assert_eq!(error, DrbdError::Missing);
            assert!(error.to_string().contains("modprobe drbd"));
        }
    }
}
