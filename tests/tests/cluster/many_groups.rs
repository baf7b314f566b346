//! The documented number of groups can be evacuated. `cargo xtask bench evacuate` measures the
//! time.

use anyhow::Result;
use baton_lab::{baton::Baton, lock::Exclusive, many_groups};

use super::{TIMEOUT, default_agents, scene};

#[test]
fn a_node_with_the_maximum_number_of_groups_is_evacuated() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("many-groups", many_groups::configure(default_agents(), 256, 512))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (from, to) = (&scene.lab.nodes[owner], &scene.lab.nodes[1 - owner]);
    Baton::command(&scene.lab, from, &["standby", "--no-wait", &from.name])?;
    many_groups::wait_for_all(to, 512, TIMEOUT)
}
