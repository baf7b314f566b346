//! The thread that keeps the members in contact when their backplane addresses change
//! (docs/operations/members.md#change-the-address-of-a-member).
//!
//! A member finds its own new address, and sends the others a signed notice. Both sides record it in the
//! [`address_book`]. Addresses only locate members, so no rule of the safety argument depends on them.

mod choice;
mod own;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    os::fd::AsFd,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

pub use self::own::OwnLinks;
use super::signer;
use crate::{
    configuration::active::ConfigStore,
    node::{NodeHandle, Parts, Snapshot},
};
use baton_backplane::{heartbeat::HeartbeatState, signature::Signer};
use baton_cluster::{
    health::{Condition, Subject, catalog},
    ids::{Incarnation, MILLISECOND, Nanos, VoterId},
};
use baton_config::{Config, LINKS_MAX, Voter};
use baton_host::{
    address_book::{self, AddressBook},
    clock, descriptors, workers,
};
use baton_kernel::Tables;
use baton_netlink::{
    RequestSocket, address,
    side::{Kind, SideSocket},
};

/// The time between checks, unless all is well. A replacement address is used at the second check that finds it,
/// because a network manager may be about to restore the old one.
const INTERVAL: Duration = Duration::from_millis(500);
/// A notice that is this much older than its sender's heartbeats is a replay.
const NOTICE_LIFETIME: Nanos = 2_000 * MILLISECOND;
/// The pause after each read, which limits what a flood of forged notices costs.
const READ_PAUSE: Duration = Duration::from_millis(1);
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Notice {
    member: VoterId,
    incarnation: Incarnation,
    /// On the sender's boot clock, like the timestamps of its heartbeats.
    sent_at: Nanos,
    configured: IpAddr,
    current: IpAddr,
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("signed_notice", |bytes| {
    Signer::new(Kind::AddressNotice, [[1; 32]]).verify(bytes);
    // A sender that has the key can sign anything.
    serde_json::from_slice::<Notice>(bytes).ok();
    bytes.first_chunk().copied().map(baton_cluster::pair::Beacon::decode);
});

/// Starts the thread, which runs until the agent exits.
pub fn start(parts: &Parts, own: OwnLinks) -> io::Result<()> {
    let mut worker = Worker {
        own,
        state: State::Unsettled,
        signer: signer(&parts.store.config(), Kind::AddressNotice),
        sockets: BTreeMap::new(),
        store: parts.store.clone(),
        incarnation: parts.incarnation,
        heartbeats: Arc::clone(&parts.heartbeats),
        tables: parts.kernel.tables(),
        node: parts.node.clone(),
    };
    workers::ADDRESSES.spawn(move || worker.run()).map(drop)
}

/// What the last check has found about this member's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    AsConfigured,
    /// An address is missing or differs from the configuration, or the agent is still starting.
    Unsettled,
    /// A lost address has a replacement that is not in use yet.
    HasReplacement,
}

struct Worker {
    own: OwnLinks,
    state: State,
    signer: Signer,
    /// By local address.
    sockets: BTreeMap<IpAddr, SideSocket>,
    store: ConfigStore,
    incarnation: Incarnation,
    heartbeats: Arc<HeartbeatState>,
    tables: Arc<Tables>,
    node: NodeHandle,
}

impl Worker {
    fn run(&mut self) {
        let mut saved = AddressBook::read(&self.store.config().this.data_dir.join(address_book::FILE));
        loop {
            let config = self.store.config();
            let Some(me) = config.me() else { return workers::dismiss() };
            self.open_sockets(&config, me);
            self.receive_notices(&config);
            self.check_own_addresses(&config, me);
            self.open_sockets(&config, me);
            let book = address_book::snapshot();
            self.send_notices(&config, me, &book);
            let mut result = self.own.save(&config);
            if book != saved {
                result = result.and(book.write(&config.this.data_dir.join(address_book::FILE)));
                saved = book;
            }
            if let Err(error) = result {
                warn!(%error, "cannot record the members' addresses in `data_dir`");
            }
        }
    }

    fn check_own_addresses(&mut self, config: &Config, me: &Voter) {
        let is_as_configured = |snapshot: Arc<Snapshot>| {
            let mut links = me.links.iter().zip(me.current_addresses());
            links.all(|(link, current)| link.address == current && snapshot.datapath.network.has_anywhere(current))
        };
        let is_settled = !self.own.take_request(config) && self.node.latest().is_some_and(is_as_configured);
        if is_settled && self.state == State::AsConfigured {
            return;
        }
        self.state = if self.own.update(config, self.state == State::HasReplacement) {
            State::HasReplacement
        } else if is_settled {
            State::AsConfigured
        } else {
            State::Unsettled
        };
    }

    fn open_sockets(&mut self, config: &Config, me: &Voter) {
        // The socket of an IPv6 address also receives the multicast notices.
        let wanted = || me.current_addresses().chain([Ipv4Addr::BROADCAST.into()]);
        self.sockets.retain(|ip, _| wanted().any(|it| it == *ip));
        for ip in wanted() {
            // The address may not exist yet, and an arbiter may lack the privilege.
            if !self.sockets.contains_key(&ip)
                && let Ok(socket) = SideSocket::bind(SocketAddr::new(ip, config.shared.port), Kind::AddressNotice)
            {
                self.sockets.insert(ip, socket);
            }
        }
    }

    /// Tells each peer this member's address if it is not the configured one, or if the peer may be sending
    /// to another.
    fn send_notices(&self, config: &Config, me: &Voter, book: &AddressBook) {
        for (number, link) in me.links.iter().enumerate() {
            let current = book.current(me.id, link.address);
            let Some(socket) = self.sockets.get(&current) else { continue };
            // A peer that has missed a change of the configuration knows this member by an earlier address.
            let earlier = book.0.iter().filter(|((member, _), now)| *member == me.id && **now == current);
            let known_as: BTreeSet<IpAddr> = earlier.map(|((_, ip), _)| *ip).chain([link.address]).collect();
            let mut destinations = BTreeSet::new();
            for peer in config.peers() {
                let Some(ip) = peer.current_addresses().nth(number) else { continue };
                let is_silent = !self.heartbeats.is_link_up(peer.id, number);
                if is_silent || current != link.address {
                    destinations.insert(SocketAddr::new(ip, 0));
                }
                // The peer's address may have changed at the same time.
                if is_silent && current != link.address {
                    destinations.extend(everyone_near(current));
                }
            }
            for to in destinations {
                for &configured in &known_as {
                    let notice = Notice {
                        member: me.id,
                        incarnation: self.incarnation,
                        sent_at: clock::now(),
                        configured,
                        current,
                    };
                    if let Err(error) =
                        socket.send(to, &self.signer.sign(&serde_json::to_vec(&notice).unwrap_or_default()))
                    {
                        debug!(%to, %error, "cannot send an address notice");
                    }
                }
            }
        }
    }

    /// Handles the notices that arrive during one interval, or until one has changed an address.
    fn receive_notices(&self, config: &Config) {
        let is_heard = |peer: &Voter| (0..peer.links.len()).all(|link| self.heartbeats.is_link_up(peer.id, link));
        let is_calm = self.state == State::AsConfigured && config.peers().all(is_heard);
        let end = Instant::now() + if is_calm { 4 * INTERVAL } else { INTERVAL };
        let before = address_book::snapshot();
        while let Some(left) = end.checked_duration_since(Instant::now())
            && address_book::snapshot() == before
        {
            descriptors::wait_until_readable(self.sockets.values().map(AsFd::as_fd), Some(left));
            for (_, signed) in self.sockets.values().filter_map(SideSocket::receive) {
                if let Some(notice) = self.signer.verify(&signed).and_then(|it| serde_json::from_slice(it).ok()) {
                    self.accept(config, notice);
                }
                std::thread::sleep(READ_PAUSE);
            }
        }
    }

    fn accept(&self, config: &Config, notice: Notice) {
        let Notice { member, configured, current, .. } = notice;
        let is_known = |peer: &Voter| peer.id == member && peer.links.iter().any(|link| link.address == configured);
        let before = address_book::current(member, configured);
        if before == current || current.is_ipv4() != configured.is_ipv4() || !config.peers().any(is_known) {
            return;
        }
        // A member that is silent anyway corrects a replayed notice when it returns.
        let row = self.tables.peer(member);
        let is_recent = notice.incarnation == row.incarnation.load()
            && row.stamp.load() < notice.sent_at.saturating_add(NOTICE_LIFETIME);
        if is_recent || !(0..LINKS_MAX).any(|link| self.heartbeats.is_link_up(member, link)) {
            warn!(member = %member.name(), from = %before, to = %current, "the backplane address of a member has changed");
            address_book::set(member, configured, current);
        }
    }
}

/// Returns the destination that reaches all machines on the link of a local address.
fn everyone_near(local: IpAddr) -> Option<SocketAddr> {
    if local.is_ipv4() {
        return Some((Ipv4Addr::BROADCAST, 0).into());
    }
    let found = address::find(&mut RequestSocket::open().ok()?, 0, &BTreeSet::from([local])).ok()?;
    Some(SocketAddrV6::new(ALL_NODES, 0, 0, found.into_iter().next()?.index).into())
}

/// Returns the problems with the members' addresses.
pub fn findings(snapshot: &Snapshot) -> Vec<Condition> {
    let mut found = Vec::new();
    for member in snapshot.config().shared.voters.values() {
        let name = &*member.name;
        for (link, current) in member.links.iter().zip(member.current_addresses()) {
            let configured = link.address;
            if member.id == snapshot.me() && !snapshot.datapath.network.has_anywhere(current) {
                let cause = format!("no interface has the backplane address {current}");
                let next = format!("Restore it, or run `baton member renumber {name}=ADDRESS` on {name}");
                found.push(catalog::ADDRESS_MISSING.on_machine(name, cause).item(current.to_string()).next(next));
            } else if current != configured {
                let cause = format!("the backplane address of {name} has changed from {configured} to {current}");
                let all: Vec<String> = member.current_addresses().map(|ip| ip.to_string()).collect();
                let next = format!(
                    "Run `baton member renumber {name}={}`, and update firewall rules that name it",
                    all.join(",")
                );
                let problem = catalog::ADDRESS_CHANGED.about(Subject::Member(name.to_owned()), cause);
                found.push(problem.on(name).item(configured.to_string()).next(next));
            }
        }
    }
    found
}
