//! Logs: to standard error, for the journal or a terminal.

mod fields;
mod queue;

use std::{
    io::{self, IsTerminal as _},
    sync::OnceLock,
    time::Duration,
};

use tracing_subscriber::{
    EnvFilter,
    fmt::{self, writer::EitherWriter},
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

use self::{fields::PlainFields, queue::Queue};
use baton_host::realtime::{self, STDERR_PRIORITY};

/// The variable that chooses what is logged, in the syntax of `tracing_subscriber::EnvFilter`: `BATON_LOG=debug`.
pub const VARIABLE: &str = "BATON_LOG";

/// What is logged unless somebody chooses. The library that keeps the replicated log has a line for each message that an absent voter
/// does not get, hundreds a second; what matters of it Baton says itself.
const USUAL: &str = "info,openraft=off";

/// How long a process that ends waits for its last lines.
const FLUSH_WITHIN: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Sets logging up for the whole process. A broken filter is reported, and [`USUAL`] is used.
///
/// Under systemd (JOURNAL_STREAM is set) the journal has the time already, and lines carry none.
pub fn set_up() {
    let asked = std::env::var(VARIABLE).unwrap_or_default();
    let (filter, complaint) = match EnvFilter::try_new(if asked.is_empty() { USUAL } else { &asked }) {
        Ok(filter) => (filter, None),
        Err(e) => (EnvFilter::new(USUAL), Some(e)),
    };
    let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let writer = || QUEUE.get().map_or_else(|| EitherWriter::A(io::stderr()), EitherWriter::B);
    let layer = fmt::layer().fmt_fields(PlainFields).with_writer(writer).with_ansi(colour).with_target(false);
    let registry = tracing_subscriber::registry().with(filter);
    let done = if std::env::var_os("JOURNAL_STREAM").is_some() {
        registry.with(layer.without_time()).try_init()
    } else {
        registry.with(layer).try_init()
    };
    // An error means that somebody (a test) has set logging up before.
    drop(done);
    if let Some(e) = complaint {
        tracing::warn!(
            variable = %VARIABLE,
            value = asked,
            error = %e,
            default = %USUAL,
            "invalid log filter; using the default"
        );
    }
}

/// From now on a thread of its own writes the lines, so that whoever logs never waits. Call [`flush`] before the process ends.
///
/// # Errors
/// The thread cannot be started.
pub fn detach(is_realtime: bool) -> io::Result<()> {
    let queue = Queue::start(move || {
        if is_realtime && let Err(error) = realtime::become_fifo(STDERR_PRIORITY) {
            tracing::warn!(%error, "log writer has no real-time priority; log lines may be delayed under load");
        }
        io::stderr()
    })?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Waits for a moment until all lines are written.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.drain(FLUSH_WITHIN);
    }
}
