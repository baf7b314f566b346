//! Logging to standard error, for the journal or a terminal.

mod fields;
mod priority;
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

pub use self::priority::stderr_is_journal;
use self::{fields::PlainFields, priority::JournalFormat, queue::LogQueue};
use baton_host::realtime::{self, STDERR_PRIORITY};

/// The environment variable with the log filter, in the syntax of `tracing_subscriber::EnvFilter`,
/// such as `BATON_LOG=debug`.
pub const FILTER_VARIABLE: &str = "BATON_LOG";

/// The default filter. openraft logs each message that an absent voter misses, hundreds per second,
/// and Baton logs the relevant events itself.
const DEFAULT_FILTER: &str = "info,openraft=off";

/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// Initializes logging for the process. An invalid filter is reported and replaced by
/// [`DEFAULT_FILTER`].
pub fn init() {
    let requested = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    let (filter, filter_error) =
        match EnvFilter::try_new(if requested.is_empty() { DEFAULT_FILTER } else { &requested }) {
            Ok(filter) => (filter, None),
            Err(e) => (EnvFilter::new(DEFAULT_FILTER), Some(e)),
        };
    let color = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let writer = || QUEUE.get().map_or_else(|| EitherWriter::A(io::stderr()), EitherWriter::B);
    let layer = fmt::layer().fmt_fields(PlainFields).with_writer(writer).with_ansi(color).with_target(false);
    let registry = tracing_subscriber::registry().with(filter);
    let done = if stderr_is_journal() {
        registry.with(layer.event_format(JournalFormat)).try_init()
    } else {
        registry.with(layer).try_init()
    };
    // An error means that logging was already initialized, for example by a test.
    drop(done);
    if let Some(e) = filter_error {
        tracing::warn!(
            variable = %FILTER_VARIABLE,
            value = requested,
            error = %e,
            default = %DEFAULT_FILTER,
            "invalid log filter; using the default"
        );
    }
}

/// Starts a thread that writes all further lines, so that logging never blocks. Call [`flush`]
/// before the process exits.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn start_writer_thread(is_realtime: bool) -> io::Result<()> {
    let queue = LogQueue::start(move || {
        if is_realtime {
            realtime::prioritize(STDERR_PRIORITY);
        }
        io::stderr()
    })?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Waits briefly until all queued lines are written.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.drain(FLUSH_TIMEOUT);
    }
}

/// Prints an error directly to standard error, so that the journal knows it as an error. This is
/// for the last words of a process, which may not have initialized logging.
pub fn print_error(text: &str) {
    eprint!("{}", for_stderr(tracing::Level::ERROR, text));
}

/// Formats lines that do not pass through `tracing`.
fn for_stderr(level: tracing::Level, text: &str) -> String {
    if stderr_is_journal() { priority::prefix_lines(level, text) } else { format!("{}\n", text.trim_end_matches('\n')) }
}
