//! Keeps this member's entries in the address book in line with the addresses of the machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::IpAddr,
};

use tracing::{debug, warn};

use super::choice::{Assigned, Card, Choice, Memory, choose};
use baton_config::Config;
use baton_host::{
    address_book::{self, AddressBook},
    files::AtomicFile,
};
use baton_netlink::{NetlinkError, RequestSocket, address, link_cache};

/// The file in `data_dir`.
const FILE: &str = "links.json";

#[derive(Debug)]
pub struct OwnLinks {
    /// By configured address.
    memories: BTreeMap<IpAddr, Memory>,
    saved: BTreeMap<IpAddr, Memory>,
}

impl OwnLinks {
    /// Loads the address book, and finds the addresses that have changed while no agent was running.
    pub fn open(config: &Config) -> Self {
        address_book::load(&config.this.data_dir);
        // Without the file, the cards are learned again.
        let bytes = fs::read(config.this.data_dir.join(FILE)).unwrap_or_default();
        let saved: BTreeMap<_, _> = serde_json::from_slice(&bytes).unwrap_or_default();
        let mut links = Self { memories: saved.clone(), saved };
        links.take_request(config);
        links.update(config, true);
        links
    }

    /// Returns whether `baton member renumber` has named new addresses.
    pub fn take_request(&mut self, config: &Config) -> bool {
        let file = config.this.run_dir.join(address_book::REQUEST_FILE);
        let AddressBook(entries) = AddressBook::read(&file);
        if entries.is_empty() {
            return false;
        }
        for ((_, configured), requested) in entries {
            self.memories.entry(configured).or_default().requested = Some(requested);
        }
        // A file that remains only repeats the request.
        fs::remove_file(file).ok();
        true
    }

    /// Returns whether a replacement address is available, but was not accepted.
    pub fn update(&mut self, config: &Config, accepts_replacement: bool) -> bool {
        let Some(me) = config.me() else { return false };
        let Ok(all) = assigned(config).inspect_err(|error| debug!(%error, "cannot list the addresses")) else {
            return false;
        };
        let mut is_pending = false;
        for configured in me.links.iter().map(|link| link.address) {
            let current = address_book::current(me.id, configured);
            let is_free = |it: &&Assigned| it.ip == current || me.current_addresses().all(|used| used != it.ip);
            let free: Vec<Assigned> = all.iter().filter(is_free).cloned().collect();
            let memory = self.memories.entry(configured).or_default();
            let chosen = match choose(configured, current, memory, &free) {
                Choice::Known(ip) => ip,
                Choice::Replacement(ip) if accepts_replacement => ip,
                Choice::Replacement(_) => {
                    is_pending = true;
                    continue;
                }
                Choice::Missing => continue,
            };
            memory.card = free.into_iter().find(|address| address.ip == chosen).and_then(|address| address.card);
            if chosen != current {
                warn!(from = %current, to = %chosen, "the backplane address of this member has changed");
                address_book::set(me.id, configured, chosen);
            }
        }
        is_pending
    }

    /// Makes one attempt to save each change.
    pub fn save(&mut self, config: &Config) -> io::Result<()> {
        if self.saved == self.memories {
            return Ok(());
        }
        self.saved.clone_from(&self.memories);
        AtomicFile::durable(&config.this.data_dir.join(FILE)).write(serde_json::to_vec(&self.saved)?)
    }
}

fn assigned(config: &Config) -> Result<Vec<Assigned>, NetlinkError> {
    let mut socket = RequestSocket::open()?;
    let links = link_cache::list(&mut socket)?;
    let card = |index| {
        let link = links.iter().find(|link| link.index == index)?;
        Some(Card { name: link.name.clone(), mac: link.mac?.0 })
    };
    let vips: BTreeSet<IpAddr> = config.as_written().vip_addresses().collect();
    // A configured address counts even while it is tentative or deprecated.
    let is_configured = |ip| config.me().is_some_and(|me| me.links.iter().any(|link| link.address == ip));
    let mut own = address::list_in_order(&mut socket, 0)?;
    own.retain(|it| is_configured(it.ip) || (it.is_machine_address() && !vips.contains(&it.ip)));
    Ok(own.into_iter().map(|it| Assigned { ip: it.ip, prefix: it.prefix, card: card(it.index) }).collect())
}
