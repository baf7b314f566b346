//! Reading the segments back at the start.

use std::{collections::BTreeMap, fs, io, path::Path};

use super::{
    LogError, purge,
    record::{ALIGNMENT, Record, decode},
    segment,
};
use crate::types::{LogEntry, LogId, Vote};

/// What the segments said.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, LogEntry>,
    /// Every segment but the last, with the largest index of an entry in it.
    pub sealed: Vec<(u64, u64)>,
    /// The segment to go on with.
    pub segment: u64,
    /// Where its records end; 0 means that it has none.
    pub end: u64,
    /// The largest index of an entry in it.
    pub largest: u64,
    /// Where the records of the segment before it end.
    pub previous_end: u64,
    /// Bytes of a torn write that were left out.
    pub torn: bool,
}

impl Recovered {
    fn take(&mut self, record: Record) -> Result<(), &'static str> {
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
                self.largest = self.largest.max(index);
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
        // Earlier versions wrote no truncation before such a purge: so what contradicts it is recognised here as well.
        purge::purge(&mut self.entries, &mut self.purged, upto, |entry| entry.log_id);
    }
}

/// Reads every segment of the folder. Nothing is changed on disk.
pub(super) fn recover(folder: &Path, segment_bytes: u64) -> Result<Recovered, LogError> {
    let io = |source: io::Error| LogError::Io { path: folder.to_owned(), source };
    let all = segment::list(folder).map_err(io)?;
    // Removal goes from the front, but the order in which names vanish is the file system's: take the run at the end.
    let first = all.iter().rev().zip(all.iter().rev().skip(1)).find(|(later, earlier)| **later != **earlier + 1);
    let first = first.map_or(all.first().copied(), |(later, _)| Some(*later));
    let mut recovered = Recovered::default();
    let mut ended = false;
    for number in all.into_iter().filter(|number| Some(*number) >= first) {
        let path = segment::path(folder, number);
        let damage = |offset, what| LogError::Damaged { path: path.clone(), offset, what };
        let bytes = fs::read(&path).map_err(|source| LogError::Io { path: path.clone(), source })?;
        // A segment has its full size before it gets its name, so no crash can leave a short one.
        if (bytes.len() as u64) < segment_bytes {
            return Err(damage(bytes.len() as u64, "the file was truncated, and acknowledged records may be missing"));
        }
        let (records, end) = scan(&bytes, number).map_err(|(offset, what)| damage(offset, what))?;
        if records.is_empty() && Some(number) != first {
            // Made ahead of time, not yet used.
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
                    let path = segment::path(folder, number - 1);
                    let what = "acknowledged records are missing at the end of the segment";
                    return Err(LogError::Damaged { path, offset: recovered.end, what });
                }
                if Some(number) != first {
                    recovered.sealed.push((recovered.segment, recovered.largest));
                }
                recovered.previous_end = *previous_end;
            }
            Some(_) => return Err(damage(0, "the segment header is missing")),
            None => {}
        }
        (recovered.segment, recovered.largest) = (number, 0);
        for record in records {
            recovered.take(record).map_err(|what| damage(end.0, what))?;
        }
        recovered.end = end.0;
        recovered.torn |= end.1;
    }
    let next = recovered.purged.map_or(0, |purged| purged.index + 1);
    if recovered.entries.first_key_value().is_some_and(|(index, _)| *index != next) {
        let path = segment::path(folder, recovered.segment);
        return Err(LogError::Damaged { path, offset: 0, what: "earlier entries are missing" });
    }
    Ok(recovered)
}

type Scanned = (Vec<Record>, (u64, bool));

/// The records of one segment, where they end, and whether something torn stands behind the end.
fn scan(bytes: &[u8], number: u64) -> Result<Scanned, (u64, &'static str)> {
    let mut records = Vec::new();
    let mut offset = 0;
    while let Some(found) = bytes.get(offset..).and_then(|rest| decode(rest, number)) {
        records.push(found.record);
        offset += found.size;
    }
    let rest = bytes.get(offset..).unwrap_or_default();
    if rest.iter().all(|byte| *byte == 0) {
        return Ok((records, (offset as u64, false)));
    }
    // A record behind the gap that knew the gap as durable proves that the gap once held acknowledged records.
    for step in (ALIGNMENT..rest.len()).step_by(ALIGNMENT) {
        if decode(&rest[step..], number).is_some_and(|found| found.durable > offset as u64) {
            return Err((offset as u64, "an acknowledged record is unreadable"));
        }
    }
    Ok((records, (offset as u64, true)))
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("log", |bytes| {
    // The checksums are mended, or nothing but the first frame would ever be looked into.
    let mut bytes = bytes.to_vec();
    super::record::mend(&mut bytes, 0);
    let mut recovered = Recovered::default();
    for record in scan(&bytes, 0).map(|(records, _)| records).unwrap_or_default() {
        if recovered.take(record).is_err() {
            break;
        }
    }
});
