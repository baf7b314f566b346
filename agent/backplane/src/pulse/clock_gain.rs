//! What CLOCK_BOOTTIME has gained on the hardware's own count: a hold must not end early because NTP hurries the clock (docs/internals/safety.md,
//! rule 2).

use baton_cluster::ids::Nanos;

/// How far CLOCK_BOOTTIME is ahead of CLOCK_MONOTONIC_RAW; below zero where NTP has slowed it more than the machine slept.
pub(super) fn lead(boot: Nanos, raw: Nanos) -> i64 {
    boot.cast_signed().wrapping_sub(raw.cast_signed())
}

/// The smallest lead within at least the last `window`, from one reading an interval. Two spans of a window each, one of them full,
/// take the place of a list.
#[derive(Debug)]
pub(super) struct SmallestLead {
    /// How far back it must reach, by the hardware's count.
    pub window: Nanos,
    /// When the present span began, by the hardware's count.
    began: Nanos,
    present: i64,
    before: i64,
    last: i64,
    /// How much smaller the lead became from the reading before the last one to the last.
    fell: i64,
}

impl SmallestLead {
    pub(super) fn new(window: Nanos, boot: Nanos, raw: Nanos) -> Self {
        let lead = lead(boot, raw);
        Self { window, began: raw, present: lead, before: lead, last: lead, fell: 0 }
    }

    /// Takes note of a reading; returns the smallest lead.
    pub(super) fn take(&mut self, boot: Nanos, raw: Nanos) -> i64 {
        let lead = lead(boot, raw);
        // A clock that fell behind may have done so for a while after the last reading, before it was hurried.
        self.present = self.present.min(lead).min(self.last - self.fell);
        self.fell = (self.last - lead).max(0);
        self.last = lead;
        if raw.saturating_sub(self.began) >= self.window {
            (self.before, self.present, self.began) = (self.present, lead, raw);
        }
        self.before.min(self.present)
    }
}

#[cfg(test)]
mod tests {
    use baton_cluster::ids::MILLISECOND;

    use super::*;

    const INTERVAL: u64 = 10;

    #[test]
    fn no_gain_within_the_window_is_missed() {
        let window = 65 * MILLISECOND;
        let (mut boot, mut raw) = (5_000 * MILLISECOND, 4_000 * MILLISECOND);
        let mut smallest = SmallestLead::new(window, boot, raw);
        let mut instants = vec![(boot, raw)];
        for ms in 1..20_000u64 {
            // Hurried and slowed in turns, as much as adjtimex(2) allows, from any moment between two readings on; and a suspend.
            let hurried = ms / 203 % 2 == 0;
            boot += if hurried { 1_226_000 } else { 774_000 };
            boot += if ms == 7_777 { 60_000 * MILLISECOND } else { 0 };
            raw += MILLISECOND;
            instants.push((boot, raw));
            if ms % INTERVAL != 0 {
                continue;
            }
            let known = lead(boot, raw) - smallest.take(boot, raw);
            let within = |span| instants.iter().rev().take_while(move |at| raw - at.1 <= span);
            let gained = |span| within(span).map(|at| lead(boot, raw) - lead(at.0, at.1)).max().expect("there is one");
            assert!(known >= gained(window), "after {ms} ms");
            // Nor is anything held against the clock for much longer.
            let slack = INTERVAL * MILLISECOND / 4;
            assert!(known <= gained(2 * window + 2 * INTERVAL * MILLISECOND) + slack.cast_signed(), "after {ms} ms");
        }
    }
}
