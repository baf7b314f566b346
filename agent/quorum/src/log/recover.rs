//! Recovers the log from its segments at startup.

use std::{collections::BTreeMap, fs, io, path::Path};

use super::{
    LogError, purge,
    record::{ALIGNMENT, Record, decode},
    segment,
};
use crate::types::{LogEntry, LogId, Vote};

/// The contents of the recovered log.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, LogEntry>,
    /// Every segment except the last, with the largest entry index in it.
    pub sealed: Vec<(u64, u64)>,
    /// The segment in which writing continues.
    pub segment: u64,
    /// The offset at which that segment's records end; 0 if it has none.
    pub end: u64,
    /// The largest entry index in that segment.
    pub max_index: u64,
    /// The offset at which the records of the previous segment end.
    pub previous_end: u64,
    /// Whether a torn write was discarded.
    pub torn: bool,
}

impl Recovered {
    fn apply(&mut self, record: Record) -> Result<(), &'static str> {
        match record {
            Record::Head { vote, committed, purged, .. } => {
                self.vote = vote;
                self.committed = committed;
                if let Some(purged) = purged {
                    self.purge(purged);
                }
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(id) => self.committed = Some(id),
            Record::Entry(entry) => {
                let index = entry.log_id.index;
                if self.entries.last_key_value().is_some_and(|(last, _)| index != last + 1) {
                    return Err("entries are not consecutive");
                }
                self.max_index = self.max_index.max(index);
                self.entries.insert(index, entry);
            }
            Record::Truncate(since) => {
                self.entries.split_off(&since);
            }
            Record::Purge(upto) => self.purge(upto),
        }
        Ok(())
    }

    fn purge(&mut self, upto: LogId) {
        // Earlier versions wrote no truncation before a purge, so conflicting entries must also be
        // detected here.
        purge::purge(&mut self.entries, &mut self.purged, upto, |entry| entry.log_id);
    }
}

/// Reads all segments in `dir` without modifying them.
pub(super) fn recover(dir: &Path, segment_bytes: u64) -> Result<Recovered, LogError> {
    let io = |source: io::Error| LogError::Io { path: dir.to_owned(), source };
    let all = segment::list(dir).map_err(io)?;
    // Segments are removed oldest first, but the file system may persist removals in any order. Use
    // the last consecutive run.
    let first = all.iter().rev().zip(all.iter().rev().skip(1)).find(|(later, earlier)| **later != **earlier + 1);
    let first = first.map_or(all.first().copied(), |(later, _)| Some(*later));
    let mut recovered = Recovered::default();
    let mut ended = false;
    for number in all.into_iter().filter(|number| Some(*number) >= first) {
        let path = segment::path(dir, number);
        let damage = |offset, what| LogError::Corrupt { path: path.clone(), offset, what };
        let bytes = fs::read(&path).map_err(|source| LogError::Io { path: path.clone(), source })?;
        // A segment has its full size before it gets its name, so no crash can leave a short one.
        if (bytes.len() as u64) < segment_bytes {
            return Err(damage(bytes.len() as u64, "the file was truncated, and acknowledged records may be missing"));
        }
        let (records, end) = scan(&bytes, number).map_err(|(offset, what)| damage(offset, what))?;
        if records.is_empty() && Some(number) != first {
            // This segment was preallocated and has not been used yet.
            recovered.torn |= end.1;
            ended = true;
            continue;
        }
        if ended {
            return Err(damage(0, "the segment has records, but the previous segment is empty"));
        }
        match records.first() {
            Some(Record::Head { previous_end, .. }) => {
                if Some(number) != first && *previous_end != recovered.end {
                    let path = segment::path(dir, number - 1);
                    let what = "acknowledged records are missing at the end of the segment";
                    return Err(LogError::Corrupt { path, offset: recovered.end, what });
                }
                if Some(number) != first {
                    recovered.sealed.push((recovered.segment, recovered.max_index));
                }
                recovered.previous_end = *previous_end;
            }
            Some(_) => return Err(damage(0, "the segment header is missing")),
            None => {}
        }
        (recovered.segment, recovered.max_index) = (number, 0);
        for record in records {
            recovered.apply(record).map_err(|what| damage(end.0, what))?;
        }
        recovered.end = end.0;
        recovered.torn |= end.1;
    }
    let next = recovered.purged.map_or(0, |purged| purged.index + 1);
    if recovered.entries.first_key_value().is_some_and(|(index, _)| *index != next) {
        let path = segment::path(dir, recovered.segment);
        return Err(LogError::Corrupt { path, offset: 0, what: "earlier entries are missing" });
    }
    Ok(recovered)
}

type Scanned = (Vec<Record>, (u64, bool));

/// Returns the records of a segment, the offset at which they end, and whether a torn write
/// follows.
fn scan(bytes: &[u8], number: u64) -> Result<Scanned, (u64, &'static str)> {
    let mut records = Vec::new();
    let mut offset = 0;
    while let Some(frame) = bytes.get(offset..).and_then(|rest| decode(rest, number)) {
        records.push(frame.record);
        offset += frame.size;
    }
    let rest = bytes.get(offset..).unwrap_or_default();
    if rest.iter().all(|byte| *byte == 0) {
        return Ok((records, (offset as u64, false)));
    }
    // If a record after the gap states that the gap was durable, the gap once held acknowledged
    // records.
    for step in (ALIGNMENT..rest.len()).step_by(ALIGNMENT) {
        if decode(&rest[step..], number).is_some_and(|frame| frame.durable > offset as u64) {
            return Err((offset as u64, "an acknowledged record is unreadable"));
        }
    }
    Ok((records, (offset as u64, true)))
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("log", |bytes| {
    // Without valid checksums, the fuzzer would never get past the first frame.
    let mut bytes = bytes.to_vec();
    super::record::repair_headers(&mut bytes, 0);
    let mut recovered = Recovered::default();
    for record in scan(&bytes, 0).map(|(records, _)| records).unwrap_or_default() {
        if recovered.apply(record).is_err() {
            break;
        }
    }
});
