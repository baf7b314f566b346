//! `baton top`: an interactive view of the cluster. It changes nothing unless the user confirms a
//! move.

mod dialog;
mod draw;
mod groups;
mod help;
mod members;
mod pane;
mod poller;
mod screen;
mod state;

use std::{
    sync::mpsc::{Receiver, Sender},
    time::Duration,
};

use ratatui::crossterm::event::{self, Event as Input, KeyCode, KeyEventKind, KeyModifiers};

use self::{
    poller::{PollerCommand, Update},
    screen::{ExitReason, Screen},
    state::{KeyAction, State},
};
use super::{
    client::Client,
    exit::{CliError, Exit},
    terminal::{Terminal, is_dumb},
};

#[cfg(test)]
mod tests;

/// The longest time until an update from the poller is drawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Shows the cluster until the user quits or a signal arrives.
pub(super) fn run(mut client: Client) -> Result<Exit, CliError> {
    let terminal = if is_dumb() { None } else { Terminal::of_stdout() };
    let Some(Terminal { color, .. }) = terminal else {
        return Err(CliError::Usage(
            "`baton top` needs an interactive terminal; use `baton status` instead".to_owned(),
        ));
    };
    // Query before taking over the terminal, so that an unreachable agent is reported as usual.
    let mut state = State::new(client.status()?, color);
    let (commands, updates) = poller::spawn(client);
    let mut screen = Screen::enter()?;
    let exit_reason = event_loop(&mut screen, &mut state, &commands, &updates);
    drop(screen);
    exit_reason?.finish()?;
    Ok(Exit::Success)
}

fn event_loop(
    screen: &mut Screen,
    state: &mut State,
    commands: &Sender<PollerCommand>,
    updates: &Receiver<Update>,
) -> Result<ExitReason, CliError> {
    loop {
        if let Some(exit_reason) = screen.pending_signal() {
            return Ok(exit_reason);
        }
        updates.try_iter().for_each(|updates| state.apply(updates));
        screen.draw(|frame| draw::draw(frame, state))?;
        // Handle all pending keys before redrawing, so that the screen keeps up with a key that is
        // held down.
        let mut wait = REDRAW_INTERVAL;
        while event::poll(wait)? {
            wait = Duration::ZERO;
            let Input::Key(key) = event::read()? else { continue };
            if key.kind == KeyEventKind::Release {
                continue;
            }
            match key.code {
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(ExitReason::Key),
                KeyCode::Char('z') if key.modifiers.contains(KeyModifiers::CONTROL) => screen.suspend()?,
                code => match state.press(code) {
                    KeyAction::Nothing => {}
                    // The poller runs as long as this loop does, so the send cannot fail.
                    KeyAction::Send(command) => drop(commands.send(command)),
                    KeyAction::Quit => return Ok(ExitReason::Key),
                },
            }
        }
    }
}
