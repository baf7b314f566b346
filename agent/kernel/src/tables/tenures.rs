//! Records of when the gate passed traffic for each group, in each of its recent epochs.

use baton_ebpf::{
    last_flow::LastFlow,
    layout::{SLOTS, TENURES_PER_GROUP, Tenure, TenureRow, tenure_row},
};
use baton_host::clock;
use baton_types::ids::{Epoch, Nanos};

/// When packets for a group's VIPs last arrived without being steered, or 0 for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deliveries {
    /// The last packet other than ICMP, and whether the owner has sent one since.
    pub client_at: Nanos,
    pub is_answered: bool,
    /// The last ICMP packet.
    pub echo_at: Nanos,
}

/// The tenure table, indexed by [`tenure_row`].
#[derive(Clone, Copy, Debug)]
pub struct Tenures<'a> {
    rows: &'a [TenureRow],
    last_flows: &'a [LastFlow],
}

impl<'a> Tenures<'a> {
    pub(super) fn new(rows: &'a [TenureRow], last_flows: &'a [LastFlow]) -> Self {
        Self { rows, last_flows }
    }

    /// Claims the row for a group's epoch before its gate opens. Existing records of that epoch are
    /// kept.
    pub(crate) fn begin(&self, slot: u32, epoch: Epoch) {
        let Some(row) = self.rows.get(tenure_row(slot, epoch) as usize).filter(|r| r.epoch.load() != epoch) else {
            return;
        };
        clear_records(row);
        row.epoch.store(epoch);
    }

    /// Discards what a target has recorded in a move that was abandoned. The owner's tenure in the same epoch
    /// continues afterward, and would seem to overlap it.
    pub(super) fn discard(&self, slot: u32, epoch: Epoch) {
        self.rows.get(tenure_row(slot, epoch) as usize).into_iter().for_each(clear_records);
    }

    /// Makes the new owner steer unknown connectionless flows to the old owner until
    /// [`Self::flows_received`] is called or `timeout` expires.
    pub fn await_flows(&self, slot: u32, epoch: Epoch, timeout: Nanos) {
        self.set_awaited(slot, epoch, clock::now().saturating_add(timeout));
    }

    /// Records that the old owner's flows have arrived. Unknown flows now belong to the new owner.
    pub fn flows_received(&self, slot: u32, epoch: Epoch) {
        self.set_awaited(slot, epoch, 0);
    }

    fn set_awaited(&self, slot: u32, epoch: Epoch, until: Nanos) {
        let row = self.rows.get(tenure_row(slot, epoch) as usize);
        if let Some(row) = row.filter(|row| row.epoch.load() == epoch) {
            row.flows_awaited.store(until);
        }
    }

    pub(super) fn clear(&self, slot: u32) {
        let first = slot as usize * TENURES_PER_GROUP;
        for row in self.rows.iter().skip(first).take(TENURES_PER_GROUP) {
            clear_records(row);
            row.epoch.store(0);
        }
    }

    /// Returns what the network has delivered to this node in an epoch.
    pub fn deliveries(&self, slot: u32, epoch: Epoch) -> Deliveries {
        let row = self.rows.get(tenure_row(slot, epoch) as usize).filter(|row| row.epoch.load() == epoch);
        let (client_at, echo_at) = row.map_or((0, 0), |row| (row.last_delivery.load(), row.last_echo.load()));
        Deliveries { client_at, is_answered: client_at & 1 == 0, echo_at }
    }

    /// Returns a group's tenure at an epoch, or `None` if no traffic passed or the row was reused.
    pub fn get(&self, slot: u32, epoch: Epoch) -> Option<Tenure> {
        let row = self.rows.get(tenure_row(slot, epoch) as usize)?;
        self.read(slot, row).filter(|(of, _)| *of == epoch).map(|(_, tenure)| tenure)
    }

    /// Returns the recent tenures of all groups with their slot and epoch. Empty without BPF.
    pub fn all(&self) -> Vec<(u32, Epoch, Tenure)> {
        let rows = self.rows.chunks(TENURES_PER_GROUP).zip(0..);
        rows.flat_map(|(rows, slot)| {
            rows.iter().filter_map(move |row| self.read(slot, row).map(|(epoch, t)| (slot, epoch, t)))
        })
        .collect()
    }

    /// Returns a row's epoch and tenure, or `None` if no traffic passed or the row is being reused.
    fn read(&self, slot: u32, row: &TenureRow) -> Option<(Epoch, Tenure)> {
        let (epoch, first_flow) = (row.epoch.load(), row.first_flow.load());
        // A CPU copies its time into the row before it overwrites it, so the row is read last.
        let cpus = if first_flow == 0 { &[] } else { self.last_flows };
        let on_cpus = cpus.iter().skip(slot as usize).step_by(SLOTS).map(|last| last.in_tenure(epoch, row)).max();
        let tenure = Tenure {
            first_answer: row.first_answer.load(),
            last_answer: row.last_answer.load(),
            first_flow,
            last_flow: row.last_flow.load().max(on_cpus.unwrap_or(0)),
        };
        (tenure != Tenure::default() && row.epoch.load() == epoch).then_some((epoch, tenure))
    }
}

fn clear_records(row: &TenureRow) {
    let tenure = [&row.first_answer, &row.last_answer, &row.first_flow, &row.last_flow];
    tenure.into_iter().chain([&row.flows_awaited, &row.last_delivery, &row.last_echo]).for_each(|word| word.store(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tables;

    #[test]
    fn new_epoch_reuses_the_oldest_row() {
        let tables = Tables::in_memory().expect("memory");
        let tenures = tables.tenures();
        let (old, new) = (5, 5 + TENURES_PER_GROUP as Epoch);
        let note = |epoch, instant| {
            tenures.begin(3, epoch);
            tenures.rows[tenure_row(3, epoch) as usize].last_flow.store(instant);
        };
        let last = |epoch| tenures.get(3, epoch).map(|tenure| tenure.last_flow);
        assert_eq!((tenures.all(), last(old)), (Vec::new(), None));
        note(old, 7);
        note(old + 1, 8);
        tenures.begin(3, old);
        assert_eq!((last(old), last(old + 1), last(new)), (Some(7), Some(8), None));
        tenures.begin(3, new);
        assert_eq!((last(old), last(new)), (None, None));
        let all: Vec<_> = tenures.all().into_iter().map(|(slot, epoch, _)| (slot, epoch)).collect();
        assert_eq!(all, [(3, old + 1)]);
        tenures.begin(100_000, 1);
    }
}
