//! Looks for a replica's checkpoint in the primary's WAL.
//!
//! Clones of one installation share the system identifier and the timeline. PostgreSQL then either
//! retries the replication forever, or applies the primary's WAL to different data.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use baton_replication::copy::Checkpoint;

use super::PostgreSql;
use crate::databases::Outcome;
use baton_host::tasks::spawn_blocking;

const LAST: &str = "SELECT checkpoint_lsn - '0/0' AS position, redo_lsn - '0/0' AS redo,
    extract(epoch FROM checkpoint_time)::bigint AS time FROM pg_control_checkpoint()";
const EXTENT: &str =
    "SELECT pg_current_wal_flush_lsn() - '0/0' AS flushed, bytes_per_wal_segment FROM pg_control_init()";
/// This covers a checkpoint record and a page header in the middle of it.
const RECORD_BYTES: usize = 160;

pub(super) async fn last(server: &PostgreSql) -> Outcome<Checkpoint> {
    let row = server.sql(LAST).await?;
    Ok(Checkpoint { position: row.number("position")?, redo: row.number("redo")?, time: row.number("time")? })
}

pub(super) async fn is_contradicted(primary: &PostgreSql, other: Checkpoint) -> Outcome<bool> {
    let own = last(primary).await?;
    let extent = primary.sql(EXTENT).await?;
    let wal = Wal {
        dir: Path::new(&primary.data_dir).join("pg_wal"),
        segment_bytes: extent.number("bytes_per_wal_segment")?,
        flushed: extent.number("flushed")?,
    };
    let compare = move || wal.contradicts(own, other).map_err(|error| format!("cannot read the WAL: {error}"));
    spawn_blocking(compare).await.map_err(|error| error.to_string())?
}

struct Wal {
    dir: PathBuf,
    segment_bytes: u64,
    flushed: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Search {
    Found,
    OtherRecord,
    /// The WAL does not cover that position.
    Unknown,
}

impl Wal {
    /// The server's `own` checkpoint shows whether the search works. It does not in encrypted WAL.
    fn contradicts(&self, own: Checkpoint, other: Checkpoint) -> io::Result<bool> {
        Ok(self.search(own)? == Search::Found && self.search(other)? == Search::OtherRecord)
    }

    fn search(&self, checkpoint: Checkpoint) -> io::Result<Search> {
        let offset = checkpoint.position % self.segment_bytes;
        if checkpoint.position >= self.flushed || offset + RECORD_BYTES as u64 > self.segment_bytes {
            return Ok(Search::Unknown);
        }
        let low = checkpoint.position & 0xFFFF_FFFF;
        let segment = format!("{:08X}{:08X}", checkpoint.position >> 32, low / self.segment_bytes);
        let mut result = Search::Unknown;
        // The name begins with the timeline, and several timelines can have this segment.
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().get(8..) != Some(&segment) {
                continue;
            }
            let mut record = [0; RECORD_BYTES];
            File::open(entry.path())?.read_exact_at(&mut record, offset)?;
            if has_number(&record, checkpoint.redo) && has_number(&record, checkpoint.time) {
                return Ok(Search::Found);
            }
            result = Search::OtherRecord;
        }
        Ok(result)
    }
}

/// The offsets of the fields depend on the version. A page header never splits their lower halves.
fn has_number(record: &[u8], number: u64) -> bool {
    record.windows(4).any(|bytes| *bytes == number.to_le_bytes()[..4])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 1 << 20;
    const EARLIER: Checkpoint =
        Checkpoint { position: 3 * SEGMENT + 4_000, redo: 3 * SEGMENT + 3_000, time: 1_800_000_000 };
    const OWN: Checkpoint =
        Checkpoint { position: 3 * SEGMENT + 9_000, redo: 3 * SEGMENT + 8_000, time: 1_800_000_300 };

    fn contradicts(timelines: &[&[Checkpoint]], other: Checkpoint) -> bool {
        let dir = tempfile::tempdir().unwrap();
        for (timeline, checkpoints) in timelines.iter().enumerate() {
            let file = File::create(dir.path().join(format!("{:08X}0000000000000003", timeline + 1))).unwrap();
            file.set_len(SEGMENT).unwrap();
            for it in *checkpoints {
                file.write_all_at(&it.redo.to_le_bytes(), it.position % SEGMENT + 26).unwrap();
                file.write_all_at(&it.time.to_le_bytes(), it.position % SEGMENT + 90).unwrap();
            }
        }
        let wal = Wal { dir: dir.path().to_owned(), segment_bytes: SEGMENT, flushed: OWN.position + 120 };
        wal.contradicts(OWN, other).unwrap()
    }

    #[test]
    fn a_checkpoint_of_a_clone_differs_in_its_position_or_its_time() {
        assert!(contradicts(&[&[EARLIER, OWN]], Checkpoint { position: EARLIER.position + 800, ..EARLIER }));
        assert!(contradicts(&[&[EARLIER, OWN]], Checkpoint { time: EARLIER.time + 1, ..EARLIER }));
    }

    #[test]
    fn a_checkpoint_on_any_timeline_is_found() {
        assert!(!contradicts(&[&[], &[EARLIER, OWN], &[]], EARLIER));
    }

    #[test]
    fn wal_that_is_removed_unwritten_or_unreadable_proves_nothing() {
        assert!(!contradicts(&[&[OWN]], Checkpoint { position: 2 * SEGMENT + 40, ..EARLIER }));
        assert!(!contradicts(&[&[OWN]], Checkpoint { position: OWN.position + 120, ..EARLIER }));
        assert!(!contradicts(&[&[]], EARLIER));
    }
}
