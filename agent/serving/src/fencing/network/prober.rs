//! Sends the tie-breaker's requests and beacons, and reports each answer as it arrives.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::mpsc,
    time::{self, timeout},
};
use tracing::warn;

use super::{
    Plan,
    sockets::{Sockets, any_readable},
    survey::{Survey, SurveyedNetwork},
};
use baton_backplane::signature::Signer;
use baton_cluster::{
    ids::GroupId,
    pair::{Beacon, NetworkEvent, Responder},
    reachability::{budget::Priority, prober::Subject},
    time::HardwareInstant,
};
use baton_host::{
    clock,
    repeats::LogThrottle,
    tasks::{Blocking, spawn_blocking},
    workers,
};
use baton_netlink::{beacon::BeaconFrame, claim::Claim, link::Mac, side::Kind};
use baton_resources::check::ping::ping;

const PING_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The age at which the survey is repeated, and the same while no target answers.
const SURVEY_LIFETIME: Duration = Duration::from_secs(5);
const SURVEY_RETRY: Duration = Duration::from_millis(500);
const UNVERIFIED_LIFETIME: Duration = Duration::from_secs(2);
const UNVERIFIED_MAX: usize = 64;
/// The sender's ID in the first byte of a beacon, and a flag beside it.
const SENDER: u8 = 0x0f;
const WITHOUT_GATE: u8 = 0x80;
/// The number of VIPs per request, unless it is for every group.
const SAMPLED_VIPS: usize = 2;
/// An interrupted request continues if the core repeats it within this time.
const RESUMPTION_TIME: Duration = Duration::from_millis(200);
/// The most frames that are read from a socket at once.
const FRAMES_MAX: usize = 1_024;

pub(super) enum Job {
    AskTargets { at: HardwareInstant, by_arp: bool },
    AskVips { groups: BTreeSet<GroupId>, every_group: bool },
    Beacon(Beacon),
    Replan(Box<Plan>),
}

pub(super) struct NetworkProber {
    plan: Arc<Plan>,
    signer: Signer,
    report: Box<dyn Fn(NetworkEvent)>,
    survey: Survey,
    surveyed_at: time::Instant,
    /// The survey that is in progress, if any. It must not delay an answer.
    surveys: FuturesUnordered<Blocking<Survey>>,
    /// By interface index.
    sockets: BTreeMap<u32, Sockets>,
    pings: FuturesUnordered<LocalBoxFuture<'static, Option<(IpAddr, NetworkEvent)>>>,
    /// The time of the last request to the targets, until it is answered.
    open_request: Option<HardwareInstant>,
    /// The target that answered last.
    favorite: Option<IpAddr>,
    asked_vips: BTreeSet<IpAddr>,
    last_vip_answer: Option<(IpAddr, Mac)>,
    /// How many VIPs had been asked when the ARP budget interrupted a request, and when that was.
    interrupted: Option<(usize, time::Instant)>,
    /// The latest beacon, if it waits for the ARP budget, and until when.
    unsent: Option<(Beacon, time::Instant)>,
    /// The latest beacons with a wrong signature. They come from other clusters, or from a partner with another key.
    unverified: VecDeque<(BeaconFrame, time::Instant)>,
    /// These count the requests, so that each asks other addresses.
    target_turn: usize,
    vip_turn: usize,
    throttle: LogThrottle,
}

impl NetworkProber {
    pub fn new(plan: Plan, report: Box<dyn Fn(NetworkEvent)>) -> Self {
        Self {
            signer: Signer::new(Kind::Beacon, plan.keys.clone()),
            plan: Arc::new(plan),
            report,
            survey: Survey::default(),
            surveyed_at: time::Instant::now(),
            surveys: FuturesUnordered::new(),
            sockets: BTreeMap::new(),
            pings: FuturesUnordered::new(),
            open_request: None,
            favorite: None,
            asked_vips: BTreeSet::new(),
            last_vip_answer: None,
            interrupted: None,
            unsent: None,
            unverified: VecDeque::new(),
            target_turn: 0,
            vip_turn: 0,
            throttle: LogThrottle::new(),
        }
    }

    pub async fn run(mut self, mut jobs: mpsc::Receiver<Job>) {
        self.adopt(Survey::take(&self.plan));
        loop {
            let (unsent, due) = self.unsent.unzip();
            // Frames are read before anything else is reported or sent. A beacon thus precedes any later answer,
            // and no answer is credited to a request that was sent after it arrived.
            tokio::select! {
                job = jobs.recv() => {
                    let Some(job) = job else { return workers::dismiss() };
                    self.receive();
                    self.perform(job);
                }
                Some(reply) = self.pings.next() => {
                    self.receive();
                    reply.into_iter().for_each(|(from, event)| self.on_answer(from, event));
                }
                Some(survey) = self.surveys.next() => survey.into_iter().for_each(|survey| self.adopt(survey)),
                () = async { time::sleep_until(due.unwrap_or(self.surveyed_at)).await }, if unsent.is_some() => {
                    unsent.into_iter().for_each(|beacon| self.send_beacon(beacon));
                }
                () = any_readable(&self.sockets) => self.receive(),
            }
        }
    }

    fn adopt(&mut self, survey: Survey) {
        let mut previous = std::mem::take(&mut self.sockets);
        self.survey = survey;
        for network in self.survey.networks.iter_mut().filter(|network| network.segment.link().mac.is_some()) {
            let index = network.segment.link().index;
            match previous.remove(&index).map_or_else(|| Sockets::open(index), Ok) {
                Ok(mut sockets) => {
                    network.partner.into_iter().for_each(|mac| sockets.path.on_hint(time::Instant::now(), mac));
                    self.sockets.insert(index, sockets);
                }
                Err(error) => {
                    // Without the sockets, this node would not notice a partner that serves here.
                    network.targets.clear();
                    if self.throttle.is_due(clock::now(), network.name.clone()) {
                        warn!(interface = network.name, %error, "cannot probe the client network");
                    }
                }
            }
        }
        if !previous.is_empty() {
            // Closing a packet socket blocks for tens of milliseconds.
            spawn_blocking(move || drop(previous));
        }
    }

    fn begin_survey(&mut self) {
        let plan = Arc::clone(&self.plan);
        self.surveyed_at = time::Instant::now();
        self.surveys = FuturesUnordered::from_iter([spawn_blocking(move || Survey::take(&plan))]);
    }

    fn perform(&mut self, job: Job) {
        match job {
            // A node that cannot make itself heard must not get or renew a lease from a target.
            Job::AskTargets { .. } if self.unsent.is_some() => {}
            Job::AskTargets { at, by_arp } => self.ask_targets(at, by_arp),
            Job::AskVips { groups, every_group } => self.ask_vips(&groups, every_group),
            Job::Beacon(beacon) => self.send_beacon(beacon),
            Job::Replan(plan) => {
                self.signer = Signer::new(Kind::Beacon, plan.keys.clone());
                self.plan = Arc::from(plan);
                self.begin_survey();
            }
        }
    }

    /// Asks the target that answered last. If it is silent, pings all targets, and asks one more by ARP.
    fn ask_targets(&mut self, at: HardwareInstant, by_arp: bool) {
        let is_searching = self.open_request.replace(at).is_some() || self.favorite.is_none();
        let networks = self.survey.networks.iter();
        let targets: Vec<_> = networks.flat_map(|it| it.targets.iter().map(move |target| (it, *target))).collect();
        self.target_turn += usize::from(by_arp);
        for (position, (network, target)) in targets.iter().enumerate() {
            let is_favorite = self.favorite == Some(*target);
            if by_arp && (is_favorite || (is_searching && position == self.target_turn % targets.len())) {
                self.request(network, *target, Subject::Target, Priority::Decisive);
            }
            if is_favorite || is_searching {
                self.ping(network, *target, NetworkEvent::TargetAnswered { sent: at, by_ping: true });
            }
        }
        let lifetime = if is_searching { SURVEY_RETRY } else { SURVEY_LIFETIME };
        if self.surveys.is_empty() && self.surveyed_at.elapsed() >= lifetime {
            self.begin_survey();
        }
    }

    fn ask_vips(&mut self, groups: &BTreeSet<GroupId>, every_group: bool) {
        let mut vips = Vec::new();
        for network in &self.survey.networks {
            let Some(configured) = self.plan.networks.get(&network.name) else { continue };
            for list in configured.vip_lists(groups) {
                let vip = list[self.vip_turn % list.len()];
                vips.push((network, vip, configured.routed.contains(&vip)));
            }
        }
        let count = if every_group { vips.len() } else { vips.len().min(SAMPLED_VIPS) };
        let first = self.vip_turn * SAMPLED_VIPS % vips.len().max(1);
        let interrupted = self.interrupted.take().filter(|(_, at)| every_group && at.elapsed() < RESUMPTION_TIME);
        let done = interrupted.map_or(0, |(done, _)| done);
        let selected = vips.iter().cycle().skip(first).take(count);
        for (position, &(network, address, is_routed)) in selected.enumerate().skip(done) {
            if is_routed {
                self.ping(network, address, NetworkEvent::VipAnswered(self.responder(address, None)));
                continue;
            }
            self.asked_vips.insert(address);
            let priority = if position < SAMPLED_VIPS { Priority::Decisive } else { Priority::Supplementary };
            if !self.request(network, address, Subject::Vip, priority) && (every_group || position == 0) {
                self.interrupted = Some((position, time::Instant::now()));
                return;
            }
        }
        self.vip_turn += 1;
        (self.report)(NetworkEvent::VipsAsked);
    }

    /// Returns false if the ARP budget has prevented the request.
    fn request(&self, network: &SurveyedNetwork, address: IpAddr, subject: Subject, priority: Priority) -> bool {
        let Some(sockets) = self.sockets.get(&network.segment.link().index) else { return true };
        let Some(request) = network.segment.admit(address, subject, priority) else { return false };
        sockets.sender.send(network.segment.frame(request).as_slice());
        true
    }

    fn ping(&self, network: &SurveyedNetwork, address: IpAddr, on_reply: NetworkEvent) {
        let interface = network.segment.link().name.clone();
        let exchange = async move {
            timeout(PING_TIMEOUT, ping(address, Some(&interface))).await.ok()?.ok()?;
            Some((address, on_reply))
        };
        self.pings.push(exchange.boxed_local());
    }

    fn send_beacon(&mut self, beacon: Beacon) {
        let [flags, body] = beacon.encode();
        let sender = self.plan.me.0 | flags | if self.plan.may_lack_gate { WITHOUT_GATE } else { 0 };
        let Ok(payload) = self.signer.sign(&[sender, body]).try_into() else { return };
        let (now, mut wait) = (time::Instant::now(), None);
        for network in self.survey.networks.iter().filter(|network| network.carries_beacons) {
            let Some(sockets) = self.sockets.get_mut(&network.segment.link().index) else { continue };
            let Some(frame) = network.segment.beacon(payload) else { continue };
            for (position, recipient) in sockets.path.recipients(now, beacon.is_reply).into_iter().enumerate() {
                match network.segment.admit_beacon() {
                    Ok(()) => drop(sockets.sender.send(&[frame.addressed_to(recipient)])),
                    Err(time) if position == 0 => wait = wait.max(Some(time)),
                    Err(_) => {}
                }
            }
        }
        // A test is not worth waiting for.
        if beacon.stance.is_some() {
            self.unsent = wait.map(|wait| (beacon, now + wait));
            if wait.is_none() {
                (self.report)(NetworkEvent::BeaconSent);
            }
        }
    }

    fn receive(&mut self) {
        let (mut beacons, mut claims) = (Vec::new(), Vec::new());
        for (index, sockets) in &self.sockets {
            for (listener, _) in &sockets.listeners {
                listener.receive_frames(FRAMES_MAX, |frame| match BeaconFrame::parse(frame) {
                    Some(beacon) => beacons.push((*index, beacon)),
                    None => claims.extend(Claim::parse(frame).map(|claim| (*index, claim))),
                });
            }
        }
        beacons.into_iter().for_each(|(index, frame)| self.on_beacon(index, &frame));
        claims.into_iter().for_each(|(index, claim)| self.on_claim(index, claim));
    }

    fn on_beacon(&mut self, index: u32, frame: &BeaconFrame) {
        let Some(&[sender, body]) = self.signer.verify(&frame.payload) else {
            self.unverified.retain(|(known, _)| known.mac != frame.mac);
            self.unverified.push_front((*frame, time::Instant::now()));
            self.unverified.truncate(UNVERIFIED_MAX);
            return self.reconsider_last_answer();
        };
        let Some(sockets) = self.sockets.get_mut(&index).filter(|_| sender & SENDER != self.plan.me.0) else {
            return;
        };
        let now = time::Instant::now();
        sockets.path.on_beacon(now, frame.mac);
        let address = IpAddr::from(frame.address);
        if self.plan.probe_targets.contains(&address) && Arc::make_mut(&mut self.plan).members.insert(address) {
            warn!(%address, "ignoring a probe target, because it is the other node");
            self.begin_survey();
        }
        let is_covered = |network: &SurveyedNetwork| {
            let sockets = self.sockets.get(&network.segment.link().index);
            network.targets.is_empty() || sockets.is_some_and(|sockets| sockets.path.is_proven(now))
        };
        let covers_all_networks = sender & WITHOUT_GATE == 0 && self.survey.networks.iter().all(is_covered);
        (self.report)(NetworkEvent::Beacon { beacon: Beacon::decode([sender, body]), covers_all_networks });
    }

    /// A partner with another key may answer for a VIP before its first beacon arrives.
    fn reconsider_last_answer(&mut self) {
        let Some((address, mac)) = self.last_vip_answer else { return };
        let responder = self.responder(address, Some(mac));
        if responder.has_other_key {
            self.last_vip_answer = None;
            (self.report)(NetworkEvent::VipAnswered(responder));
        }
    }

    fn on_claim(&mut self, index: u32, Claim { address, mac, solicited }: Claim) {
        let Some(network) = self.survey.networks.iter().find(|it| it.segment.link().index == index) else { return };
        if !solicited || self.survey.own_macs.contains(&mac) {
            return;
        }
        if let Some(sockets) = self.sockets.get_mut(&index)
            && (self.plan.vips.contains(&address) || self.plan.members.contains(&address))
        {
            sockets.path.on_hint(time::Instant::now(), mac);
        }
        if self.asked_vips.remove(&address) {
            self.last_vip_answer = Some((address, mac));
            network.segment.on_answer(address);
            self.on_answer(address, NetworkEvent::VipAnswered(self.responder(address, Some(mac))));
        } else if network.targets.contains(&address) {
            network.segment.on_answer(address);
            if let Some(sent) = self.open_request {
                self.on_answer(address, NetworkEvent::TargetAnswered { sent, by_ping: false });
            }
        }
    }

    fn responder(&self, address: IpAddr, mac: Option<Mac>) -> Responder {
        let mut recent = self.unverified.iter().filter(|(_, heard)| heard.elapsed() < UNVERIFIED_LIFETIME);
        let has_other_key = recent.any(|(it, _)| Some(it.mac) == mac || self.plan.members.contains(&it.address.into()));
        Responder { address, mac: mac.map(|mac| mac.0), has_other_key }
    }

    fn on_answer(&mut self, from: IpAddr, event: NetworkEvent) {
        if let NetworkEvent::TargetAnswered { sent, .. } = event
            && self.open_request.take_if(|asked| *asked == sent).is_some()
        {
            self.favorite = Some(from);
        }
        (self.report)(event);
    }
}
