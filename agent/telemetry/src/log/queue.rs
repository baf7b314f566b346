//! A queue of log lines for a writer thread, so that a blocked journal or a hung disk cannot delay
//! a failover.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

/// The capacity of the queue, which allows several lines per group in the largest cluster. Further
/// lines are dropped and counted.
const QUEUE_LINES_MAX: usize = 4_096;

enum Item {
    Line(Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// The sending end of the queue. Each call of `write` is one line.
pub(super) struct LogQueue {
    items: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

impl LogQueue {
    /// Starts the writer thread, which calls `open` to obtain its output.
    pub fn start<W: Write>(open: impl FnOnce() -> W + Send + 'static) -> io::Result<Self> {
        let (items, waiting) = sync_channel(QUEUE_LINES_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&dropped);
        thread::Builder::new().name("stderr".into()).spawn(move || write_lines(&waiting, &counted, open()))?;
        Ok(Self { items, dropped })
    }

    /// Waits at most `limit` until all lines are written. Returns whether they were.
    pub fn drain(&self, limit: Duration) -> bool {
        let (done, written) = sync_channel(1);
        self.items.try_send(Item::Flush(done)).is_ok() && written.recv_timeout(limit).is_ok()
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.items.try_send(Item::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the queued lines. Errors are ignored, because there is nowhere to report them.
fn write_lines(waiting: &Receiver<Item>, dropped: &AtomicU64, mut out: impl Write) {
    for item in waiting {
        let lost = dropped.swap(0, Relaxed);
        if lost > 0 {
            let text = format!(
                " WARN log lines dropped because output was blocked; check the journal and its disk count={lost}"
            );
            out.write_all(super::for_stderr(tracing::Level::WARN, &text).as_bytes()).ok();
        }
        match item {
            Item::Line(line) => drop(out.write_all(&line)),
            Item::Flush(done) => drop(done.send(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_output_drops_and_counts_lines() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(|| writer).unwrap();
        // This is more than the pipe and the queue can hold.
        let lines = 3 * QUEUE_LINES_MAX;
        (0..lines).for_each(|n| (&queue).write_all(format!("{n:099}\n").as_bytes()).unwrap());
        assert!(!queue.drain(Duration::from_millis(10)));
        drop(queue);
        let text = io::read_to_string(reader).unwrap();
        let kept: Vec<usize> = text.lines().filter_map(|line| line.parse().ok()).collect();
        let count = |line: &str| line.strip_prefix(" WARN ")?.rsplit_once(" count=")?.1.parse::<usize>().ok();
        assert!(kept.is_sorted() && kept.len() >= QUEUE_LINES_MAX);
        assert_eq!(kept.len() + text.lines().filter_map(count).sum::<usize>(), lines);
    }

    #[test]
    fn drain_waits_for_queued_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let out = file.reopen().unwrap();
        let queue = LogQueue::start(|| out).unwrap();
        (&queue).write_all(b"last words\n").unwrap();
        assert!(queue.drain(Duration::from_secs(60)));
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "last words\n");
    }
}
