//! Several owners at a time: a pair of which each node has an address of its own, and five voters of which four serve.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    gates,
    lock::Exclusive,
    probe::Probe,
    responder::Responder,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
    wire::WireObserver,
};

use super::{LIMIT, MILLISECOND, SERVED, usual};

/// What the lab's own observers do for its own VIPs, for others.
pub(super) struct Others {
    vips: Vec<IpAddr>,
    probes: Vec<Probe>,
    wire: WireObserver,
    began: Nanos,
    _responders: Vec<Responder>,
}

impl Others {
    pub(super) fn watch(lab: &Lab, vips: &[&str]) -> Result<Self> {
        let vips = vips.iter().map(|vip| vip.parse()).collect::<Result<Vec<IpAddr>, _>>()?;
        let mut responders = Vec::new();
        for (node, machine) in lab.nodes.iter().enumerate() {
            for vip in &vips {
                responders.push(Responder::start(&machine.ns, *vip, u8::try_from(node)?)?);
            }
        }
        let client = &lab.client()?.ns;
        let probes = vips.iter().map(|vip| Probe::start(client, *vip, 2 * MILLISECOND)).collect::<Result<_>>()?;
        let wire = WireObserver::start(lab, &vips)?;
        Ok(Self { vips, probes, wire, began: clock::now(), _responders: responders })
    }

    /// Who serves each of them.
    pub(super) fn owners(&self) -> Vec<Option<usize>> {
        self.probes.iter().map(|probe| probe.steady_owner(SERVED).map(usize::from)).collect()
    }

    pub(super) fn await_owners(&self, what: &str, right: impl Fn(&[usize]) -> bool) -> Result<()> {
        let found = wait::until(LIMIT, what, || {
            let owners: Option<Vec<usize>> = self.owners().into_iter().collect();
            Ok(owners.is_some_and(|owners| right(&owners)))
        });
        found.with_context(|| format!("{:?} are served by {:?}", self.vips, self.owners()))
    }

    /// No address had two owners at once, by the answers on the wire and by the gates.
    pub(super) fn one_owner_each(&self, lab: &Lab) -> Result<()> {
        let now = clock::now();
        let seen = self.vips.iter().map(|vip| self.wire.tenures(*vip, self.began, now));
        let recorded = gates::by_slot(lab)?.into_values();
        for tenures in seen.chain(recorded) {
            baton_lab::safety::one_holder("of an address", &tenures)?;
        }
        Ok(())
    }
}

/// `config/active-active.toml` as it stands, but for cluster, voters and devices.
#[test]
fn a_pair_of_which_each_node_serves_stands_in_for_one_another() -> Result<()> {
    let _one = Exclusive::take()?;
    let shipped = include_str!("../../../config/active-active.toml");
    let (_, groups) = shipped.split_once("\n[[group]]\n").context("the example has groups")?;
    let groups = format!("[[group]]\n{groups}").replace("eth0", "front0");
    let lab = Lab::new(Spec::usual("active-active"))?;
    let others = Others::watch(&lab, &["192.0.2.10", "192.0.2.11"])?;
    let mut scene = Scene::around(lab, Box::new(usual().with_groups(&groups)), MILLISECOND)?;
    scene.steady(LIMIT)?;
    others.await_owners("each node to serve its own", |owners| owners == [0, 1])?;

    scene.lab.wires().cut_off("lb1", &scene.lab.networks())?;
    others.await_owners("one node to serve both", |owners| owners == [1, 1])?;
    scene.lab.wires().heal()?;
    others.await_owners("the other's to go back", |owners| owners == [0, 1])?;
    scene.steady(LIMIT)?;
    others.one_owner_each(&scene.lab)
}

#[test]
fn of_five_voters_two_may_die_at_once_and_every_group_is_served() -> Result<()> {
    let _one = Exclusive::take()?;
    let groups = (1..=3).fold(String::new(), |text, n| {
        text + &format!(
            "[[group]]\nname = \"g{n}\"\n\n[[group.vip]]\naddress = \"192.0.2.1{n}/24\"\ndevice = \"front0\"\n\n"
        )
    });
    let lab = Lab::new(Spec { nodes: 4, ..Spec::usual("five-voters") })?;
    let others = Others::watch(&lab, &["192.0.2.11", "192.0.2.12", "192.0.2.13"])?;
    // Five agents share two CPUs, and no group that moved for want of them would go back.
    let profile = Profile::custom(Duration::from_millis(40), Duration::from_secs(1));
    let agents = Baton::new(profile, gates::INSPECT).with_groups(&groups);
    let mut scene = Scene::around(lab, Box::new(agents), 2 * MILLISECOND)?;
    scene.steady(LIMIT)?;
    for (node, group) in [GROUP, "g1", "g2", "g3"].into_iter().enumerate() {
        let order = ["move", "--no-wait", group, &scene.lab.nodes[node].name];
        let mut refused = String::new();
        let taken = wait::until(LIMIT, "an order to be taken", || {
            let moved = Baton::command(&scene.lab, &scene.lab.nodes[0], &order);
            refused = moved.err().map(|error| format!("{error:#}")).unwrap_or_default();
            // A node that has just started is given nothing yet; one that has the group is not either.
            Ok(refused.is_empty() || refused.contains("nothing to do"))
        });
        taken.context(refused)?;
    }
    others.await_owners("each node to serve one group", |owners| owners == [1, 2, 3])?;
    ensure!(scene.steady(LIMIT)? == 0);

    for dead in ["lb1", "lb2"] {
        scene.lab.wires().cut_off(dead, &scene.lab.networks())?;
    }
    others.await_owners("those that live to serve all", |owners| owners[0] >= 2 && owners[1..] == [2, 3])?;
    ensure!(scene.served_by_another(0, SERVED, LIMIT)? >= 2);
    scene.lab.wires().heal()?;
    scene.steady(LIMIT)?;
    others.one_owner_each(&scene.lab)
}
