//! `baton top`: the cluster as it changes, in the terminal. It only reads, until somebody confirms an order.

mod agent;
mod dialog;
mod draw;
mod groups;
mod help;
mod machines;
mod pane;
mod screen;
mod state;

use std::{
    sync::mpsc::{Receiver, Sender},
    time::Duration,
};

use ratatui::crossterm::event::{self, Event as Input, KeyCode, KeyEventKind, KeyModifiers};

use self::{
    agent::{Ask, News},
    screen::{Ended, Screen},
    state::{Press, State},
};
use super::{
    client::Client,
    exit::{Exit, Failure},
    terminal::{Terminal, is_dumb},
};

#[cfg(test)]
mod tests;

/// How long news may wait for the screen.
const LOOK: Duration = Duration::from_millis(100);

/// Shows the cluster until somebody has seen enough.
pub(super) fn run(mut client: Client) -> Result<Exit, Failure> {
    let terminal = Terminal::of_stdout().filter(|_| !is_dumb());
    let Some(Terminal { colour, .. }) = terminal else {
        return Err(Failure::Wrong("`baton top` needs an interactive terminal; use `baton status` instead".to_owned()));
    };
    // Where no agent answers at first, the command line says so as ever.
    let mut state = State::new(client.status()?, colour);
    let (asks, news) = agent::follow(client);
    let mut screen = Screen::take()?;
    let ended = show(&mut screen, &mut state, &asks, &news);
    drop(screen);
    ended?.finish()?;
    Ok(Exit::Done)
}

fn show(screen: &mut Screen, state: &mut State, asks: &Sender<Ask>, news: &Receiver<News>) -> Result<Ended, Failure> {
    loop {
        if let Some(ended) = screen.ended() {
            return Ok(ended);
        }
        news.try_iter().for_each(|news| state.hear(news));
        screen.draw(|frame| draw::draw(frame, state))?;
        // What was typed meanwhile is taken as a whole, so that a key that is held down does not lag behind.
        let mut wait = LOOK;
        while event::poll(wait)? {
            wait = Duration::ZERO;
            let Input::Key(key) = event::read()? else { continue };
            if key.kind == KeyEventKind::Release {
                continue;
            }
            match key.code {
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(Ended::ByKey),
                KeyCode::Char('z') if key.modifiers.contains(KeyModifiers::CONTROL) => screen.suspend()?,
                code => match state.press(code) {
                    Press::Nothing => {}
                    // It ends with this thread, so somebody listens.
                    Press::Ask(ask) => drop(asks.send(ask)),
                    Press::Quit => return Ok(Ended::ByKey),
                },
            }
        }
    }
}
