//! Encodes DRBD's commands and decodes its replies and notifications (linux/drbd_genl.h,
//! drbd_genl_api.h).

use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_generic::GenlHeader;

use super::{
    error::describe_code,
    generic::Message,
    state::{Connection, Device, Disk, Path, Peer, Replication, Resource, Role, Suspended},
    watch::Event,
};
use crate::transport::wire::{attribute, attributes, put, text, u32_at};

/// The administrative commands (`DRBD_ADM_*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Disconnect = 11,
    Primary = 14,
    Secondary = 15,
    Detach = 18,
    ResumeIo = 24,
    Down = 27,
    Devices = 31,
    Connections = 32,
    /// Dumps the current state as a series of notifications.
    States = 38,
}

/// The notifications about a resource, a volume, a connection, a peer's volume, and a handler call.
const RESOURCE_STATE: u8 = 34;
const DEVICE_STATE: u8 = 35;
const CONNECTION_STATE: u8 = 36;
const PEER_DEVICE_STATE: u8 = 37;
const HANDLER: u8 = 40;

/// The top-level attributes (`DRBD_NLA_*`), all of which are nested.
const REPLY: u16 = 1;
const CONTEXT: u16 = 2;
const DISK_CONF: u16 = 3;
const NET_CONF: u16 = 5;
const DISCONNECT_PARMS: u16 = 12;
const DETACH_PARMS: u16 = 13;
const RESOURCE_INFO: u16 = 15;
const DEVICE_INFO: u16 = 16;
const CONNECTION_INFO: u16 = 17;
const PEER_DEVICE_INFO: u16 = 18;
const NOTIFICATION: u16 = 23;
const HANDLER_INFO: u16 = 24;
/// The addresses of a connection's paths, alternating between local and peer. Version 9 reports
/// them here instead of in [`CONTEXT`].
const PATHS: u16 = 28;

/// The attributes in [`CONTEXT`].
const VOLUME: u16 = 1;
const NAME: u16 = 2;
const OWN_ADDRESS: u16 = 3;
const PEER_ADDRESS: u16 = 4;
const PEER_NODE: u16 = 6;

/// `struct drbd_genlmsghdr` holds the minor number, followed by flags in a request or the return
/// code in a reply.
const FAMILY_HEADER_LEN: usize = 8;
const NO_MINOR: u32 = u32::MAX;
const HEADERS_LEN: usize = GenlHeader::LEN + FAMILY_HEADER_LEN;

/// The notification type for an object that was destroyed.
const DESTROYED: u32 = 3;
/// The notification type for a handler that is about to be called.
const CALLED: u32 = 4;
/// A flag that more notifications about the same change follow.
const CONTINUES: u32 = 0x8000;

/// The object that a message refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Context {
    pub resource: String,
    pub minor: Option<u32>,
    pub volume: Option<u32>,
    /// The peer's node ID (version 9 only).
    pub node: Option<u32>,
    pub own_address: Vec<u8>,
    pub peer_address: Vec<u8>,
}

impl Context {
    /// Encodes a command for this object and the given family version.
    pub fn command(&self, command: Command, version: u8) -> Message {
        let mut header = self.minor.unwrap_or(NO_MINOR).to_ne_bytes().to_vec();
        header.extend([0; 4]);
        let mut context = Vec::new();
        if !self.resource.is_empty() {
            put(&mut context, NAME, &[self.resource.as_bytes(), &[0]].concat());
        }
        for (kind, address) in [(OWN_ADDRESS, &self.own_address), (PEER_ADDRESS, &self.peer_address)] {
            if !address.is_empty() {
                put(&mut context, kind, address);
            }
        }
        if let Some(node) = self.node {
            put(&mut context, PEER_NODE, &node.to_ne_bytes());
        }
        let message = Message::new(command as u8, version, &header);
        if context.is_empty() { message } else { message.with(CONTEXT | NLA_F_NESTED, &context) }
    }

    fn read(list: &[u8]) -> Self {
        let mut context = Self::default();
        for (kind, value) in attributes(list, 0) {
            match kind {
                VOLUME => context.volume = u32_at(value, 0),
                NAME => context.resource = text(value),
                OWN_ADDRESS => context.own_address = value.to_vec(),
                PEER_ADDRESS => context.peer_address = value.to_vec(),
                PEER_NODE => context.node = u32_at(value, 0),
                _ => {}
            }
        }
        context
    }
}

/// Adds the force flag to commands that take one. It is the only parameter that this crate sends.
pub(super) fn with_force_flag(message: Message, command: Command) -> Message {
    let parms = match command {
        Command::Disconnect => DISCONNECT_PARMS,
        Command::Detach => DETACH_PARMS,
        _ => return message,
    };
    let mut list = Vec::new();
    put(&mut list, 1, &[1]);
    message.with(parms | NLA_F_NESTED, &list)
}

/// A reply or notification from the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notification<'a> {
    pub command: u8,
    pub context: Context,
    /// The return code, in a reply.
    pub code: i32,
    payload: &'a [u8],
}

impl<'a> Notification<'a> {
    /// Parses the payload of a DRBD message.
    pub fn read(payload: &'a [u8]) -> Option<Self> {
        let minor = u32_at(payload, GenlHeader::LEN)?;
        let code = u32_at(payload, GenlHeader::LEN + 4)?.cast_signed();
        let mut notification = Self { command: *payload.first()?, context: Context::default(), code, payload };
        notification.context = notification.list(CONTEXT).map(Context::read).unwrap_or_default();
        notification.context.minor = (minor != NO_MINOR).then_some(minor);
        Some(notification)
    }

    fn list(&self, wanted: u16) -> Option<&'a [u8]> {
        attribute(self.payload, HEADERS_LEN, wanted)
    }

    /// Returns the numeric value of the `fencing` policy.
    pub fn fencing(&self, version: u8) -> Option<u32> {
        let (list, key) = if version < 2 { (DISK_CONF, 7) } else { (NET_CONF, 30) };
        number(self.list(list)?, key)
    }

    /// Returns the reason why a command was refused, or `None` if it succeeded.
    pub fn refusal(&self) -> Option<String> {
        // 101 is NO_ERROR, and 1 to 99 mean that the state changed or was already as requested.
        if self.code == 101 || (1..100).contains(&self.code) {
            return None;
        }
        let messages: Vec<String> =
            self.list(REPLY).into_iter().flat_map(|list| attributes(list, 0)).map(|(_, v)| text(v)).collect();
        let description = describe_code(self.code);
        Some(if messages.is_empty() { description } else { format!("{description} ({})", messages.join("; ")) })
    }

    /// Converts a notification to an event. Returns `None` for irrelevant ones, such as progress
    /// reports.
    pub fn event(&self) -> Option<Event> {
        let resource = self.context.resource.clone();
        match self.command {
            DEVICE_STATE => Some(Event::Disk(resource)),
            RESOURCE_STATE..=PEER_DEVICE_STATE => Some(Event::Changed(resource)),
            HANDLER if self.notification() == Some(CALLED) => {
                let handler = attribute(self.list(HANDLER_INFO)?, 0, 1)?;
                Some(Event::Handler { resource, handler: text(handler) })
            }
            _ => None,
        }
    }

    /// Returns the paths of a connection.
    fn paths(&self) -> Vec<Path> {
        let Context { own_address, peer_address, .. } = &self.context;
        let mut paths = Vec::new();
        if !peer_address.is_empty() {
            paths.push(Path { own: own_address.clone(), peer: peer_address.clone() });
        }
        let mut own = Vec::new();
        for (kind, value) in attributes(self.list(PATHS).unwrap_or_default(), 0) {
            match kind {
                1 => own = value.to_vec(),
                2 => paths.push(Path { own: std::mem::take(&mut own), peer: value.to_vec() }),
                _ => {}
            }
        }
        paths
    }

    fn notification(&self) -> Option<u32> {
        Some(number(self.list(NOTIFICATION)?, 1)? & !CONTINUES)
    }

    /// Applies a state notification to its resource.
    pub fn apply(&self, resource: &mut Resource, version: u8) {
        if self.notification() == Some(DESTROYED) {
            return;
        }
        let info = |kind| self.list(kind).unwrap_or_default();
        let Context { volume, node, minor, .. } = &self.context;
        let node = node.unwrap_or_default();
        match self.command {
            RESOURCE_STATE => {
                let info = info(RESOURCE_INFO);
                resource.role = Role::from_code(number(info, 1).unwrap_or_default());
                resource.suspended = Suspended {
                    user: flag(info, 2),
                    no_data: flag(info, 3),
                    fence: flag(info, 4),
                    quorum: flag(info, 5),
                };
            }
            DEVICE_STATE => {
                let disk = number(info(DEVICE_INFO), 1).and_then(|n| Disk::from_code(n, version));
                if let (Some(volume), Some(minor), Some(disk)) = (volume, minor, disk) {
                    resource.devices.insert(*volume, Device { minor: *minor, disk });
                }
            }
            CONNECTION_STATE => {
                let info = info(CONNECTION_INFO);
                let peer: &mut Peer = resource.peers.entry(node).or_default();
                peer.connection = Connection::from_code(number(info, 1).unwrap_or_default());
                peer.role = Role::from_code(number(info, 2).unwrap_or_default());
                peer.paths = self.paths();
            }
            PEER_DEVICE_STATE => {
                let info = info(PEER_DEVICE_INFO);
                let replication = Replication::from_code(number(info, 1).unwrap_or_default());
                let disk = number(info, 2).and_then(|n| Disk::from_code(n, version)).unwrap_or_default();
                if let Some(volume) = volume {
                    resource.peers.entry(node).or_default().volumes.insert(*volume, (replication, disk));
                }
            }
            _ => {}
        }
    }
}

/// Returns a `u32` attribute from a nested list.
fn number(list: &[u8], key: u16) -> Option<u32> {
    u32_at(attribute(list, 0, key)?, 0)
}

/// Returns a one-byte flag from a nested list.
fn flag(list: &[u8], key: u16) -> bool {
    attributes(list, 0).any(|(kind, value)| kind == key && value.first().is_some_and(|byte| *byte != 0))
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("drbd", |bytes| {
    for version in [1, 2] {
        if let Some(notification) = Notification::read(bytes) {
            let mut resource = Resource::default();
            notification.apply(&mut resource, version);
            drop((resource.to_string(), notification.refusal(), notification.event(), notification.fencing(version)));
        }
    }
});

#[cfg(test)]
mod tests {
    use netlink_packet_core::Emitable as _;
    use proptest::prelude::*;

    use super::*;

    fn bytes(message: &Message) -> Vec<u8> {
        let mut bytes = Vec::new();
        message.emit(&mut bytes).unwrap();
        bytes
    }

    fn list(values: &[(u16, u32)]) -> Vec<u8> {
        let mut list = Vec::new();
        for (kind, value) in values {
            put(&mut list, *kind, &value.to_ne_bytes());
        }
        list
    }

    fn reply(command: u8, minor: u32, code: i32) -> Message {
        let header = [minor.to_ne_bytes(), code.to_ne_bytes()].concat();
        Message::new(command, 1, &header)
    }

    #[test]
    fn resource_is_assembled_from_state_notifications() {
        let of = |volume| {
            let mut context = list(&[(VOLUME, volume)]);
            put(&mut context, NAME, b"r0\0");
            context
        };
        let messages = [
            reply(RESOURCE_STATE, NO_MINOR, 101).with(CONTEXT, &of(0)).with(RESOURCE_INFO, &list(&[(1, 1), (4, 1)])),
            reply(DEVICE_STATE, 7, 101).with(CONTEXT, &of(0)).with(DEVICE_INFO, &list(&[(1, 8)])),
            reply(CONNECTION_STATE, NO_MINOR, 101)
                .with(CONTEXT, &of(0))
                .with(CONNECTION_INFO, &list(&[(1, 8), (2, 0)])),
            reply(PEER_DEVICE_STATE, NO_MINOR, 101)
                .with(CONTEXT, &of(0))
                .with(PEER_DEVICE_INFO, &list(&[(1, 9), (2, 6)])),
        ];
        let mut resource = Resource::default();
        let named = "r0".to_owned();
        for message in &messages {
            let bytes = bytes(message);
            let notification = Notification::read(&bytes).unwrap();
            let of_disk = notification.command == DEVICE_STATE;
            assert_eq!(
                notification.event(),
                Some(if of_disk { Event::Disk(named.clone()) } else { Event::Changed(named.clone()) })
            );
            assert_eq!((notification.context.resource.as_str(), notification.refusal()), ("r0", None));
            notification.apply(&mut resource, 1);
        }
        assert_eq!(resource.to_string(), "Primary UpToDate, I/O suspended; peer Connecting");
        assert!(resource.suspended.fence && !resource.connected() && resource.devices[&0].minor == 7);
    }

    #[test]
    fn peer_has_the_addresses_of_all_paths() {
        let address = |last: u8| {
            let mut address = vec![2, 0, 0x1e, 0x6c, 10, 0, 0, last];
            address.resize(16, 0);
            address
        };
        // Version 9 still sets the "mandatory" bit on these attributes.
        let mut paths = Vec::new();
        for (kind, last) in [(1, 1), (2, 2), (1, 11), (2, 12)] {
            put(&mut paths, kind | 0x4000, &address(last));
        }
        let connection = reply(CONNECTION_STATE, NO_MINOR, 101);
        let nine = connection.with(CONTEXT, &list(&[(PEER_NODE, 3)])).with(PATHS, &paths);
        let mut context = Vec::new();
        put(&mut context, OWN_ADDRESS, &address(1));
        put(&mut context, PEER_ADDRESS, &address(2));
        let eight = reply(CONNECTION_STATE, NO_MINOR, 101).with(CONTEXT, &context);
        for (message, version, node, expected) in
            [(nine, 2, 3, &["10.0.0.2", "10.0.0.12"][..]), (eight, 1, 0, &["10.0.0.2"])]
        {
            let mut resource = Resource::default();
            Notification::read(&bytes(&message)).unwrap().apply(&mut resource, version);
            let peer = &resource.peers[&node];
            assert_eq!(peer.ips().map(|ip| ip.to_string()).collect::<Vec<_>>(), expected);
            assert_eq!(peer.paths[0].own, address(1));
        }
    }

    #[test]
    fn refusal_includes_the_kernel_message() {
        let mut details = Vec::new();
        put(&mut details, 1 | 0x4000, b"unknown minor\0");
        let refused = bytes(&reply(14, 9, 127).with(REPLY, &details));
        assert_eq!(Notification::read(&refused).unwrap().refusal().unwrap(), "no such device (unknown minor)");
        for (code, good) in [(101, true), (1, true), (2, true), (0, false), (-2, false), (-999, false), (162, false)] {
            assert_eq!(Notification::read(&bytes(&reply(14, 9, code))).unwrap().refusal().is_none(), good, "{code}");
        }
    }

    proptest! {
        #[test]
        fn any_message_is_read_without_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), 0..300),
            command in prop_oneof![30u8..42, any::<u8>()],
            version in 0u8..4,
        ) {
            if let Some(first) = bytes.first_mut() {
                *first = command;
            }
            if let Some(notification) = Notification::read(&bytes) {
                let mut resource = Resource::default();
                notification.apply(&mut resource, version);
                resource.to_string();
                notification.refusal();
                notification.event();
                notification.fencing(version);
            }
        }

        /// Random bytes rarely form valid attributes, so this test generates attributes with random
        /// values.
        #[test]
        fn any_attributes_are_read_without_panic(
            lists in proptest::collection::vec((1u16..30, proptest::collection::vec((1u16..8, proptest::collection::vec(any::<u8>(), 0..24)), 0..6)), 0..6),
            command in 30u8..42,
            version in 0u8..4,
        ) {
            let mut message = reply(command, 0, 101);
            for (kind, values) in &lists {
                let mut list = Vec::new();
                for (kind, value) in values {
                    put(&mut list, *kind, value);
                }
                message = message.with(*kind, &list);
            }
            let bytes = bytes(&message);
            let notification = Notification::read(&bytes).unwrap();
            let mut resource = Resource::default();
            notification.apply(&mut resource, version);
            resource.to_string();
            notification.refusal();
            notification.event();
            notification.fencing(version);
        }
    }
}
