//! DRBD by generic netlink: states, roles and connections of its resources, without a program in between.
//!
//! The same commands do for 8.4, which Linux has, and for 9: what is sent names a resource in both ways, and the family says
//! which version it is. Only 8.4 was ever run with this.
//!
//! A change of role is a system call that lasts until the peer has agreed, or until the handler `fence-peer` has answered:
//! callers make it on a thread that may wait.

pub mod error;
mod message;
pub mod state;
pub mod watch;

use std::collections::BTreeMap;

use rustix::io::Errno;

pub use self::{error::DrbdError, watch::Watch};
use self::{
    message::{Command, Context, Notification, forced},
    state::{Connection, Disk, Peer, Resource, Role},
};
use super::{NetlinkError, RequestSocket, generic::Family};

/// The family's name, in all versions.
const FAMILY: &str = "drbd";

/// What a primary does when it loses its peer (`fencing` in drbd.conf(5)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    /// It goes on.
    DontCare,
    /// It calls `fence-peer`, and goes on meanwhile.
    ResourceOnly,
    /// Its writes wait until `fence-peer` says that the peer is fenced.
    ResourceAndStonith,
}

/// DRBD in this machine's kernel. One thread uses it at a time. Whoever asks often keeps it: to open a socket and to find the family
/// costs as much as a question.
#[derive(Debug)]
pub struct Drbd {
    socket: RequestSocket,
    family: Family,
}

impl Drbd {
    /// Opens a socket and finds the family.
    ///
    /// # Errors
    /// [`DrbdError::Missing`] when no such module is loaded.
    pub fn open() -> Result<Self, DrbdError> {
        let mut socket = RequestSocket::open_generic()?;
        let family = find(&mut socket)?;
        Ok(Self { socket, family })
    }

    /// All resources, by name.
    ///
    /// # Errors
    /// [`DrbdError::Netlink`] when the kernel does not answer.
    pub fn resources(&mut self) -> Result<BTreeMap<String, Resource>, DrbdError> {
        let version = self.family.version;
        let mut resources: BTreeMap<String, Resource> = BTreeMap::new();
        self.list(Command::States, "", |told| {
            if !told.context.resource.is_empty() {
                told.apply(resources.entry(told.context.resource.clone()).or_default(), version);
            }
        })?;
        Ok(resources)
    }

    /// One resource; `None`: it is not configured here.
    ///
    /// # Errors
    /// As [`Self::resources`].
    pub fn resource(&mut self, name: &str) -> Result<Option<Resource>, DrbdError> {
        Ok(self.resources()?.remove(name))
    }

    /// What a resource does when it loses its peer; `None`: it has no disk, or no connection, that would say so. Only for one that is there
    /// ([`Self::resource`]): of any other, DRBD 8.4 repeats for ever that it does not know it.
    ///
    /// # Errors
    /// As [`Self::resources`].
    pub fn fencing(&mut self, name: &str) -> Result<Option<Fencing>, DrbdError> {
        let version = self.family.version;
        let command = if version < 2 { Command::Devices } else { Command::Connections };
        let mut found = None;
        // Of several volumes the most careless counts.
        self.list(command, name, |told| found = found.into_iter().chain(told.fencing(version)).min())?;
        Ok(found.map(|policy| match policy {
            0 => Fencing::DontCare,
            1 => Fencing::ResourceOnly,
            _ => Fencing::ResourceAndStonith,
        }))
    }

    /// Changes the role of a resource here. That it has it already is no error.
    ///
    /// # Errors
    /// [`DrbdError::Refused`]; its code says why.
    pub fn set_role(&mut self, name: &str, resource: &Resource, role: Role) -> Result<(), DrbdError> {
        let (command, action) = match role {
            Role::Primary => (Command::Primary, "promote"),
            Role::Secondary | Role::Unknown => (Command::Secondary, "demote"),
        };
        // 8.4 has a role for each volume.
        let volumes = if self.family.version < 2 { resource.devices.len() } else { 1 };
        for device in resource.devices.values().take(volumes) {
            let context = Context { resource: name.to_owned(), minor: Some(device.minor), ..Context::default() };
            self.ask(command, &context, action)?;
        }
        Ok(())
    }

    /// Ends the connection to a peer without asking it: for one that is dead, or must be left behind.
    ///
    /// # Errors
    /// [`DrbdError::Refused`]. That there is no connection is no error.
    pub fn disconnect(&mut self, name: &str, node: u32, peer: &Peer) -> Result<(), DrbdError> {
        if peer.connection == Connection::StandAlone {
            return Ok(());
        }
        // 8.4 finds a connection by its addresses, and wants to hear nothing else; 9 by the resource and the peer's number.
        let context = if self.family.version < 2 {
            let path = peer.paths.first().cloned().unwrap_or_default();
            Context { own_address: path.own, peer_address: path.peer, ..Context::default() }
        } else {
            Context { resource: name.to_owned(), node: Some(node), ..Context::default() }
        };
        self.ask(Command::Disconnect, &context, "disconnect")
    }

    /// Takes the disks of a resource away, whoever uses them. They are gone when its state says so, soon after.
    ///
    /// # Errors
    /// [`DrbdError::Refused`].
    pub fn detach(&mut self, name: &str, resource: &Resource) -> Result<(), DrbdError> {
        self.each(Command::Detach, name, resource, "detach the disk of")
    }

    /// Ends the writes that wait with errors, so that whoever uses the resource can end. Only after [`Self::detach`]: with a disk
    /// they would be carried out on this side alone, which is a split brain.
    ///
    /// # Errors
    /// [`DrbdError::Refused`]; also when a disk is still there.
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
        self.each(Command::ResumeIo, name, &resource, "fail pending writes on")
    }

    /// Takes a resource out of the kernel: what it holds is only in its configuration and on its disk then.
    ///
    /// # Errors
    /// [`DrbdError::Refused`], while it is in use. That it is not there is no error.
    pub fn down(&mut self, name: &str) -> Result<(), DrbdError> {
        const UNKNOWN: i32 = 158;
        match self.ask(Command::Down, &Context { resource: name.to_owned(), ..Context::default() }, "take down") {
            Err(DrbdError::Refused { code: UNKNOWN, .. }) => Ok(()),
            other => other,
        }
    }

    /// Gives a command for each volume.
    fn each(
        &mut self,
        command: Command,
        name: &str,
        resource: &Resource,
        action: &'static str,
    ) -> Result<(), DrbdError> {
        for device in resource.devices.values() {
            let context = Context { resource: name.to_owned(), minor: Some(device.minor), ..Context::default() };
            self.ask(command, &context, action)?;
        }
        Ok(())
    }

    fn ask(&mut self, command: Command, context: &Context, action: &'static str) -> Result<(), DrbdError> {
        let object = if context.resource.is_empty() { "the peer" } else { &context.resource };
        let (_, answer) = self.with_family(|socket, family| {
            socket.get(family.id, &forced(context.command(command, family.version), command), object)
        })?;
        let told = Notification::read(&answer);
        let (code, cause) = match &told {
            Some(told) => (told.code, told.refusal()),
            None => (0, Some("invalid response".to_owned())),
        };
        cause.map_or(Ok(()), |cause| Err(DrbdError::Refused { action, object: object.to_owned(), code, cause }))
    }

    fn list(&mut self, command: Command, name: &str, mut each: impl FnMut(&Notification<'_>)) -> Result<(), DrbdError> {
        let context = Context { resource: name.to_owned(), ..Context::default() };
        let listed =
            self.with_family(|socket, family| socket.dump(family.id, &context.command(command, family.version)))?;
        for (kind, payload) in listed {
            if let Some(told) = Notification::read(&payload).filter(|_| kind == self.family.id) {
                each(&told);
            }
        }
        Ok(())
    }

    /// Asks the kernel, and once more when the family has another number than before: its module was loaded anew. Of a number that
    /// is nobody's nothing was carried out.
    fn with_family<T>(
        &mut self,
        ask: impl Fn(&mut RequestSocket, &Family) -> Result<T, NetlinkError>,
    ) -> Result<T, DrbdError> {
        match ask(&mut self.socket, &self.family) {
            Err(error) if error.errno() == Some(Errno::NOENT) => {
                self.family = find(&mut self.socket)?;
                Ok(ask(&mut self.socket, &self.family)?)
            }
            done => Ok(done?),
        }
    }
}

fn find(socket: &mut RequestSocket) -> Result<Family, DrbdError> {
    Family::find(socket, FAMILY).map_err(|error| match error.errno() {
        Some(Errno::NOENT) => DrbdError::Missing,
        _ => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernels that the tests run on have none; in guests they have ([`docs/internals/vm.md`]).
    #[test]
    fn a_kernel_without_it_is_told() {
        if let Err(error) = Drbd::open() {
            assert_eq!(error, DrbdError::Missing);
            assert!(error.to_string().contains("modprobe drbd"));
        }
    }
}
