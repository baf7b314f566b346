//! What a group asks and whom it tells: checks, and the programs of `notify`. One that only some of the machines have is called there alone.

use std::{collections::BTreeSet, path::Path};

use super::{
    super::{
        draft::{Group, Section, Value},
        ledger::{Fate, Ledger},
        names,
    },
    Side,
    checks::{self, Asked, Check, Tracked},
    command,
    devices::Devices,
    matching::{Bundle, Router},
    settings::{Notice, Settings},
};

/// For so long a machine refuses a group whose check failed there: keepalived asks again at once.
const REFUSAL: &str = "5s";

/// Something that machines have in common, with their numbers.
struct Shared<T> {
    what: T,
    sides: BTreeSet<usize>,
}

fn share<T: PartialEq>(all: &mut Vec<Shared<T>>, what: T, side: usize) {
    match all.iter_mut().find(|known| known.what == what) {
        Some(known) => drop(known.sides.insert(side)),
        None => all.push(Shared { what, sides: BTreeSet::from([side]) }),
    }
}

/// What the routers of a bundle track, and its sync groups, with the numbers of the machines.
fn tracked<'s>(bundle: &Bundle<'s>) -> Vec<(usize, &'s Tracked)> {
    let of_routers = bundle.routers.iter().flat_map(Router::instances);
    of_routers
        .flat_map(|(side, i)| i.tracked.iter().map(move |tracked| (side, tracked)))
        .chain(bundle.sync_groups.iter().flat_map(|(side, g)| g.tracked.iter().map(|tracked| (*side, tracked))))
        .collect()
}

/// The machines among `sides` by name, unless these are all whose files are at hand.
fn some_only(all: &[Side], sides: &BTreeSet<usize>) -> Vec<String> {
    let known = all.iter().filter(|side| side.settings.is_some()).count();
    if sides.len() == known { Vec::new() } else { sides.iter().map(|side| all[*side].name.clone()).collect() }
}

/// What each machine's priority has more than another's while all checks hold: a positive weight is added then.
pub(super) fn head_starts(sides: &[Side], bundle: &Bundle<'_>) -> Vec<i64> {
    let mut starts = vec![None::<i64>; sides.len()];
    let mut seen: BTreeSet<(usize, Asked, &str)> = BTreeSet::new();
    for (side, settings) in sides.iter().enumerate().filter_map(|(n, side)| Some((n, side.settings.as_ref()?))) {
        let mine = tracked(bundle).into_iter().filter(|(of, t)| *of == side && seen.insert((side, t.asked, &t.name)));
        starts[side] = Some(mine.map(|(_, tracked)| checks::head_start(tracked, settings)).sum());
    }
    // A machine whose file is not at hand has the same checks.
    let usual = starts.iter().flatten().copied().next().unwrap_or(0);
    let starts: Vec<i64> = starts.into_iter().map(|start| start.unwrap_or(usual)).collect();
    let least = starts.iter().copied().min().unwrap_or(0);
    starts.into_iter().map(|start| start - least).collect()
}

/// Whether keepalived lets a bundle stay when some front goes down, and watches no front but those of the bundle's addresses.
pub(super) fn needs_own_fronts_only(devices: &Devices, bundle: &Bundle<'_>) -> bool {
    let instances = || bundle.routers.iter().flat_map(Router::instances);
    let is_foreign = |side: usize, device: &String| {
        let has = |router: &Router<'_>| {
            let mut addresses = router.instances().flat_map(|(_, i)| &i.addresses);
            addresses.any(|address| devices.of_address(side, router, &address.ip) == *device)
        };
        devices.fronts(side).contains(device) && !bundle.routers.iter().any(has)
    };
    let links = tracked(bundle).into_iter().filter(|(_, t)| t.asked == Asked::Link && t.weight.unwrap_or(0) == 0);
    let spoken_on = instances().filter_map(|(side, i)| Some((side, i.interface.clone()?)));
    let mut watched = links.map(|(side, t)| (side, t.name.clone())).chain(spoken_on);
    instances().any(|(side, _)| devices.fronts(side).iter().any(|front| is_foreign(side, front)))
        && !watched.any(|(side, device)| is_foreign(side, &devices.called(side, device)))
}

/// Adds the checks of a bundle to its group. Gives the scripts among them that are not at hand.
pub(super) fn checks(
    sides: &[Side],
    devices: &Devices,
    bundle: &Bundle<'_>,
    group: &mut Group,
    ledger: &mut Ledger,
) -> BTreeSet<String> {
    let mut unread = BTreeSet::new();
    let mut all: Vec<Shared<Check>> = Vec::new();
    for (side, tracked) in tracked(bundle) {
        let Some(settings) = &sides[side].settings else { continue };
        let tracked = match tracked.asked {
            Asked::Link => Tracked { name: devices.called(side, tracked.name.clone()), ..tracked.clone() },
            _ => tracked.clone(),
        };
        if let Some(check) = checks::translate(&tracked, settings, devices.fronts(side), ledger) {
            share(&mut all, check, side);
            unread.extend(unread_script(&tracked, settings, ledger));
        }
    }
    let (mut taken, mut weighs) = (Vec::<String>::new(), false);
    for Shared { what, sides: on } in all {
        let (kind, section) = match what {
            Check::Vetoes(section) => ("resource", section),
            Check::Weighs(section) => ("track", section),
        };
        weighs |= kind == "track";
        let name = names::free(section.text("name").unwrap_or_default(), |name| {
            ["vip", "haproxy"].contains(&name) || taken.iter().any(|n| n == name)
        });
        taken.push(name.clone());
        group.add(kind, on_some(renamed(section, name), &some_only(sides, &on)));
    }
    if group.all("resource").next().is_some() {
        group.own = std::mem::take(&mut group.own).with("failure_timeout", REFUSAL);
    }
    // keepalived compares sums: whatever tips them moves the group.
    if weighs && !group.own.keys.iter().any(|(key, _)| *key == "stickiness") {
        group.own = std::mem::take(&mut group.own).with("stickiness", 0);
    }
    unread
}

/// The script of a check, if it is not at hand. One that stops keepalived has to say that it failed instead.
fn unread_script(tracked: &Tracked, settings: &Settings, ledger: &mut Ledger) -> Option<String> {
    let probe =
        settings.probes.get(&(tracked.asked, tracked.name.clone())).filter(|_| tracked.asked == Asked::Script)?;
    let script = command::script(&probe.what)?;
    match command::stops_keepalived(&script, Path::new(ledger.name(probe.place.file))) {
        None => return Some(script),
        Some(true) => {
            let text = format!("{script} stops keepalived to trigger a failover; make it exit with status 1 instead");
            ledger.note(tracked.place, Fate::Changed, text);
        }
        Some(false) => {}
    }
    None
}

fn renamed(mut section: Section, name: String) -> Section {
    section.keys.iter_mut().filter(|(key, _)| *key == "name").for_each(|(_, value)| *value = name.clone().into());
    section
}

/// A check or a notice for some of the machines: elsewhere its command does nothing, and so holds.
fn on_some(mut section: Section, nodes: &[String]) -> Section {
    if nodes.is_empty() {
        return section;
    }
    for (key, value) in &mut section.keys {
        let program = match (&*key, &*value) {
            (&"command", Value::List(words)) => words.clone(),
            (key, Value::Text(what)) => match command::asks(key, what) {
                Some(words) => words,
                None => continue,
            },
            _ => continue,
        };
        let case = format!("case $BATON_NODE in {}) exec \"$@\";; esac", nodes.join("|"));
        let shell = ["/bin/sh", "-c", &case, "sh"].map(str::to_owned);
        (*key, *value) = ("command", shell.into_iter().chain(program).collect::<Vec<_>>().into());
    }
    section
}

/// Adds the programs that a bundle tells of changes to its group.
pub(super) fn notices(sides: &[Side], bundle: &Bundle<'_>, group: &mut Group, ledger: &mut Ledger) {
    let of_routers = bundle.routers.iter().flat_map(Router::instances).map(|(side, i)| (side, false, &i.notices));
    let of_groups = bundle.sync_groups.iter().map(|(side, g)| (*side, true, &g.notices));
    let mut all: Vec<Shared<Section>> = Vec::new();
    for (side, of_group, notices) in of_routers.chain(of_groups) {
        for notice in notices {
            if let Some(section) = notify(notice, of_group, &sides[side], ledger) {
                share(&mut all, section, side);
            }
        }
    }
    for Shared { what, sides: on } in all {
        let taken = |name: &str| group.all("notify").any(|other| other.text("name") == Some(name));
        let name = names::free(what.text("name").unwrap_or_default(), taken);
        group.add("notify", on_some(renamed(what, name), &some_only(sides, &on)));
    }
}

fn notify(notice: &Notice, of_group: bool, side: &Side, ledger: &mut Ledger) -> Option<Section> {
    let state = match notice.event.as_str() {
        "notify" => None,
        "notify_master" => Some("owner"),
        "notify_backup" => Some("standby"),
        "notify_fault" => Some("fault"),
        "notify_stop" => Some("stop"),
        other => {
            let text = format!("`{other}` is not supported; use `baton events --follow` to receive every change");
            ledger.note(notice.place, Fate::Left, text);
            return None;
        }
    };
    ledger.note(notice.place, Fate::Taken, "[[group.notify]]");
    if of_group && state.is_none() {
        ledger.note(notice.place, Fate::Changed, "the script's first argument is INSTANCE instead of GROUP");
    }
    let mut section = Section::default().with("name", notice.event.as_str());
    section.keys.extend(state.map(|state| ("on", [state].into())));
    section = section.with("command", command::program(&notice.line));
    if state.is_none() {
        section = section.with("arguments", "keepalived");
    }
    let script_user = || side.settings.as_ref().and_then(|settings| settings.script_user.clone());
    let user = notice.user.clone().or_else(script_user);
    section.keys.extend(user.filter(|user| user != "root").map(|user| ("user", user.into())));
    Some(section)
}
