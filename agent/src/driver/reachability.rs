//! The driver's part of what counts in the end: whether clients reach the VIPs that are served here, and whether somebody else claims
//! them.
//!
//! After a start another machine of the cluster asks on its front who answers for the VIPs: `WhoHas` to it, `Heard` back. Where this
//! node is not who answers, or not alone, that is told, the VIPs are announced again, and the question is repeated until it is so.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use tokio::sync::mpsc::UnboundedSender;
use tracing::{error, info, warn};

use super::Driver;
use crate::{
    executor::Job,
    inputs::Input,
    neighbor_listener::{NeighborEvent, NeighborListener, PROBE_INTERVAL, VipConflict, VipLocation},
    peer_message::{PeerMessage, ProbeReply, ProbeRequest},
    slots::GateSlots,
};
use baton_api::status::{AddressConflict, ProbeStatus};
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_config::{Config, Group};
use baton_kernel::Tables;
use baton_netlink::{address::host_prefix, link::Mac, watch::Event};
use baton_resources::check::ping::ping;
use baton_telemetry::{mark::Mark, outage::ServiceState};

/// After a start, so that the announcement has arrived everywhere.
const FIRST: Nanos = 20 * MILLISECOND;
/// Between the first question and the first one with echo requests.
const FIRST_PING: Nanos = 3_000 * MILLISECOND;
/// How often an echo request is sent, and how long each waits for the reply.
const PINGS: u32 = 3;
const PING_WITHIN: Duration = Duration::from_millis(300);
/// Within this a machine that was asked answers; then another one is asked.
const ANSWER_WITHIN: Nanos = 2_000 * MILLISECOND;
/// Between two questions while all is well, or while there is nobody to ask.
const WELL: Nanos = 60_000 * MILLISECOND;
const NOBODY: Nanos = 5_000 * MILLISECOND;
/// Between two while it is not: clients are led back within a second once the network lets them be.
const ILL: Nanos = 1_000 * MILLISECOND;
/// So often at first it is announced again, and then each [`LOG_EVERY`]: every announcement is repeated for some seconds.
const TRIES: u32 = 10;
/// What stays wrong is written to the log so often.
const LOG_EVERY: Nanos = 60_000 * MILLISECOND;
/// VIPs of a group that are asked for: they share a device and its announcements, so a few speak for all.
const ASKED_MAX: usize = 16;
/// How long a claim by somebody else is shown.
const CLAIM_SHOWN: Nanos = 60_000 * MILLISECOND;

/// What is known of all groups.
#[derive(Debug)]
pub struct Reachability {
    neighbours: NeighborListener,
    checks: BTreeMap<GroupId, Check>,
    claims: BTreeMap<IpAddr, (Nanos, Mac)>,
    /// When and of whom that was last written to the log.
    logged_at: BTreeMap<IpAddr, (Nanos, Mac)>,
    /// How often VIPs of a group were claimed by others.
    conflicts: BTreeMap<GroupId, u64>,
    /// Which VIPs each machine has had an echo reply from. Silence means nothing for the others, because a firewall may drop echo requests.
    answered_pings: BTreeSet<(VoterId, IpAddr)>,
    /// The number of the last question.
    last: u64,
}

/// A group that runs here.
#[derive(Debug)]
struct Check {
    epoch: Epoch,
    next: Nanos,
    /// When it was last written to the log that something is wrong.
    logged_at: Option<Nanos>,
    /// How often that was found in a row.
    ill: u32,
    /// The question that waits for an answer.
    open: Option<u64>,
    asked: Option<VoterId>,
    found: Option<Found>,
}

/// What another machine has found.
#[derive(Debug)]
struct Found {
    by: VoterId,
    at: Nanos,
    wrong: Vec<String>,
}

impl Reachability {
    /// Starts to listen on the fronts.
    ///
    /// # Errors
    /// As [`Neighbours::start`].
    pub fn start(
        config: &Config,
        slots: &GateSlots,
        tables: Arc<Tables>,
        reports: UnboundedSender<Input>,
    ) -> io::Result<Self> {
        let asks = config.me().and_then(|me| me.probe_interface.as_ref());
        let mut places = HashMap::new();
        for group in config.shared.groups.values() {
            let Some(slot) = slots.of(&group.id) else { continue };
            for vip in &group.vips {
                let Some(device) = vip.interface.get(&config.this.id).or(asks).cloned() else { continue };
                let virtual_mac = group.virtual_mac.map(Mac);
                let place =
                    VipLocation { group: group.id.clone(), slot, device, on_conflict: group.on_conflict, virtual_mac };
                places.insert(vip.address, place);
            }
        }
        let neighbours = NeighborListener::start(places, tables, reports)?;
        let (checks, claims, conflicts) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Ok(Self {
            neighbours,
            checks,
            claims,
            logged_at: BTreeMap::new(),
            conflicts,
            answered_pings: BTreeSet::new(),
            last: 0,
        })
    }

    /// A group runs here in an epoch.
    pub(super) fn begin(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        let check = Check { epoch, next: now + FIRST, logged_at: None, ill: 0, open: None, asked: None, found: None };
        self.checks.insert(group.clone(), check);
    }

    /// When the next question is due.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.checks.values().map(|check| check.next).min()
    }

    /// The network has changed around the VIPs: whether clients still reach them is asked soon.
    pub(super) fn look_again(&mut self, now: Nanos, event: &Event) {
        if matches!(event, Event::Address(found) if found.prefix == host_prefix(found.ip)) {
            return;
        }
        for check in self.checks.values_mut().filter(|check| check.open.is_none()) {
            let last = check.found.as_ref().map_or(0, |found| found.at + ILL);
            check.next = check.next.min(last.max(now + FIRST));
        }
    }

    /// How often VIPs of a group were claimed by others.
    pub fn conflicts(&self, group: &GroupId) -> u64 {
        self.conflicts.get(group).copied().unwrap_or(0)
    }

    /// Who else claims a VIP.
    pub fn claim(&self, now: Nanos, address: IpAddr) -> Option<AddressConflict> {
        let (at, mac) = self.claims.get(&address)?;
        let ago_ns = now.saturating_sub(*at);
        (ago_ns < CLAIM_SHOWN).then(|| AddressConflict { mac: mac.to_string(), ago_ns })
    }
}

impl Driver {
    /// Returns why the agent must restart, if a front interface was re-created without the gate's programs.
    pub(super) fn unusable_device(&self) -> Option<String> {
        self.gate.network.ungated().map(|device| {
            format!("interface {device} was re-created without the gate; the agent must restart (systemd does this)")
        })
    }

    /// Asks what is due.
    pub(super) fn check_reachability(&mut self, now: Nanos) {
        let due = |check: &Check| check.next <= now;
        let due: Vec<GroupId> = self
            .observed
            .reachability
            .checks
            .iter()
            .filter(|(_, check)| due(check))
            .map(|(group, _)| group.clone())
            .collect();
        for group in due {
            let configured = self.facts.config.shared.groups.get(&group);
            let here = |epoch| {
                let state = self.core.state().groups.get(&group);
                state.is_some_and(|state| state.owner == Some(self.me) && state.epoch == epoch)
            };
            let Some(check) = self.observed.reachability.checks.get(&group).filter(|check| here(check.epoch)) else {
                self.observed.reachability.checks.remove(&group);
                continue;
            };
            let (epoch, witness) = (check.epoch, configured.and_then(|group| self.witness(group, check.asked)));
            let addresses: Vec<IpAddr> =
                configured.into_iter().flat_map(|group| &group.vips).map(|vip| vip.address).take(ASKED_MAX).collect();
            self.observed.reachability.last += 1;
            let number = self.observed.reachability.last;
            let Some(check) = self.observed.reachability.checks.get_mut(&group) else { continue };
            (check.open, check.asked) = (witness.map(|_| number), witness);
            check.next = now + if witness.is_some() { ANSWER_WITHIN } else { NOBODY };
            // The first question belongs to the failover's record, where an echo request would pass for a client's first packet.
            let ping = check.found.is_some();
            if let Some(witness) = witness {
                self.send(witness, &PeerMessage::ProbeRequest(ProbeRequest { group, epoch, number, ping, addresses }));
            }
        }
    }

    /// Another machine on the front that can be asked about a group; not the last one, if there is a choice.
    pub(super) fn witness(&self, group: &Group, last: Option<VoterId>) -> Option<VoterId> {
        let silent = self.core.unreachable_mask();
        let can = |voter: &&baton_config::Voter| {
            let stands = group.nodes.contains(&voter.id) || voter.probe_interface.is_some();
            let report = self.core.report_of(voter.id);
            let knows = report
                .is_some_and(|report| report.protocol >= Protocol::RELEASED && !report.has_interface_down(&group.id));
            !group.vips.is_empty() && voter.id != self.me && stands && knows && silent & voter.id.bit() == 0
        };
        let voters = &self.facts.config.shared.voters;
        let able: Vec<VoterId> = voters.values().filter(can).map(|voter| voter.id).collect();
        let next = able.iter().find(|id| last.is_none_or(|last| **id > last));
        next.or(able.first()).copied()
    }

    /// Another machine has asked on its front.
    pub(super) fn heard(&mut self, now: Nanos, by: VoterId, heard: ProbeReply) {
        let ProbeReply { group, epoch, number, found, pinged } = heard;
        let mut wrong: Vec<String> = found.iter().filter_map(|(ip, macs)| self.is_wrong(&group, *ip, macs)).collect();
        let answered_before = &mut self.observed.reachability.answered_pings;
        for (address, answered) in pinged {
            if answered {
                answered_before.insert((by, address));
            } else if wrong.is_empty() && answered_before.contains(&(by, address)) {
                wrong.push(format!("{address} no longer responds to ping; check the owner's routes and firewall"));
            }
        }
        let Some(check) = self.observed.reachability.checks.get_mut(&group).filter(|check| check.open == Some(number))
        else {
            return;
        };
        check.open = None;
        if found.is_empty() {
            // It does not stand on this network after all; the next one is asked.
            check.next = now + NOBODY;
            return;
        }
        let name = self.facts.config.shared.name_of(by);
        let was_wrong = check.found.as_ref().is_some_and(|found| !found.wrong.is_empty());
        let first = check.found.is_none();
        if wrong.is_empty() {
            (check.next, check.logged_at, check.ill) = (now + if first { FIRST_PING } else { WELL }, None, 0);
            if was_wrong {
                info!(%group, epoch, probed_by = %name, "VIPs are reachable again");
                // Whoever could not hear of it meanwhile may still follow another machine.
                self.executor.send(Job::Announce(group.clone()));
            }
            if first {
                self.recorder.mark(now, Mark::ProbeSucceeded { group, epoch, by: name.to_string() });
            }
        } else {
            check.next = now + ILL;
            check.ill += 1;
            let tells = check.logged_at.is_none_or(|logged_at| now.saturating_sub(logged_at) >= LOG_EVERY);
            let what = wrong.join("; ");
            if tells {
                check.logged_at = Some(now);
                error!(%group, epoch, probed_by = %name, error = what, "VIPs may be unreachable; resending ARP");
            }
            if first {
                let what = format!("{name}: {what}");
                self.recorder.mark(now, Mark::ProbeFailed { group: group.clone(), epoch, detail: what });
            }
            if tells || check.ill <= TRIES {
                self.executor.send(Job::Announce(group.clone()));
            }
        }
        check.found = Some(Found { by, at: now, wrong });
    }

    /// What is wrong with who answers for a VIP of a group; `None`: this node alone does.
    fn is_wrong(&self, group: &GroupId, address: IpAddr, macs: &[[u8; 6]]) -> Option<String> {
        let group = self.facts.config.shared.groups.get(group).filter(|_| !self.waits(&address))?;
        let device = group.vips.iter().find(|vip| vip.address == address)?.interface.get(&self.me)?;
        self.gate.network.find(device)?;
        let virtual_mac = group.virtual_mac.filter(|_| self.gate.kernel.enforced()).map(Mac);
        // A bond that balances by ARP has each client speak to another one of its members.
        let is_mine = |mac: Mac| virtual_mac.map_or_else(|| self.gate.network.is_own(mac), |mine| mac == mine);
        let (mine, others): (Vec<Mac>, Vec<Mac>) = macs.iter().map(|mac| Mac(*mac)).partition(|mac| is_mine(*mac));
        let others: Vec<String> = others.iter().map(Mac::to_string).collect();
        match (macs, &others[..]) {
            ([], _) => Some(format!("no ARP or NDP reply for {address}")),
            (_, []) => None,
            _ => {
                let too = if mine.is_empty() { "" } else { ", in addition to this node" };
                Some(format!("{} answers for {address}{too}", others.join(" and ")))
            }
        }
    }

    /// Something was heard on a front.
    pub(super) fn neighbours_say(&mut self, now: Nanos, news: NeighborEvent) {
        match news {
            NeighborEvent::ProbeResult(to, heard, true) if self.is_remote(&heard.group) => {
                let sender = self.sender.clone();
                tokio::spawn(async move {
                    let pinged = ping_all(heard.found.iter().map(|(address, _)| *address)).await;
                    drop(sender.send(Input::Neighbours(NeighborEvent::ProbeResult(
                        to,
                        ProbeReply { pinged, ..heard },
                        false,
                    ))));
                });
            }
            NeighborEvent::ProbeResult(to, heard, _) => self.send(to, &PeerMessage::ProbeReply(heard)),
            NeighborEvent::Conflict(claimed) => self.claimed(now, claimed),
        }
    }

    /// Whether packets to a group's VIPs leave this machine. During a planned move, they are on its loopback interface.
    fn is_remote(&self, group: &GroupId) -> bool {
        self.gate.slots.of(group).is_none_or(|slot| self.gate.kernel.tables().gates().state(slot).1 == GateRole::Closed)
    }

    /// Somebody else claims a VIP that is served here.
    fn claimed(&mut self, now: Nanos, claimed: VipConflict) {
        let VipConflict { group, epoch, address, mac, times, release } = claimed;
        if self.waits(&address) {
            return;
        }
        self.observed.reachability.claims.retain(|_, (at, _)| now.saturating_sub(*at) < CLAIM_SHOWN);
        self.observed.reachability.claims.insert(address, (now, mac));
        *self.observed.reachability.conflicts.entry(group.clone()).or_default() += times;
        let logged_at = self.observed.reachability.logged_at.get(&address);
        if logged_at.is_none_or(|(at, of)| *of != mac || now.saturating_sub(*at) >= LOG_EVERY) {
            self.observed.reachability.logged_at.insert(address, (now, mac));
            error!(%group, %address, %mac, count = times, "VIP conflict; find the machine with this MAC address");
        }
        let state = self.core.state().groups.get(&group);
        let here = state.is_some_and(|state| state.owner == Some(self.me) && state.epoch == epoch);
        if release && here && !self.in_maintenance(&group) {
            warn!(%group, epoch, "releasing group because of a VIP conflict (`on_conflict`)");
            let reason = format!("{mac} claims {address}");
            self.group_failed(now, &group, epoch, ServiceState::Failed, &reason);
            self.recorder.mark(now, Mark::ResourceFailed { group: group.clone(), epoch, reason });
            self.core.on_yielded(now, &group, epoch);
        }
    }

    /// What another machine has found of a group that is served here.
    pub(crate) fn seen(&self, now: Nanos, group: &GroupId) -> Option<ProbeStatus> {
        let state = self.core.state().groups.get(group)?;
        let check = self.observed.reachability.checks.get(group)?;
        let found = check.found.as_ref().filter(|_| state.owner == Some(self.me) && state.epoch == check.epoch)?;
        let by = self.facts.config.shared.name_of(found.by).to_string();
        Some(ProbeStatus { by, ago_ns: now.saturating_sub(found.at), problems: found.wrong.clone() })
    }

    /// Asks the front for another machine.
    pub(super) fn ask_the_front(&self, from: VoterId, question: ProbeRequest) {
        self.observed.reachability.neighbours.probe(from, question, PROBE_INTERVAL);
    }
}

/// Pings the addresses concurrently, and returns whether each has answered. Those that this machine cannot send to are left out.
async fn ping_all(addresses: impl Iterator<Item = IpAddr>) -> Vec<(IpAddr, bool)> {
    let answers = async |address: IpAddr| {
        for _ in 0..PINGS {
            if let Ok(sent) = tokio::time::timeout(PING_WITHIN, ping(address, None)).await {
                return sent.ok().map(|()| (address, true));
            }
        }
        Some((address, false))
    };
    futures::future::join_all(addresses.map(answers)).await.into_iter().flatten().collect()
}
