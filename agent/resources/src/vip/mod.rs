//! The `vip` kind: all virtual addresses of a group as one unit, IPv4 and IPv6, on any number of devices.
//!
//! Everything is prepared when the agent starts: requests encoded, frames built, sockets open, multicast groups joined.
//! `start` is then a few system calls, and is done when it returns. Only where a device carries more addresses than
//! [`INLINE_IPV4_MAX`] or [`INLINE_IPV6_MAX`], which the kernel adds slowly (see [`address`]), does a future go on with them in short turns, after
//! packets are accepted and all addresses are announced.
//!
//! On the device each has the prefix length /32 or /128, whatever the configuration says of its network. With a shorter one the VIP could be
//! the first address of its network there: the kernel would make the node's own address "secondary" to it, add no route to the network,
//! and nobody could be answered. [`subnets`] supplies what the prefix length would, where the node lacks it.

mod check;
mod front;
mod loopback;
mod network;
mod routes;
mod subnets;
mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

pub use check::{check_here, taken};
use front::{Front, Stamps};
use loopback::Loopback;
pub use routes::PathSpecs;
use routes::Paths;
use rustix::io::Errno;
use subnets::Use;
pub use turns::{INLINE_IPV4_MAX, INLINE_IPV6_MAX};

use super::{Context, Health, Milestone, Operation, Resource, ResourceError, Timeouts, Work};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AddressSet, Outcome, Present, Scope},
    announce::Announced,
    watch::Event,
};

/// How often addresses are checked although the watch reports removals at once.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the turns of thousands of IPv6 addresses; nothing else is awaited.
const LIMIT: Duration = Duration::from_secs(30);

/// One virtual address, as the configuration names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipSpec {
    /// The address.
    pub ip: IpAddr,
    /// The prefix length of its network.
    pub prefix: u8,
    /// The front device.
    pub device: Arc<str>,
    /// IPv4 label.
    pub label: Option<String>,
    /// Where the address is valid.
    pub scope: Scope,
    /// Whether the node may choose the address as a source by itself.
    pub preferred: bool,
}

impl VipSpec {
    /// An address on a device, with the recommended settings.
    pub fn host(ip: IpAddr, device: &str) -> Self {
        Self {
            ip,
            prefix: address::host_prefix(ip),
            device: Arc::from(device),
            label: None,
            scope: Scope::Universe,
            preferred: false,
        }
    }
}

/// A group's virtual addresses.
#[derive(Debug)]
pub struct Vip {
    name: String,
    requests: RequestSocket,
    fronts: Vec<Front>,
    loopback: Loopback,
    paths: Paths,
    started: bool,
    /// Whether the addresses are known to be off the fronts: not while they may stand there as an earlier agent has left them.
    at_rest: bool,
    repairs: u64,
    milestones: [Milestone; 2],
}

impl Vip {
    /// Prepare a group's addresses. A device that does not exist yet is no error: it is prepared when it appears
    /// ([`Resource::on_network`]); [`Self::missing`] names it.
    ///
    /// # Errors
    /// [`NetlinkError`] when an address or a device's settings cannot work, or a socket cannot be opened.
    pub fn new(name: &str, specs: Vec<VipSpec>) -> Result<Self, NetlinkError> {
        let mut requests = RequestSocket::open()?;
        let loopback = Loopback::new(specs.iter())?;
        let mut by_device: Vec<(Arc<str>, Vec<VipSpec>)> = Vec::new();
        for spec in specs {
            match by_device.iter_mut().find(|(device, _)| *device == spec.device) {
                Some((_, specs)) => specs.push(spec),
                None => by_device.push((Arc::clone(&spec.device), vec![spec])),
            }
        }
        let mut fronts: Vec<_> = by_device.into_iter().map(|(device, specs)| Front::new(name, device, specs)).collect();
        for front in &mut fronts {
            match front.prepare(&mut requests) {
                Ok(()) => {}
                Err(error) if error.errno() == Some(Errno::NODEV) => {
                    // The addresses themselves are checked all the same, with an index that stands for none.
                    AddressSet::new(front.addresses(0))?;
                }
                Err(error) => return Err(error),
            }
        }
        let milestones = [Milestone { phase: "address", at: 0 }, Milestone { phase: "announce", at: 0 }];
        let paths = Paths::new(PathSpecs::default(), &mut requests)?;
        let name = name.to_owned();
        Ok(Self { name, requests, fronts, loopback, paths, started: false, at_rest: false, repairs: 0, milestones })
    }

    /// The same with routes and rules that go with the addresses.
    ///
    /// # Errors
    /// [`NetlinkError::Invalid`] for one that cannot be, or a transport error.
    pub fn with_paths(mut self, specs: PathSpecs) -> Result<Self, NetlinkError> {
        self.paths = Paths::new(specs, &mut self.requests)?;
        Ok(self)
    }

    /// Puts addresses only on devices of these numbers from now on: those that the gate is on. A device that is made again has
    /// another number, and no gate. Routes leave only by them as well.
    ///
    /// # Errors
    /// As [`Self::with_paths`].
    pub fn confine(&mut self, gated: &BTreeSet<u32>) -> Result<(), NetlinkError> {
        for front in &mut self.fronts {
            front.confine(gated);
        }
        self.paths.confine(gated, &mut self.requests)
    }

    /// The devices that do not exist.
    pub fn missing(&self) -> Vec<&str> {
        self.fronts.iter().filter(|front| front.ready.is_none()).map(|front| &*front.device).collect()
    }

    /// How often something that was lost was put back.
    pub fn repairs(&self) -> u64 {
        self.repairs
    }

    /// Whether the addresses shall be here.
    pub fn started(&self) -> bool {
        self.started
    }

    fn start_now(&mut self, operation: Operation) -> Result<(), ResourceError> {
        (self.started, self.at_rest) = (true, false);
        let mut tally = Tally::default();
        let mut stamps = Stamps::default();
        self.place_paths(&mut tally);
        for front in &mut self.fronts {
            front.bring_up(self.loopback.has_all(), &mut self.requests, &mut stamps, &mut tally);
        }
        self.milestones[0].at = stamps.added;
        self.milestones[1].at = stamps.announced;
        tally.into_result(&self.name, operation)
    }

    /// Routes and rules before anybody is told of the addresses: the first answer needs them. A route whose source is an address of
    /// the group needs that first.
    fn place_paths(&mut self, tally: &mut Tally) {
        self.connect(Use::Owner, tally);
        let sources = self.paths.sources();
        for front in self.fronts.iter_mut().filter(|_| !sources.is_empty()) {
            front.place(&sources, &mut self.requests);
        }
        self.paths.own(&mut self.requests, tally);
    }

    /// Puts in place what the VIPs' networks need on this node. A gateway of the group's routes may be in one of them.
    fn connect(&mut self, usage: Use, tally: &mut Tally) {
        for front in &mut self.fronts {
            front.subnets.apply(usage, &mut self.requests, tally);
        }
    }

    fn stop_now(&mut self) -> Result<(), ResourceError> {
        self.started = false;
        let mut tally = Tally::default();
        self.paths.remove(&mut self.requests, &mut tally);
        self.connect(Use::Stopped, &mut tally);
        for front in &mut self.fronts {
            front.take_down(false, &mut self.requests, &mut tally);
        }
        self.loopback.remove(&mut self.requests, &mut tally);
        self.at_rest = true;
        tally.into_result(&self.name, Operation::Stop)
    }

    /// The addresses accept packets here, and nobody is told: for the target of a planned move.
    fn receive_now(&mut self) -> Result<(), ResourceError> {
        let mut tally = Tally::default();
        self.loopback.add(&mut self.requests, &mut tally);
        self.connect(Use::Moving, &mut tally);
        self.paths.beside(&mut self.requests, &mut tally);
        tally.into_result(&self.name, Operation::Receive)
    }

    /// The addresses leave the fronts, and go on accepting packets: for the old owner of a planned move.
    fn drain_now(&mut self) -> Result<(), ResourceError> {
        self.started = false;
        let mut tally = Tally::default();
        self.loopback.add(&mut self.requests, &mut tally);
        self.paths.beside(&mut self.requests, &mut tally);
        for front in &mut self.fronts {
            front.take_down(self.loopback.unfinished(), &mut self.requests, &mut tally);
        }
        self.connect(Use::Moving, &mut tally);
        // The kernel removes all routes of an interface with its last address.
        self.paths.restore_beside(&mut self.requests, &mut tally);
        self.at_rest = true;
        tally.into_result(&self.name, Operation::Drain)
    }

    /// The work of what was done already, and of what is left for turns.
    fn work(&mut self, done: Result<(), ResourceError>, operation: Operation) -> Work<'_, ()> {
        if self.unfinished() {
            Work::pending(async move {
                let rest = self.finish(operation).await;
                done.and(rest)
            })
        } else {
            Work::Done(done)
        }
    }

    /// Go on in turns until nothing is left. Bounded by the number of addresses; the caller bounds the time.
    async fn finish(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let mut tally = Tally::default();
        while self.unfinished() {
            tokio::task::yield_now().await;
            // In a drain no address leaves a front before loopback has it.
            if self.loopback.unfinished() {
                self.loopback.turn(&mut self.requests, &mut tally);
                continue;
            }
            for front in &mut self.fronts {
                front.turn(&mut self.requests, &mut tally);
            }
        }
        tally.into_result(&self.name, operation)
    }

    fn unfinished(&self) -> bool {
        self.loopback.unfinished() || self.fronts.iter().any(Front::unfinished)
    }

    fn health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let (mut there, mut misfits, mut all, mut trouble) = (0, 0, 0, None);
        let left =
            self.loopback.count(&mut self.requests).map_err(|error| network(&self.name, operation, vec![error]))?;
        for front in &self.fronts {
            all += front.specs.len();
            let Some(ready) = &front.ready else {
                trouble.get_or_insert_with(|| format!("interface {} does not exist", front.device));
                continue;
            };
            let present = address::list(&mut self.requests, ready.link.index)
                .map_err(|error| network(&self.name, operation, vec![error]))?;
            // Of several with one address the one that fits comes last, and counts.
            let present = present.iter().filter(|found| !front.subnets.is_twin(found));
            let found: BTreeMap<IpAddr, &Present> = present.map(|found| (found.ip, found)).collect();
            for spec in &front.specs {
                match found.get(&spec.ip) {
                    Some(found) if !front.is_misfit(found) => there += 1,
                    Some(found) => {
                        misfits += 1;
                        let how = if found.unusable {
                            "is tentative or a duplicate"
                        } else {
                            "has a subnet prefix instead of a host prefix"
                        };
                        trouble.get_or_insert_with(|| format!("{}/{} {how}", spec.ip, found.prefix));
                    }
                    None => {
                        trouble.get_or_insert_with(|| format!("{} is missing on {}", spec.ip, front.device));
                    }
                }
            }
        }
        Ok(match (there, trouble) {
            (_, None) => Health::Running,
            (0, _) if left == 0 && misfits == 0 => Health::Stopped,
            (0, _) if left > 0 => Health::Failed(format!(
                "{left} of {all} addresses are on the loopback interface, as during connection draining"
            )),
            (_, Some(trouble)) => Health::Failed(format!("{there} of {all} addresses are assigned ({trouble})")),
        })
    }
}

/// Collects what went wrong over several devices.
#[derive(Debug, Default)]
struct Tally {
    failures: Vec<NetlinkError>,
}

impl Tally {
    fn take(&mut self, result: Result<Outcome, NetlinkError>) {
        match result {
            Ok(outcome) => self.failures.extend(outcome.failures),
            Err(error) => self.failures.push(error),
        }
    }

    fn fail(&mut self, error: NetlinkError) {
        self.failures.push(error);
    }

    fn merge(&mut self, other: Self) {
        self.failures.extend(other.failures);
    }

    /// The schedule announces again: a frame that was not taken is worth a line, not a failed start.
    fn announced(&mut self, announced: Announced) {
        for failure in announced.failures {
            tracing::warn!(error = %failure, "gratuitous ARP or unsolicited NA not yet sent for some VIPs");
        }
    }

    fn into_result(self, resource: &str, operation: Operation) -> Result<(), ResourceError> {
        if self.failures.is_empty() { Ok(()) } else { Err(network(resource, operation, self.failures)) }
    }
}

fn network(resource: &str, operation: Operation, failures: Vec<NetlinkError>) -> ResourceError {
    ResourceError::Network { resource: resource.to_owned(), operation, failures }
}

impl Resource for Vip {
    fn name(&self) -> &str {
        &self.name
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(LIMIT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        let found = self.health(Operation::Probe);
        self.at_rest |= !self.started && matches!(found, Ok(Health::Stopped));
        Work::Done(found)
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.start_now(Operation::Start);
        self.work(done, Operation::Start)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.stop_now();
        self.work(done, Operation::Stop)
    }

    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.receive_now();
        self.work(done, Operation::Receive)
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.drain_now();
        self.work(done, Operation::Drain)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let found = self.health(Operation::Monitor);
        if !self.started || !matches!(found, Ok(Health::Stopped | Health::Failed(_))) {
            return Work::Done(self.restore_paths().and(found));
        }
        self.repairs += 1;
        let reason = match &found {
            Ok(Health::Failed(why)) => why.as_str(),
            _ => "no address is assigned",
        };
        tracing::warn!(
            resource = %self.name,
            reason,
            "restoring missing VIPs; check whether a network manager or script manages the interface"
        );
        let repaired = self.start_now(Operation::Monitor);
        // What the repair could not do says more than what is missing.
        if self.unfinished() {
            return Work::pending(async move {
                let rest = self.finish(Operation::Monitor).await;
                repaired.and(rest).and_then(|()| self.health(Operation::Monitor))
            });
        }
        Work::Done(repaired.and_then(|()| self.health(Operation::Monitor)))
    }

    fn announce(&mut self) -> Work<'_, ()> {
        let mut tally = Tally::default();
        for front in &self.fronts {
            front.announce(&mut tally);
        }
        Work::Done(tally.into_result(&self.name, Operation::Announce))
    }

    fn on_network(&mut self, event: &Event) -> Work<'_, ()> {
        let done = self.network_changed(event);
        self.work(done, Operation::Monitor)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(MONITOR_INTERVAL)
    }

    fn milestones(&self) -> &[Milestone] {
        &self.milestones
    }
}
