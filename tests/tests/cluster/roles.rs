//! A promotable OCF agent whose resource runs on every node: passive, and promoted where the group is.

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

use super::{LIMIT, MILLISECOND, SERVED, fail_over, on_record, taken, usual};

/// `pair-NODE` holds the role in which it runs there; `log` what was asked, of all nodes.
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
    folder: PathBuf,
}

impl Pair {
    fn name(&self, node: usize) -> &str {
        &self.scene.lab.nodes[node].name
    }

    fn role(&self, node: usize) -> String {
        let text = fs::read_to_string(self.folder.join(format!("pair-{}", self.name(node))));
        text.unwrap_or_default().trim().to_owned()
    }

    /// What was asked since the last time.
    fn log(&self) -> Result<Vec<String>> {
        taken(&self.folder.join("log"))
    }

    /// Waits until the owner serves, promoted, with the other as its replica.
    fn settles(&self, owner: usize) -> Result<()> {
        wait::until(LIMIT, "one to be promoted and the other passive", || {
            let serves = self.scene.probe.steady_owner(SERVED).map(usize::from) == Some(owner);
            Ok(serves && self.role(owner) == "active" && self.role(1 - owner) == "passive")
        })
    }
}

#[test]
fn a_replica_waits_on_the_other_node_and_is_promoted_with_the_group() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = usual().with_resources(PAIR).with_program("ocf/resource.d/test/Pair", AGENT);
    let scene = Scene::new(Spec::usual("roles"), Box::new(agents), MILLISECOND)?;
    let folder = scene.lab.home().path().to_owned();
    let mut pair = Pair { scene, folder };
    let owner = pair.scene.steady(LIMIT)?;
    let heir = 1 - owner;
    pair.settles(owner)?;
    pair.log()?;

    // The owner's steps down before the other's steps up, and neither is stopped.
    let (here, there) = (pair.scene.lab.nodes[owner].clone(), pair.scene.lab.nodes[heir].clone());
    Baton::move_group(&pair.scene.lab, &here, &[GROUP, &there.name])?;
    ensure!(pair.role(heir) == "active" && pair.role(owner) == "passive", "the move waited for it");
    let log = pair.log()?;
    ensure!(log == [format!("demote {}", here.name), format!("promote {}", there.name)], "{log:?}");
    let shown = Baton::command(&pair.scene.lab, &there, &["group", "show", GROUP])?;
    ensure!(shown.contains("replica") && shown.contains("running"), "{shown}");
    on_record(&pair.scene, heir, &["resource promoted"])?;
    pair.settles(heir)?;

    // A replica that died is started again; the group does not move for it.
    fs::remove_file(pair.folder.join(format!("pair-{}", here.name)))?;
    pair.settles(heir)?;
    ensure!(pair.log()? == [format!("start {}", here.name)]);

    // Its node dies: the replica is promoted, and the dead one's is demoted once the agent there is back.
    fail_over(&mut pair.scene, Fault::Kill)?;
    pair.settles(owner)?;
    let log = pair.log()?;
    ensure!(log == [format!("promote {}", here.name), format!("demote {}", there.name)], "{log:?}");
    Ok(())
}
