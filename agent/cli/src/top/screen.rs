//! Takes over the terminal for `baton top`, and restores it on exit, panic or signal.

use std::{
    ffi::c_int,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use ratatui::{DefaultTerminal, Frame};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP},
    flag,
    low_level::emulate_default_handler,
};

/// The terminal, in raw mode and on the alternate screen.
pub(super) struct Screen {
    terminal: DefaultTerminal,
    /// The termination signal that was received, or 0.
    signal: Arc<AtomicUsize>,
}

/// The reason why `baton top` exits.
#[derive(Debug)]
pub(super) enum ExitReason {
    /// The user pressed a key to quit.
    Key,
    /// A termination signal was received.
    Signal(c_int),
}

impl ExitReason {
    /// Runs the signal's default action, if there was a signal, so that the parent sees the usual
    /// exit status.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Key => Ok(()),
            Self::Signal(signal) => emulate_default_handler(signal),
        }
    }
}

impl Screen {
    /// Installs the signal handlers and switches to raw mode and the alternate screen.
    pub fn enter() -> io::Result<Self> {
        let signal = Arc::new(AtomicUsize::new(0));
        for number in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
            flag::register_usize(number, Arc::clone(&signal), number as usize)?;
        }
        let terminal = ratatui::try_init().inspect_err(|_| ratatui::restore())?;
        Ok(Self { terminal, signal })
    }

    /// Returns the termination signal, if one was received.
    pub fn pending_signal(&self) -> Option<ExitReason> {
        let signal = c_int::try_from(self.signal.load(Relaxed)).ok()?;
        (signal != 0).then_some(ExitReason::Signal(signal))
    }

    /// Draws a frame. Only the changed cells are written to the terminal.
    pub fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.terminal.draw(render).map(drop)
    }

    /// Restores the terminal and stops the process until the shell resumes it.
    pub fn suspend(&mut self) -> io::Result<()> {
        ratatui::try_restore()?;
        emulate_default_handler(SIGTSTP)?;
        self.terminal = ratatui::try_init()?;
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // The panic hook has already restored the terminal, before it printed the message.
        if !thread::panicking() {
            ratatui::restore();
        }
    }
}
