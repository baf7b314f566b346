//! Log lines on their way to a thread that writes them: a journal that does not read, or a disk that hangs, holds up no takeover.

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

/// Lines that may wait: several for each group of the largest cluster. More are dropped, and counted.
const WAITING_MAX: usize = 4_096;

enum Item {
    Line(Vec<u8>),
    /// Answered when all before it is written.
    Flush(SyncSender<()>),
}

/// The end at which lines are put in. Each call of `write` is one line.
pub(super) struct Queue {
    items: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

impl Queue {
    /// Starts the thread, which calls `open` for where it writes to.
    pub fn start<W: Write>(open: impl FnOnce() -> W + Send + 'static) -> io::Result<Self> {
        let (items, waiting) = sync_channel(WAITING_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&dropped);
        thread::Builder::new().name("stderr".into()).spawn(move || copy(&waiting, &counted, open()))?;
        Ok(Self { items, dropped })
    }

    /// Waits until all is written, at most so long. Returns whether it is.
    pub fn drain(&self, limit: Duration) -> bool {
        let (done, written) = sync_channel(1);
        self.items.try_send(Item::Flush(done)).is_ok() && written.recv_timeout(limit).is_ok()
    }
}

impl Write for &Queue {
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

/// Errors are ignored: there is no other place to report them.
fn copy(waiting: &Receiver<Item>, dropped: &AtomicU64, mut out: impl Write) {
    for item in waiting {
        let lost = dropped.swap(0, Relaxed);
        if lost > 0 {
            writeln!(
                out,
                " WARN log lines dropped because output was blocked; check the journal and its disk \
                         count={lost}"
            )
            .ok();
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
    fn nobody_waits_for_a_reader_and_what_is_dropped_is_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = Queue::start(|| writer).unwrap();
        // More than pipe and queue hold.
        let lines = 3 * WAITING_MAX;
        (0..lines).for_each(|n| (&queue).write_all(format!("{n:099}\n").as_bytes()).unwrap());
        assert!(!queue.drain(Duration::from_millis(10)));
        drop(queue);
        let text = io::read_to_string(reader).unwrap();
        let kept: Vec<usize> = text.lines().filter_map(|line| line.parse().ok()).collect();
        let count = |line: &str| line.strip_prefix(" WARN ")?.rsplit_once(" count=")?.1.parse::<usize>().ok();
        assert!(kept.is_sorted() && kept.len() >= WAITING_MAX);
        assert_eq!(kept.len() + text.lines().filter_map(count).sum::<usize>(), lines);
    }

    #[test]
    fn what_is_drained_is_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let out = file.reopen().unwrap();
        let queue = Queue::start(|| out).unwrap();
        (&queue).write_all(b"last words\n").unwrap();
        assert!(queue.drain(Duration::from_secs(60)));
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "last words\n");
    }
}
