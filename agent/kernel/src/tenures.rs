//! What the gate let through for each group at each of its last epochs.

use baton_ebpf::layout::{TENURES_PER_GROUP, Tenure, TenureRow, tenure_row};

use super::tables::Tables;
use baton_cluster::ids::{Epoch, Nanos};
use baton_host::clock;

impl Tables {
    /// Makes room for the tenure of a group at an epoch, before its gate opens. What is on record of that epoch stays.
    pub(super) fn begin_tenure(&self, slot: u32, epoch: Epoch) {
        let Some(row) = self.tenure_rows().get(tenure_row(slot, epoch) as usize).filter(|r| r.epoch.load() != epoch)
        else {
            return;
        };
        for word in [&row.first_answer, &row.last_answer, &row.first_flow, &row.last_flow, &row.flows_awaited] {
            word.store(0);
        }
        row.epoch.store(epoch);
    }

    /// The owner of a group at an epoch leaves flows without connections that it does not know to the old owner, until that one has told
    /// which are its own ([`Self::flows_received`]), and for so long at most, ns.
    pub fn await_flows(&self, slot: u32, epoch: Epoch, timeout: Nanos) {
        self.set_awaited(slot, epoch, clock::now().saturating_add(timeout));
    }

    /// The old owner has told its flows: whatever is not known is the new owner's.
    pub fn flows_received(&self, slot: u32, epoch: Epoch) {
        self.set_awaited(slot, epoch, 0);
    }

    fn set_awaited(&self, slot: u32, epoch: Epoch, until: Nanos) {
        let row = self.tenure_rows().get(tenure_row(slot, epoch) as usize);
        if let Some(row) = row.filter(|row| row.epoch.load() == epoch) {
            row.flows_awaited.store(until);
        }
    }

    /// A row gets another group: what is on record of the one before says nothing of it. Its gate must be closed.
    pub fn clear_row(&self, slot: u32) {
        let Some(group) = self.gate(slot) else { return };
        for word in [&group.word, &group.since, &group.role_changed_at, &group.drained_at] {
            word.store(0);
        }
        let first = slot as usize * TENURES_PER_GROUP;
        for row in self.tenure_rows().iter().skip(first).take(TENURES_PER_GROUP) {
            let tenure = [&row.first_answer, &row.last_answer, &row.first_flow, &row.last_flow];
            tenure.into_iter().chain([&row.epoch, &row.flows_awaited]).for_each(|word| word.store(0));
        }
    }

    /// What the gate let through for a group at an epoch; `None`: nothing, or it is forgotten.
    pub fn tenure(&self, slot: u32, epoch: Epoch) -> Option<Tenure> {
        let row = self.tenure_rows().get(tenure_row(slot, epoch) as usize)?;
        read(row).filter(|(of, _)| *of == epoch).map(|(_, tenure)| tenure)
    }

    /// What the gate let through, by group slot and epoch: of each group's last epochs. Nothing without BPF.
    pub fn tenures(&self) -> Vec<(u32, Epoch, Tenure)> {
        let rows = self.tenure_rows().chunks(TENURES_PER_GROUP).zip(0..);
        rows.flat_map(|(rows, slot)| rows.iter().filter_map(read).map(move |(epoch, t)| (slot, epoch, t))).collect()
    }
}

/// A row's epoch and tenure; `None` where nothing was let through, or the row changes hands just now.
fn read(row: &TenureRow) -> Option<(Epoch, Tenure)> {
    let epoch = row.epoch.load();
    let tenure = Tenure {
        first_answer: row.first_answer.load(),
        last_answer: row.last_answer.load(),
        first_flow: row.first_flow.load(),
        last_flow: row.last_flow.load(),
    };
    (tenure != Tenure::default() && row.epoch.load() == epoch).then_some((epoch, tenure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_epoch_reuses_the_oldest_row() {
        let tables = Tables::in_memory().expect("memory");
        let (old, new) = (5, 5 + TENURES_PER_GROUP as Epoch);
        let note = |epoch, instant| {
            tables.begin_tenure(3, epoch);
            tables.tenure_rows()[tenure_row(3, epoch) as usize].last_flow.store(instant);
        };
        let last = |epoch| tables.tenure(3, epoch).map(|tenure| tenure.last_flow);
        assert_eq!((tables.tenures(), last(old)), (Vec::new(), None));
        note(old, 7);
        note(old + 1, 8);
        tables.begin_tenure(3, old);
        assert_eq!((last(old), last(old + 1), last(new)), (Some(7), Some(8), None));
        tables.begin_tenure(3, new);
        assert_eq!((last(old), last(new)), (None, None));
        let all: Vec<_> = tables.tenures().into_iter().map(|(slot, epoch, _)| (slot, epoch)).collect();
        assert_eq!(all, [(3, old + 1)]);
        tables.begin_tenure(100_000, 1);
    }
}
