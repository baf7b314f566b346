//! `config/haproxy-two-machines.toml`: HAProxy on two machines without an arbiter.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    load::{
        Proxied, at_vips,
        http::{self, Load},
        proxy,
        record::Kind,
    },
    lock::Exclusive,
    power,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, agents};

/// Returns the HAProxy settings of the shipped example, without `config`, which the lab provides.
fn shipped() -> Result<String> {
    let text = include_str!("../../../config/haproxy-two-machines.toml");
    let (_, keys) = text.split_once("\n[[group.haproxy]]\n").context("the example has no HAProxy section")?;
    Ok(keys.lines().filter(|line| !line.starts_with("config = ")).fold(String::new(), |text, line| text + line + "\n"))
}

#[test]
fn pair_moves_without_loss_and_recovers_from_an_owner_crash() -> Result<()> {
    let _lock = Exclusive::take()?;
    let baton = agents().with_haproxy(&shipped()?).two_nodes();
    let spec = Spec { arbiter: false, ..Spec::standard("haproxy-pair") };
    let mut scene = Scene::builder(spec)?.with_load(Proxied::BySystem).start(Box::new(baton))?;
    let (first, spec) = (scene.wait_until_steady(TIMEOUT)?, http::Spec::standard(at_vips(proxy::PORT)[0]).scaled(0.2));
    let owner = 1 - first;
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;

    let from = clock::now();
    Baton::move_group(&scene.lab, &scene.lab.nodes[first], GROUP, &scene.lab.nodes[owner].name, &[])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
    let moved = load.report(from, clock::now())?;
    ensure!(moved.lost() == 0 && moved.failed == 0, "the move broke something: {moved}");

    scene.system.kill(owner)?;
    wait::until(TIMEOUT, "the clients to be served without a failure", || {
        thread::sleep(Duration::from_secs(1));
        let now = clock::now();
        let recent = load.report(now - 1_000_000_000, now)?;
        Ok(recent.failed == 0 && recent.nodes(Kind::Persistent).into_iter().eq([first]))
    })?;
    ensure!(power::fenced_nodes(&scene.lab)? == [scene.lab.nodes[owner].name.clone()]);
    Ok(())
}
