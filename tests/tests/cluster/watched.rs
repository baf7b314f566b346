//! `baton top` in a real terminal, on a cluster that changes meanwhile.

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, socket},
    lock::Exclusive,
    scene::Scene,
    terminal::Terminal,
    topology::Spec,
};
use rustix::process::Signal;

use super::{LIMIT, MILLISECOND, usual};

const CHECK: &str = r#"
[[group.track]]
name = "rude"
command = "{lab}/rude"
weight = 1
"#;
/// It speaks to the terminal: it would clear the screen, and name the window.
const RUDE: &str = "#!/bin/sh\nprintf '\\033[2J\\033]0;owned\\007it is <b>rude</b>'\nexit 1\n";

#[test]
fn a_cluster_is_watched_and_a_move_ordered_in_a_terminal() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = usual().with_resources(CHECK).with_program("rude", RUDE);
    let mut scene = Scene::new(Spec::usual("watched"), Box::new(agents), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let (mine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let terminal = Terminal::open(scene.lab.home(), &other.ns, 110, 40)?;
    let top = format!("baton --socket {} top", socket(&scene.lab, &other).display());
    terminal.run(&top)?;
    terminal.shows(&["1/1 groups serving", "MEMBER", "it is <b>rude</b>"])?;
    terminal.press(&["e"])?;
    terminal.shows(&[&format!("{GROUP} is on {} (reason: the group had no owner)", mine.name)])?;

    // Another key than "y" leaves the group where it is.
    terminal.press(&["m", "Enter"])?;
    terminal.shows(&[&format!("Move {GROUP} to {}?", other.name), "y: move"])?;
    terminal.press(&["n"])?;
    terminal.is("no question", |text| !text.contains("y: move"))?;
    terminal.press(&["m", "Enter"])?;
    terminal.shows(&["y: move"])?;
    let status = Baton::status(&scene.lab, &other)?.context("the agent answers")?;
    ensure!(status["groups"][0]["epoch"] == 1, "it moved without a yes: {status}");
    terminal.press(&["y"])?;
    terminal.shows(&[&format!("{GROUP} is on {} (reason: an operator requested it)", other.name)])?;
    let status = Baton::status(&scene.lab, &other)?.context("the agent answers")?;
    ensure!(status["groups"][0]["epoch"] == 2, "the group did not move exactly once: {status}");
    terminal.press(&["f"])?;
    terminal.shows(&[&format!("{} -> {}", mine.name, other.name), "VIPs added", "█"])?;

    terminal.resize(50, 12)?;
    terminal
        .is("a small screen", |text| text.lines().count() == 12 && text.contains("GROUP") && text.contains("quit"))?;
    terminal.resize(110, 40)?;
    terminal.shows(&["MEMBER", "BACKPLANE RTT"])?;

    // The agent goes away and comes back.
    scene.system.kill(1 - owner)?;
    terminal.shows(&["cannot connect to the agent", "MEMBER"])?;
    scene.system.start(&scene.lab)?;
    terminal.is("the cluster again", |text| {
        !text.contains("cannot connect to the agent") && text.contains("1/1 groups serving")
    })?;

    // The shell gets its terminal back, whatever the end.
    terminal.press(&["C-z"])?;
    terminal.is_given_back()?;
    terminal.run("fg")?;
    terminal.shows(&["1/1 groups serving"])?;
    terminal.press(&["q"])?;
    terminal.is_given_back()?;
    for signal in [Signal::TERM, Signal::HUP, Signal::INT, Signal::QUIT] {
        terminal.run_noted(&top)?;
        terminal.shows(&["1/1 groups serving"])?;
        terminal.signal(signal)?;
        terminal.is_given_back()?;
    }
    Ok(())
}
