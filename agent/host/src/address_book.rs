//! The backplane addresses that members have in place of their configured ones, as after a new DHCP lease.
//!
//! A process has one address book. Whatever contacts a member looks its address up there.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::{LazyLock, Once},
};

use baton_types::ids::VoterId;
use tokio::sync::watch;

use crate::files::AtomicFile;

/// The agent's copy, in `data_dir`.
pub const FILE: &str = "addresses";
/// The entries that `baton member renumber` asks the agent to add, in `run_dir`.
pub const REQUEST_FILE: &str = "renumber";

static ACTIVE: LazyLock<watch::Sender<AddressBook>> = LazyLock::new(watch::Sender::default);

/// The current addresses, by member and configured address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressBook(pub BTreeMap<(VoterId, IpAddr), IpAddr>);

impl AddressBook {
    /// Skips what cannot be read, because the members tell each other their addresses again.
    pub fn read(file: &Path) -> Self {
        let entry = |line: &str| {
            let mut words = line.split(' ');
            let key = (VoterId(words.next()?.parse().ok()?), words.next()?.parse().ok()?);
            Some((key, words.next()?.parse().ok()?))
        };
        Self(fs::read_to_string(file).unwrap_or_default().lines().filter_map(entry).collect())
    }

    pub fn write(&self, file: &Path) -> io::Result<()> {
        let lines =
            self.0.iter().map(|((member, configured), current)| format!("{} {configured} {current}\n", member.0));
        AtomicFile::durable(file).write(lines.collect::<String>())
    }

    pub fn current(&self, member: VoterId, configured: IpAddr) -> IpAddr {
        self.0.get(&(member, configured)).copied().unwrap_or(configured)
    }
}

/// Fills the address book from a data directory. Later calls do nothing.
pub fn load(data_dir: &Path) {
    static LOADED: Once = Once::new();
    LOADED.call_once(|| drop(ACTIVE.send_replace(AddressBook::read(&data_dir.join(FILE)))));
}

pub fn snapshot() -> AddressBook {
    ACTIVE.borrow().clone()
}

pub fn current(member: VoterId, configured: IpAddr) -> IpAddr {
    ACTIVE.borrow().current(member, configured)
}

pub fn endpoint(member: VoterId, configured: SocketAddr) -> SocketAddr {
    SocketAddr::new(current(member, configured.ip()), configured.port())
}

pub fn set(member: VoterId, configured: IpAddr, current: IpAddr) {
    ACTIVE.send_modify(|book| {
        book.0.insert((member, configured), current);
    });
}

pub fn subscribe() -> watch::Receiver<AddressBook> {
    ACTIVE.subscribe()
}
