//! Runs `baton top` in a real terminal while the cluster changes.

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, socket},
    lock::Exclusive,
    scene::Scene,
    terminal::Terminal,
    topology::Spec,
};
use rustix::process::Signal;

use super::{TIMEOUT, default_agents};

const CHECK: &str = r#"
[[group.track]]
name = "rude"
command = "{lab}/rude"
weight = 1
"#;
/// Prints escape sequences that would clear the screen and set the window title.
const ESCAPE_SEQUENCE_SCRIPT: &str = "#!/bin/sh\nprintf '\\033[2J\\033]0;owned\\007it is <b>rude</b>'\nexit 1\n";

#[test]
fn top_shows_the_cluster_and_moves_a_group_in_a_real_terminal() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents().with_resources(CHECK).with_script("rude", ESCAPE_SEQUENCE_SCRIPT);
    let mut scene = Scene::new(Spec::standard("watched"), Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (owner_machine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let terminal = Terminal::open(scene.lab.dir(), &other.ns, 110, 40)?;
    let top = format!("baton --socket {} top", socket(&scene.lab, &other).display());
    terminal.run(&top)?;
    terminal.wait_for_text(&["1/1 groups serving", "MEMBER", "it is <b>rude</b>"])?;
    terminal.press(&["e"])?;
    terminal.wait_for_text(&[&format!(
        "{GROUP} is on {} (placed there because the group had no owner)",
        owner_machine.name
    )])?;

    // Any key other than "y" cancels the move.
    terminal.press(&["m", "Enter"])?;
    terminal.wait_for_text(&[&format!("Move {GROUP} to {}?", other.name), "y: move"])?;
    terminal.press(&["n"])?;
    terminal.wait_until("no dialog", |text| !text.contains("y: move"))?;
    terminal.press(&["m", "Enter"])?;
    terminal.wait_for_text(&["y: move"])?;
    let status = Baton::status(&scene.lab, &other)?.context("the agent does not respond")?;
    ensure!(status["groups"][0]["epoch"] == 1, "the group moved without a confirmation: {status}");
    terminal.press(&["y"])?;
    terminal
        .wait_for_text(&[&format!("{GROUP} is on {} (placed there because an operator requested it)", other.name)])?;
    let status = Baton::status(&scene.lab, &other)?.context("the agent does not respond")?;
    ensure!(status["groups"][0]["epoch"] == 2, "the group did not move exactly once: {status}");
    terminal.press(&["f"])?;
    terminal.wait_for_text(&[&format!("{} -> {}", owner_machine.name, other.name), "VIPs added", "█"])?;

    terminal.resize(50, 12)?;
    terminal.wait_until("a small screen", |text| {
        text.lines().count() == 12 && text.contains("GROUP") && text.contains("quit")
    })?;
    terminal.resize(110, 40)?;
    terminal.wait_for_text(&["MEMBER", "BACKPLANE RTT"])?;

    // Kill and restart the agent.
    scene.system.kill(1 - owner)?;
    terminal.wait_for_text(&["cannot connect to the agent", "MEMBER"])?;
    scene.system.start(&scene.lab)?;
    terminal.wait_until("the cluster again", |text| {
        !text.contains("cannot connect to the agent") && text.contains("1/1 groups serving")
    })?;

    // The terminal is restored however the command exits.
    terminal.press(&["C-z"])?;
    terminal.wait_until_restored()?;
    terminal.run("fg")?;
    terminal.wait_for_text(&["1/1 groups serving"])?;
    terminal.press(&["q"])?;
    terminal.wait_until_restored()?;
    for signal in [Signal::TERM, Signal::HUP, Signal::INT, Signal::QUIT] {
        terminal.run_tracked(&top)?;
        terminal.wait_for_text(&["1/1 groups serving"])?;
        terminal.signal(signal)?;
        terminal.wait_until_restored()?;
    }
    Ok(())
}
