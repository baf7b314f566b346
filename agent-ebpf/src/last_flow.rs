//! When each CPU last accepted a flow for each group.
//!
//! Every SYN and datagram moves the end of a tenure. In the tenure's own row, all CPUs would compete for that
//! word. A CPU therefore writes there only when it goes on to another tenure, and a reader takes the latest time
//! of the row and of all CPUs.

use crate::{
    layout::{SLOTS, TENURES_PER_GROUP, TenureRow},
    word::Word,
};

/// A machine with more CPUs shares the words among them.
pub const CPUS: usize = 256;
pub const ROWS: usize = CPUS * SLOTS;
const EPOCH_BITS: u32 = TENURES_PER_GROUP.trailing_zeros();
const EPOCH_MASK: u64 = (1 << EPOCH_BITS) - 1;

/// A time, and the bits of the epoch that select the tenure's row. That leaves room for nine years of uptime.
#[repr(transparent)]
#[derive(Debug, Default)]
pub struct LastFlow(Word);

/// Returns the index of a CPU's word for a group. The words of one CPU are adjacent.
#[inline(always)]
pub const fn row(cpu: u32, slot: u32) -> u32 {
    (cpu & (CPUS as u32 - 1)).wrapping_mul(SLOTS as u32).wrapping_add(slot)
}

impl LastFlow {
    /// Records a flow. `tenure` returns the group's row for an epoch.
    #[inline(always)]
    pub fn record<'a>(&self, epoch: u64, now: u64, tenure: impl FnOnce(u64) -> Option<&'a TenureRow>) {
        let (before, word) = (self.0.load(), now << EPOCH_BITS | epoch & EPOCH_MASK);
        if (before ^ word) & EPOCH_MASK == 0 {
            if word > before {
                self.0.store(word);
            }
            return;
        }
        let at = before >> EPOCH_BITS;
        if let Some(earlier) = tenure(before & EPOCH_MASK)
            && is_within(earlier, at)
            && at > earlier.last_flow.load()
        {
            earlier.last_flow.store(at);
        }
        self.0.store(word);
    }

    /// Returns this CPU's last flow in a tenure, or 0.
    pub fn in_tenure(&self, epoch: u64, tenure: &TenureRow) -> u64 {
        let word = self.0.load();
        let at = word >> EPOCH_BITS;
        if (word ^ epoch) & EPOCH_MASK == 0 && is_within(tenure, at) { at } else { 0 }
    }
}

/// A time before the first flow is left over from an earlier use of the row.
#[inline(always)]
fn is_within(tenure: &TenureRow, at: u64) -> bool {
    let first = tenure.first_flow.load();
    first != 0 && at >= first
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenure(first_flow: u64) -> TenureRow {
        TenureRow { first_flow: Word::new(first_flow), ..TenureRow::default() }
    }

    #[test]
    fn the_exact_end_of_a_tenure_outlasts_the_next_tenure() {
        let (cpu, rows) = (LastFlow::default(), [tenure(0), tenure(100), tenure(300)]);
        let record = |epoch, now| cpu.record(epoch, now, |epoch| rows.get(epoch as usize));
        for now in [100, 201, 150] {
            record(1, now);
        }
        assert_eq!((cpu.in_tenure(1, &rows[1]), rows[1].last_flow.load()), (201, 0));
        record(2, 300);
        assert_eq!((cpu.in_tenure(1, &rows[1]), rows[1].last_flow.load()), (0, 201));
        assert_eq!((cpu.in_tenure(2, &rows[2]), rows[0].last_flow.load()), (300, 0));
    }

    #[test]
    fn a_reused_row_gets_no_time_of_its_earlier_tenure() {
        for reused in [tenure(0), tenure(500)] {
            let cpu = LastFlow::default();
            cpu.record(1, 100, |_| None);
            assert_eq!(cpu.in_tenure(1 + TENURES_PER_GROUP as u64, &reused), 0);
            cpu.record(2, 600, |_| Some(&reused));
            assert_eq!(reused.last_flow.load(), 0);
        }
    }
}
