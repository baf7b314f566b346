//! Groups of Baton, out of virtual routers.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
};

use super::{
    super::{
        Imported, Wishes,
        draft::{Draft, Group, Section, Value},
        ledger::{Fate, Ledger, Place},
        machines::{self, Node, TODO, USUAL},
        names,
    },
    Side,
    address::{Ip, Path},
    checks,
    devices::Devices,
    matching::{self, Bundle, Router},
    programs,
    settings::{Instance, Settings},
};

/// What is put together.
struct Translation<'t> {
    sides: &'t [Side],
    wishes: &'t Wishes,
    ledger: Ledger,
    devices: Devices,
    draft: Draft,
    questions: Vec<String>,
    /// Which group has an address, a route or a rule already.
    placed: HashMap<String, String>,
    /// The priorities that nobody said, by machine.
    guesses: BTreeMap<usize, Vec<String>>,
    /// The scripts of checks that are not at hand.
    scripts: BTreeSet<String>,
    /// The lines that each group was made of.
    spans: Vec<Vec<(Place, Place)>>,
}

/// Makes a configuration of what the machines' files say.
pub(super) fn translate(sides: &[Side], wishes: &Wishes, mut ledger: Ledger) -> Imported {
    let routers = matching::routers(sides, &mut ledger);
    let devices = Devices::of(sides, &routers, wishes);
    let heartbeats = heartbeats(sides, &routers, &devices);
    let mut t = Translation {
        sides,
        wishes,
        ledger,
        devices,
        draft: Draft::default(),
        questions: Vec::new(),
        placed: HashMap::new(),
        guesses: BTreeMap::new(),
        scripts: BTreeSet::new(),
        spans: Vec::new(),
    };
    t.voters(&heartbeats);
    t.spoken(heartbeats.iter().all(Option::is_some));
    t.unasked();
    for bundle in matching::bundles(sides, routers) {
        t.bundle(&bundle);
    }
    for (side, guesses) in &t.guesses {
        let (name, guesses) = (&sides[*side].name, guesses.join(", "));
        t.questions.push(format!(
            "the priority of {name}; taken as {guesses}: `--priority {name}=NUMBER`, or give its file as well"
        ));
    }
    if !t.scripts.is_empty() {
        let scripts = t.scripts.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        t.questions.push(format!(
            "whether {scripts} stops keepalived when it finds a fault, as many do to move the addresses: let it exit with 1 instead"
        ));
    }
    for (group, spans) in t.draft.groups.iter_mut().zip(&t.spans) {
        let mut remarks: Vec<String> = spans.iter().flat_map(|(from, to)| t.ledger.remarks(*from, *to)).collect();
        let mut told = BTreeSet::new();
        remarks.retain(|remark| told.insert(remark.clone()));
        group.own.comments.extend(remarks);
    }
    t.draft.cluster = Section::default()
        .with("name", wishes.cluster.as_deref().unwrap_or("baton"))
        .remark("`baton cluster init` makes the key and hands it to the other machines; `baton keygen cluster.key` makes one by hand.")
        .with("key_file", "cluster.key");
    t.draft
        .comments
        .insert(0, "Translated by `baton import keepalived`. Every key: docs/reference/configuration.md.".to_owned());
    Imported { toml: t.draft.text(), secret: false, ledger: t.ledger, questions: t.questions }
}

/// The priority of a machine whose file is not at hand. What tips the scales there does so here: one point lies between the machines.
fn guess(known: &Instance, number: usize) -> u8 {
    let step = u8::try_from(number.max(1)).unwrap_or(u8::MAX);
    match (known.stays, known.master) {
        (Some(_), false) => known.priority,
        (_, true) => known.priority.saturating_sub(step).max(1),
        (None, false) => known.priority.saturating_add(step),
    }
}

/// The addresses by which the machines spoke to one another, if they are known of all: rather on a device without VIPs.
fn heartbeats(sides: &[Side], routers: &[Router<'_>], devices: &Devices) -> Vec<Option<IpAddr>> {
    let of = |router: &Router<'_>| -> Option<Vec<IpAddr>> {
        let mut known: Vec<Option<IpAddr>> = router.on.iter().map(|i| i.and_then(|i| i.own)).collect();
        let peers = router.instances().flat_map(|(_, i)| i.peers.iter().copied());
        let mut spare: Vec<IpAddr> = peers.filter(|peer| !known.contains(&Some(*peer))).collect();
        spare.dedup();
        let mut spare = spare.into_iter();
        known.iter_mut().filter(|own| own.is_none()).for_each(|own| *own = spare.next());
        let known: Vec<IpAddr> = known.into_iter().collect::<Option<_>>()?;
        let apart: BTreeSet<&IpAddr> = known.iter().collect();
        let vip = |ip: &IpAddr| {
            routers.iter().flat_map(Router::instances).any(|(_, i)| i.addresses.iter().any(|a| a.ip == Ip::Known(*ip)))
        };
        (apart.len() == known.len() && !known.iter().any(vip)).then_some(known)
    };
    let clients = |router: &Router<'_>| {
        router
            .instances()
            .any(|(side, i)| i.interface.as_ref().is_some_and(|device| devices.fronts(side).contains(device)))
    };
    let mut order: Vec<&Router<'_>> = routers.iter().collect();
    order.sort_by_key(|router| clients(router));
    let found = order.into_iter().find_map(of);
    found.map_or_else(|| vec![None; sides.len()], |known| known.into_iter().map(Some).collect())
}

impl Translation<'_> {
    fn voters(&mut self, heartbeats: &[Option<IpAddr>]) {
        let instances = || self.sides.iter().filter_map(|side| side.settings.as_ref()).flat_map(|s| &s.instances);
        let unknown = instances().all(|i| i.interface.is_none() && i.addresses.iter().all(|a| a.device.is_none()));
        if unknown && self.wishes.nodes.iter().all(|machine| machine.front.is_empty()) {
            let text = format!("the device towards the clients, taken as {USUAL}: `--node NAME=ADDRESS,front=DEVICE`");
            self.questions.push(text);
        }
        let mut nodes = Vec::new();
        for (number, (side, heartbeats)) in self.sides.iter().zip(heartbeats).enumerate() {
            if side.name.starts_with(TODO) {
                self.questions.push(format!("the name of machine {}: `--node NAME=ADDRESS`", number + 1));
            }
            nodes.push(Node {
                name: side.name.clone(),
                heartbeats: *heartbeats,
                front: self.devices.fronts(number).to_vec(),
            });
        }
        self.draft.voters = machines::voters(&nodes, self.wishes, false, &mut self.questions);
    }

    /// Notes what became of the addresses by which the machines spoke to one another.
    fn spoken(&mut self, known: bool) {
        let (fate, text) = match (self.wishes.nodes.is_empty(), known) {
            (true, true) => (Fate::Taken, "`backplane`"),
            (true, false) => (Fate::Changed, "not the address of every machine is known: `--node NAME=ADDRESS`"),
            (false, _) => (Fate::Needless, "`backplane` has the addresses of `--node`"),
        };
        for instance in self.sides.iter().filter_map(|side| side.settings.as_ref()).flat_map(|s| &s.instances) {
            instance.spoken.iter().for_each(|place| self.ledger.note(*place, fate, text));
        }
    }

    /// Notes which checks no machine tracks.
    fn unasked(&mut self) {
        let all = || self.sides.iter().filter_map(|side| side.settings.as_ref());
        let asked: BTreeSet<Place> = all().flat_map(Settings::tracked).map(|probe| probe.place).collect();
        for probe in all().flat_map(|settings| settings.probes.values()).filter(|probe| !asked.contains(&probe.place)) {
            let text = "nothing tracks it, so keepalived does not ask it either";
            self.ledger.overrule(probe.place, probe.end, Fate::Needless, text);
        }
    }

    fn bundle(&mut self, bundle: &Bundle<'_>) {
        // Each MAC address has a group of its own; those of one bundle follow the first.
        let apart =
            bundle.routers.len() > 1 && bundle.routers.iter().any(|r| r.instances().any(|(_, i)| i.vmac.is_some()));
        let parts: Vec<&[Router<'_>]> = if apart { bundle.routers.chunks(1).collect() } else { vec![&bundle.routers] };
        let mut leader: Option<String> = None;
        for routers in parts {
            let own = routers.first().and_then(|r| r.instances().next()).map_or("", |(_, i)| &i.name);
            let name = if apart { own } else { &bundle.name };
            let name = names::free(name, |name| self.draft.groups.iter().any(|group| group.name() == name));
            let mut group = Group::new(&name);
            match &leader {
                Some(leader) => group.own = group.own.with("with", vec![leader.clone()]),
                None => self.place(bundle, &mut group),
            }
            // A group that others follow has to leave for their fronts, too.
            if !apart && programs::needs_own_fronts_only(&self.devices, bundle) {
                group.own = group.own.with("fronts", "own");
            }
            routers.iter().for_each(|router| self.addresses(router, &mut group));
            let instances = || routers.iter().flat_map(Router::instances);
            if group.all("vip").next().is_some() {
                self.mac(routers, &mut group);
            }
            if leader.is_none() {
                let unread = programs::checks(self.sides, &self.devices, bundle, &mut group, &mut self.ledger);
                self.scripts.extend(unread);
                programs::notices(self.sides, bundle, &mut group, &mut self.ledger);
            }
            // Some only call programs.
            if group.parts.iter().all(|(kind, _)| !["vip", "notify"].contains(kind)) {
                let text = "it has neither an address that could move nor a program to call";
                instances().for_each(|(_, instance)| self.ledger.note(instance.place, Fate::Left, text));
                continue;
            }
            let mut spans: Vec<(Place, Place)> = instances().map(|(_, i)| (i.place, i.end)).collect();
            if leader.is_none() {
                spans.extend(bundle.sync_groups.iter().map(|(_, group)| (group.place, group.end)));
            }
            leader.get_or_insert(name);
            self.spans.push(spans);
            self.draft.groups.push(group);
        }
    }

    /// Where the group goes, and whether it goes back.
    fn place(&mut self, bundle: &Bundle<'_>, group: &mut Group) {
        let Some(router) = bundle.routers.first() else { return };
        let Some((_, known)) = router.instances().next() else { return };
        let mut scores = Vec::new();
        for (number, side) in self.sides.iter().enumerate() {
            let given =
                self.wishes.priorities.iter().find(|(name, _)| *name == side.name).map(|(_, priority)| *priority);
            let own = router.on[number];
            let said = own.filter(|instance| !instance.priority_blank).map(|instance| instance.priority);
            scores.push(said.or(given).unwrap_or_else(|| {
                let guess = own.map_or_else(|| guess(known, number), |instance| instance.priority);
                self.guesses.entry(number).or_default().push(format!("{guess} in {}", known.name));
                guess
            }));
            if own.is_none() && side.settings.is_some() {
                let text = format!("{} has no such instance: here it can take the group over as well", side.name);
                self.ledger.note(known.place, Fate::Changed, text);
            }
        }
        for (_, other) in bundle.routers.iter().skip(1).flat_map(Router::instances) {
            if let Some(place) = other.priority_place.filter(|_| !scores.contains(&other.priority)) {
                let text = format!("all that moves together goes by the priority of {}", known.name);
                self.ledger.note(place, Fate::Changed, text);
            }
        }
        // Whether the group goes back is up to the machine that it would go back to.
        let best = (0..scores.len()).max_by_key(|side| (scores[*side], std::cmp::Reverse(*side))).unwrap_or(0);
        let best = router.on[best].unwrap_or(known);
        if let (Some(place), true) = (best.stays, best.master) {
            let text = "keepalived ignores it beside `state MASTER`, so the group goes back as before; without `failback` it stays";
            self.ledger.note(place, Fate::Changed, text);
        }
        let starts = programs::head_starts(self.sides, bundle);
        let scores: Vec<i64> = scores.iter().zip(starts).map(|(score, start)| i64::from(*score) + start).collect();
        let mut own = std::mem::take(&mut group.own);
        if scores.iter().any(|score| *score != scores[0]) {
            let by_node = |(side, score): (&Side, &i64)| (side.name.clone(), (*score).into());
            own = own.with("prefer", Value::Table(self.sides.iter().zip(&scores).map(by_node).collect()));
            if best.stays.is_none() || best.master {
                own = own.with("stickiness", 0).with("failback", true);
                if let Some(delay) = known.preempt_delay.filter(|delay| *delay > 0) {
                    own = own.with("failback_delay", checks::duration(delay));
                }
            }
        }
        group.own = own;
    }

    /// The address that went with the router: made of its number (RFC 9568, 7.3).
    fn mac(&mut self, routers: &[Router<'_>], group: &mut Group) {
        let Some((_, instance)) = routers.iter().flat_map(Router::instances).find(|(_, i)| i.vmac.is_some()) else {
            return;
        };
        let family =
            if instance.addresses.iter().find_map(|a| a.ip.known()).is_some_and(|ip| ip.is_ipv6()) { 2 } else { 1 };
        let mut mac = format!("00:00:5e:00:{family:02x}:{:02x}", instance.router.unwrap_or(0));
        if self.placed.insert(mac.clone(), group.name().to_owned()).is_some() {
            mac = "auto".to_owned();
            let place = instance.vmac.unwrap_or(instance.place);
            self.ledger.note(
                place,
                Fate::Changed,
                "another group has this number, and so this MAC address: Baton makes up one",
            );
        }
        group.own = std::mem::take(&mut group.own).with("virtual_mac", mac);
    }

    fn addresses(&mut self, router: &Router<'_>, group: &mut Group) {
        let (sides, name) = (self.sides, group.name().to_owned());
        for (_, instance) in router.instances() {
            for address in &instance.addresses {
                let ip = address.ip.to_string();
                match self.placed.get(&ip) {
                    Some(other) if *other == name => continue,
                    Some(other) => {
                        let text = format!("{ip} is in the group {other} already, and can be in one alone");
                        self.ledger.note(address.place, Fate::Changed, text);
                        continue;
                    }
                    None => drop(self.placed.insert(ip.clone(), name.clone())),
                }
                let mut vip = match address.ip {
                    Ip::Known(_) => Section::default().with("address", format!("{ip}/{}", address.prefix)),
                    Ip::Blank(_) => {
                        // As a shell takes it.
                        let shown = ip.replace('\'', r"'\''");
                        self.questions.push(format!(
                            "the address of {name} that stands for {ip}: `--replace '{shown}=192.0.2.10/24'`"
                        ));
                        Section::default().with("address", TODO)
                    }
                };
                vip.keys.extend(self.devices.value(sides, |side| self.devices.of_address(side, router, &address.ip)));
                vip.keys.extend(address.label.clone().map(|label| ("label", label.into())));
                vip.keys.extend(address.scope.map(|scope| ("scope", scope.into())));
                group.add("vip", vip);
            }
        }
        for (side, instance) in router.instances() {
            for (kind, paths) in [("route", &instance.routes), ("rule", &instance.rules)] {
                for path in paths {
                    self.path(kind, path, side, router, group);
                }
            }
        }
    }

    fn path(&mut self, kind: &'static str, path: &Path, side: usize, router: &Router<'_>, group: &mut Group) {
        let mut section = path.section.clone();
        // What the kernel tells routes apart by, and the whole of a rule.
        let family = section.text("via").or(section.text("source")).is_some_and(|ip| ip.contains(':'));
        let parts = section.keys.iter().filter(|(key, _)| kind == "rule" || ["to", "metric", "table"].contains(key));
        let identity = format!("{kind} {family} {:?}", parts.collect::<Vec<_>>());
        if let Some(other) = self.placed.get(&identity) {
            if *other != group.name() {
                let text = format!("the group {other} has the same: give one of them another `metric` or `table`");
                self.ledger.note(path.place, Fate::Left, text);
            }
            return;
        }
        self.placed.insert(identity, group.name().to_owned());
        // Without `dev`, the kernel chooses the interface that reaches the gateway.
        let follows_gateway = path.device.is_none() && section.text("via").is_some_and(|via| !via.starts_with("fe80:"));
        if kind == "route" && section.text("kind").is_none() && !follows_gateway {
            section
                .keys
                .extend(self.devices.value(self.sides, |other| self.devices.of_route(side, other, router, path)));
        }
        group.add(kind, section);
    }
}
