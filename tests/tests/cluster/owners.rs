//! Tests clusters with several owners: an active-active pair, and five members of which four serve.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, ensure};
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
use baton_types::ids::Nanos;

use super::{MILLISECOND, STEADY_WINDOW, TIMEOUT, default_agents};

/// Probes and a wire observer for VIPs other than the lab's default ones.
pub(super) struct VipObservers {
    vips: Vec<IpAddr>,
    probes: Vec<Probe>,
    wire: WireObserver,
    began: Nanos,
    _responders: Vec<Responder>,
}

impl VipObservers {
    pub(super) fn start(lab: &Lab, vips: &[&str]) -> Result<Self> {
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

    /// Returns the node that serves each VIP.
    pub(super) fn owners(&self) -> Vec<Option<usize>> {
        self.probes.iter().map(|probe| probe.steady_owner(STEADY_WINDOW).map(usize::from)).collect()
    }

    pub(super) fn await_owners(&self, what: &str, condition: impl Fn(&[usize]) -> bool) -> Result<()> {
        let found = wait::until(TIMEOUT, what, || {
            let owners: Option<Vec<usize>> = self.owners().into_iter().collect();
            Ok(owners.is_some_and(|owners| condition(&owners)))
        });
        found.with_context(|| format!("{:?} are served by {:?}", self.vips, self.owners()))
    }

    /// Checks that no VIP ever had two owners, according to both the wire observer and the gates.
    pub(super) fn assert_single_owners(&self, lab: &Lab) -> Result<()> {
        let now = clock::now();
        let seen = self.vips.iter().map(|vip| self.wire.tenures(*vip, self.began, now));
        let recorded = gates::by_slot(lab)?.into_values();
        for tenures in seen.chain(recorded) {
            baton_lab::safety::ensure_one_holder("of an address", &tenures)?;
        }
        Ok(())
    }
}

/// Runs the groups of `config/active-active.toml` with the lab's members and interfaces.
#[test]
fn active_active_pair_fails_over_and_fails_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let shipped = include_str!("../../../config/active-active.toml");
    let (_, groups) = shipped.split_once("\n[[group]]\n").context("the example has no groups")?;
    let groups = format!("[[group]]\n{groups}").replace("eth0", "front0");
    let builder = Scene::builder(Spec::standard("active-active"))?;
    let observers = VipObservers::start(&builder.lab, &["192.0.2.10", "192.0.2.11"])?;
    let mut scene = builder.start(Box::new(default_agents().with_groups(&groups)))?;
    scene.wait_until_steady(TIMEOUT)?;
    observers.await_owners("each node to serve its own VIPs", |owners| owners == [0, 1])?;

    scene.lab.network_faults().cut_off("lb1", &scene.lab.networks())?;
    observers.await_owners("one node to serve both", |owners| owners == [1, 1])?;
    scene.lab.network_faults().heal()?;
    observers.await_owners("the group to fail back", |owners| owners == [0, 1])?;
    scene.wait_until_steady(TIMEOUT)?;
    observers.assert_single_owners(&scene.lab)
}

#[test]
fn five_members_tolerate_two_simultaneous_failures() -> Result<()> {
    let _lock = Exclusive::take()?;
    let groups = (1..=3).fold(String::new(), |text, n| {
        text + &format!(
            "[[group]]\nname = \"g{n}\"\n\n[[group.vip]]\naddress = \"192.0.2.1{n}/24\"\ndevice = \"front0\"\n\n"
        )
    });
    let builder = Scene::builder(Spec { nodes: 4, ..Spec::standard("five-voters") })?;
    let observers = VipObservers::start(&builder.lab, &["192.0.2.11", "192.0.2.12", "192.0.2.13"])?;
    // Five agents share two CPUs, and a group that fails over because of a stall would not move
    // back.
    let profile = Profile::custom(Duration::from_millis(40), Duration::from_secs(1));
    let agents = Baton::new(profile).with_groups(&groups);
    let mut scene = builder.probe_every(2 * MILLISECOND).start(Box::new(agents))?;
    scene.wait_until_steady(TIMEOUT)?;
    for (node, group) in [GROUP, "g1", "g2", "g3"].into_iter().enumerate() {
        Baton::move_group(&scene.lab, &scene.lab.nodes[0], group, &scene.lab.nodes[node].name, &["--no-wait"])?;
    }
    observers.await_owners("each node to serve one group", |owners| owners == [1, 2, 3])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 0);

    for dead in ["lb1", "lb2"] {
        scene.lab.network_faults().cut_off(dead, &scene.lab.networks())?;
    }
    observers.await_owners("the survivors to serve all groups", |owners| owners[0] >= 2 && owners[1..] == [2, 3])?;
    ensure!(scene.wait_for_other_owner(0, STEADY_WINDOW, TIMEOUT)? >= 2);
    scene.lab.network_faults().heal()?;
    scene.wait_until_steady(TIMEOUT)?;
    observers.assert_single_owners(&scene.lab)
}
