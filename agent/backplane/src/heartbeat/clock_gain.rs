//! Measures how much `CLOCK_BOOTTIME` has gained on the hardware clock. A hold must not end early
//! because NTP speeds up the clock (docs/internals/safety.md, rule 2).

use baton_protocol::schedule::ROUND_INTERVALS;
use baton_types::ids::Nanos;

/// Returns how far `CLOCK_BOOTTIME` is ahead of `CLOCK_MONOTONIC_RAW`. The lead is negative if NTP
/// has slowed the clock by more than the machine's suspend time.
pub(super) fn lead(boot: Nanos, raw: Nanos) -> i64 {
    boot.cast_signed().wrapping_sub(raw.cast_signed())
}

/// The minimum lead over at least the last `window`, from one reading per tick.
///
/// Instead of a list of readings, this keeps the minimum of the current span and of the previous,
/// complete one. Each span lasts one window.
#[derive(Debug)]
pub(super) struct MinLeadWindow {
    /// The minimum length of the history, on the hardware clock.
    pub window: Nanos,
    /// The start of the current span, on the hardware clock.
    span_start: Nanos,
    current_min: i64,
    previous_min: i64,
    last: i64,
    last_at: Nanos,
    /// The amount by which the lead decreased between the last two readings, and the time between them.
    last_decrease: i64,
    last_gap: Nanos,
}

impl MinLeadWindow {
    pub(super) fn new(window: Nanos, boot: Nanos, raw: Nanos) -> Self {
        let lead = lead(boot, raw);
        Self {
            window,
            span_start: raw,
            current_min: lead,
            previous_min: lead,
            last: lead,
            last_at: raw,
            last_decrease: 0,
            last_gap: 0,
        }
    }

    /// Adds a reading and returns the minimum lead.
    pub(super) fn update(&mut self, boot: Nanos, raw: Nanos) -> i64 {
        let lead = lead(boot, raw);
        // A slow clock may have kept falling behind after the last reading, before it was sped up.
        let gap = raw.saturating_sub(self.last_at);
        let gaps = ((gap + self.last_gap / 2) / self.last_gap.max(1)).clamp(1, ROUND_INTERVALS);
        self.current_min = self.current_min.min(lead).min(self.last - self.last_decrease * gaps.cast_signed());
        self.last_decrease = (self.last - lead).max(0);
        self.last = lead;
        self.last_at = raw;
        self.last_gap = gap;
        if raw.saturating_sub(self.span_start) >= self.window {
            (self.previous_min, self.current_min, self.span_start) = (self.current_min, lead, raw);
        }
        self.previous_min.min(self.current_min)
    }
}

#[cfg(test)]
mod tests {
    use baton_types::ids::MILLISECOND;

    use super::*;

    const INTERVAL: u64 = 10;

    #[test]
    fn no_gain_within_the_window_is_missed() {
        let window = 65 * MILLISECOND;
        let (mut boot, mut raw) = (5_000 * MILLISECOND, 4_000 * MILLISECOND);
        let mut smallest = MinLeadWindow::new(window, boot, raw);
        let mut instants = vec![(boot, raw)];
        for ms in 1..20_000u64 {
            // The clock alternates between the fastest and slowest rates of adjtimex(2), changing
            // at any time between readings. There is also one suspend.
            let fast = ms / 203 % 2 == 0;
            boot += if fast { 1_226_000 } else { 774_000 };
            boot += if ms == 7_777 { 60_000 * MILLISECOND } else { 0 };
            raw += MILLISECOND;
            instants.push((boot, raw));
            if ms % INTERVAL != 0 {
                continue;
            }
            let known = lead(boot, raw) - smallest.update(boot, raw);
            let within = |span| instants.iter().rev().take_while(move |at| raw - at.1 <= span);
            let gained = |span| within(span).map(|at| lead(boot, raw) - lead(at.0, at.1)).max().expect("present");
            assert!(known >= gained(window), "after {ms} ms");
            // A gain is also not counted for much longer than the window.
            let slack = INTERVAL * MILLISECOND / 4;
            assert!(known <= gained(2 * window + 2 * INTERVAL * MILLISECOND) + slack.cast_signed(), "after {ms} ms");
        }
    }
}
