//! Tests adopting a running HAProxy, reloading its configuration, and restarting it.

use std::fs;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{Proxied, at_vips, proxy, session::HttpSession},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, admin_host, agents, with_haproxy};

fn warnings(scene: &Scene) -> Result<String> {
    Ok(Baton::status(&scene.lab, admin_host(scene)?)?.context("the agent does not respond")?["warnings"].to_string())
}

#[test]
fn a_running_haproxy_is_adopted_without_an_interruption() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene =
        Scene::builder(Spec::standard("haproxy-adopted"))?.with_load(Proxied::ByLab).start(Box::new(agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let workers = |scene: &Scene| scene.lab.nodes.iter().map(|node| proxy::worker(&scene.lab, node)).collect();
    let before: Result<Vec<_>> = workers(&scene);
    let takeovers = scene.system.failover_count(&scene.lab)?;

    let files = scene.lab.nodes.iter().map(|node| format!("{} = {:?}", node.name, proxy::file(&scene.lab, node)));
    let section = format!("[[group.haproxy]]\nconfig = {{ {} }}\n", files.collect::<Vec<_>>().join(", "));
    Baton::edit(&scene.lab, |_, text| format!("{text}{section}"))?;
    for member in scene.lab.voters() {
        Baton::command(&scene.lab, member, &["restart"])?;
    }
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner && scene.system.failover_count(&scene.lab)? == takeovers);
    ensure!(workers(&scene)? == before?, "HAProxy was replaced");
    ensure!(HttpSession::open(&scene.client()?, at_vips(proxy::PORT)[0])?.request()?.by == owner);
    Ok(())
}

#[test]
fn a_reload_applies_a_valid_file_and_a_restart_restarts() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = with_haproxy("haproxy-reload")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (lab, client) = (&scene.lab, scene.client()?);
    let resource_command = |verb| Baton::command(lab, admin_host(&scene)?, &["resource", verb, GROUP, "haproxy"]);
    let workers = || lab.nodes.iter().map(|node| proxy::worker(lab, node)).collect::<Result<Vec<_>>>();
    let edit = |node: usize, from: &str, to: &str| -> Result<()> {
        let file = proxy::file(lab, &lab.nodes[node]);
        Ok(fs::write(&file, fs::read_to_string(&file)?.replace(from, to))?)
    };
    let (first, new_port) = (workers()?, at_vips(81)[0]);

    for node in 0..2 {
        edit(node, "  default_backend", &format!("  bind {new_port}\n  default_backend"))?;
    }
    edit(owner, "mode http", "mode htttp")?;
    let refusal = resource_command("reload").err().context("an invalid file was reloaded")?;
    ensure!(format!("{refusal:#}").contains("htttp") && workers()? == first, "{refusal:#}");
    wait::until(TIMEOUT, "the warning about the changed file", || Ok(warnings(&scene)?.contains("resource reload")))?;

    edit(owner, "mode htttp", "mode http")?;
    resource_command("reload")?;
    let second = workers()?;
    ensure!(second.iter().all(|worker| !first.contains(worker)));
    ensure!(HttpSession::open(&client, new_port)?.request()?.by == owner);
    wait::until(TIMEOUT, "the warning to clear", || Ok(!warnings(&scene)?.contains("resource reload")))?;

    resource_command("restart")?;
    ensure!(workers()?[owner] != second[owner]);
    ensure!(HttpSession::open(&client, new_port)?.request()?.by == owner);
    Ok(())
}
