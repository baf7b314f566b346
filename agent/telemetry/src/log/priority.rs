//! Tells the journal the priority of each line, with the prefixes of sd-daemon(3).

use std::{
    fmt,
    fs::File,
    io,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

/// Whether standard error is connected to the journal. A process whose output is redirected still
/// inherits `JOURNAL_STREAM`, so the device and inode in it must match (systemd.exec(5)).
pub fn stderr_is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    let Ok(stderr) = io::stderr().as_fd().try_clone_to_owned() else { return false };
    File::from(stderr).metadata().is_ok_and(|file| stream == format!("{}:{}", file.dev(), file.ino()))
}

/// Prefixes every line, because the journal stores each as a separate entry.
pub(super) fn prefix_lines(level: Level, text: &str) -> String {
    let prefix = match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    };
    text.lines().flat_map(|line| [prefix, line, "\n"]).collect()
}

/// The usual format with priorities. It has no timestamp, because the journal adds one.
pub(super) struct JournalFormat;

impl<S, N> FormatEvent<S, N> for JournalFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let format = tracing_subscriber::fmt::format().without_time().with_target(false);
        let mut text = String::new();
        format.format_event(context, Writer::new(&mut text), event)?;
        writer.write_str(&prefix_lines(*event.metadata().level(), &text))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn every_line_has_the_priority_of_its_event() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let out = Mutex::new(file.reopen().unwrap());
        let subscriber = tracing_subscriber::fmt().event_format(JournalFormat).with_writer(out).finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!("started");
            tracing::warn!(output = %"one\n<0>two", "check failed");
            tracing::error!("stopped");
        });
        assert_eq!(
            std::fs::read_to_string(file.path()).unwrap(),
            "<6> INFO started\n<4> WARN check failed output=one\n<4><0>two\n<3>ERROR stopped\n"
        );
    }
}
