//! Tests services with a primary: a promotable OCF resource, and a primary that Baton only follows.

use std::{fs, path::PathBuf};

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    trial::Fault,
    wait,
};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, fail_over, take_log, wait_for_events};

/// The file `pair-NODE` holds the role on that node, and `log` records the actions of all nodes.
const AGENT: &str = r#"#!/bin/sh
D=$(dirname "$0")/../../..
me=$D/pair-$OCF_RESKEY_CRM_meta_on_node
case $1 in
meta-data) cat <<'END'
<resource-agent name="Pair"><parameters/><actions>
<action name="start" timeout="20s"/><action name="promote" timeout="20s"/><action name="demote" timeout="20s"/>
<action name="stop" timeout="20s"/><action name="monitor" timeout="20s" interval="10s"/></actions></resource-agent>
END
exit;;
monitor) [ -e "$me" ] || exit 7; [ "$(cat "$me")" = active ] && exit 8; exit 0;;
esac
echo "$1 $OCF_RESKEY_CRM_meta_on_node" >>"$D/log"
case $1 in
start | demote) echo passive >"$me";;
promote) echo active >"$me";;
stop) rm -f "$me";;
esac
"#;
const PAIR: &str = r#"
[[group.resource]]
name = "pair"
kind = "ocf"
agent = "ocf:test:Pair"
ocf_root = "{lab}/ocf"
role = "promoted"
replicas = true
monitor_interval = "200ms"
"#;

struct Pair {
    scene: Scene,
    dir: PathBuf,
}

impl Pair {
    fn name(&self, node: usize) -> &str {
        &self.scene.lab.nodes[node].name
    }

    fn role(&self, node: usize) -> String {
        let text = fs::read_to_string(self.dir.join(format!("pair-{}", self.name(node))));
        text.unwrap_or_default().trim().to_owned()
    }

    /// Returns the actions since the last call.
    fn log(&self) -> Result<Vec<String>> {
        take_log(&self.dir.join("log"))
    }

    /// Waits until the owner is promoted and serves, and the other node is a replica.
    fn wait_for_roles(&self, owner: usize) -> Result<()> {
        wait::until(TIMEOUT, "one instance to be promoted and the other passive", || {
            let serves = self.scene.probe.steady_owner(STEADY_WINDOW).map(usize::from) == Some(owner);
            Ok(serves && self.role(owner) == "active" && self.role(1 - owner) == "passive")
        })
    }
}

#[test]
fn a_replica_waits_on_the_other_node_and_is_promoted_with_the_group() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents().with_resources(PAIR).with_script("ocf/resource.d/test/Pair", AGENT);
    let scene = Scene::new(Spec::standard("roles"), Box::new(agents))?;
    let dir = scene.lab.dir().path().to_owned();
    let mut pair = Pair { scene, dir };
    let owner = pair.scene.wait_until_steady(TIMEOUT)?;
    let successor = 1 - owner;
    pair.wait_for_roles(owner)?;
    pair.log()?;

    // The old owner is demoted before the new owner is promoted, and neither instance is stopped.
    let (old_owner, new_owner) = (pair.scene.lab.nodes[owner].clone(), pair.scene.lab.nodes[successor].clone());
    Baton::move_group(&pair.scene.lab, &old_owner, GROUP, &new_owner.name, &[])?;
    ensure!(
        pair.role(successor) == "active" && pair.role(owner) == "passive",
        "the move returned before the roles changed"
    );
    let log = pair.log()?;
    ensure!(log == [format!("demote {}", old_owner.name), format!("promote {}", new_owner.name)], "{log:?}");
    let shown = Baton::command(&pair.scene.lab, &new_owner, &["group", "show", GROUP])?;
    ensure!(shown.contains("replica") && shown.contains("running"), "{shown}");
    wait_for_events(&pair.scene, successor, &["resource promoted"])?;
    pair.wait_for_roles(successor)?;

    // A crashed replica is restarted, and the group does not move.
    fs::remove_file(pair.dir.join(format!("pair-{}", old_owner.name)))?;
    pair.wait_for_roles(successor)?;
    ensure!(pair.log()? == [format!("start {}", old_owner.name)]);

    // The owner crashes. The replica is promoted, and the old instance is demoted when its agent
    // returns.
    fail_over(&mut pair.scene, Fault::Kill)?;
    pair.wait_for_roles(owner)?;
    let log = pair.log()?;
    ensure!(log == [format!("promote {}", old_owner.name), format!("demote {}", new_owner.name)], "{log:?}");
    Ok(())
}

#[test]
fn a_replaced_primary_is_reported_and_gets_the_vip_only_after_it_was_a_replica() -> Result<()> {
    let _lock = Exclusive::take()?;
    let check = "[[group.resource]]\nname = \"role\"\nkind = \"check\"\nscope = \"primary\"\ncommand = [\"/bin/sh\", \"-c\", \"test -e {lab}/primary-$BATON_NODE\"]\n";
    let mut scene = Scene::new(Spec::standard("stale-primary"), Box::new(default_agents().with_resources(check)))?;
    let claims = [0, 1].map(|node| scene.lab.dir().path().join(format!("primary-{}", scene.lab.nodes[node].name)));
    let wait_for_status = |scene: &Scene, text: &str, is_shown: bool| {
        wait::until(TIMEOUT, text, || {
            Ok(Baton::status(&scene.lab, &scene.lab.nodes[1])?
                .is_some_and(|status| status.to_string().contains(text) == is_shown))
        })
    };
    fs::write(&claims[0], "")?;
    scene.wait_for_other_owner(1, 10 * STEADY_WINDOW, TIMEOUT)?;
    scene.system.kill(0)?;
    fs::write(&claims[1], "")?;
    scene.wait_for_other_owner(0, STEADY_WINDOW, TIMEOUT)?;
    scene.system.start(&scene.lab)?;
    wait_for_status(&scene, "each claim to be the primary", true)?;

    // The real primary restarts.
    fs::remove_file(&claims[1])?;
    wait_for_status(&scene, "baton group accept-loss web lb1", true)?;
    fs::write(&claims[1], "")?;
    scene.wait_for_other_owner(0, STEADY_WINDOW, TIMEOUT)?;

    fs::remove_file(&claims[0])?;
    wait_for_status(&scene, "until its replica is in sync", false)?;
    fs::remove_file(&claims[1])?;
    fs::write(&claims[0], "")?;
    scene.wait_for_other_owner(1, STEADY_WINDOW, TIMEOUT).map(drop)
}
