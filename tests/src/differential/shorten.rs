//! Shortens a schedule that fails.

/// Returns fewer of the steps that still reproduce the failure. The last step is the one that has failed, and
/// stays. `reproduces` returns `None` when the time is up.
pub fn shorten<T: Clone>(mut steps: Vec<T>, mut reproduces: impl FnMut(&[T]) -> Option<bool>) -> Vec<T> {
    // Most causes are recent, and a short attempt is cheap.
    for length in (0..).map(|power| 1 << power).take_while(|length| *length < steps.len()).collect::<Vec<usize>>() {
        match reproduces(&steps[steps.len() - length..]) {
            None => return steps,
            Some(true) => {
                steps.drain(..steps.len() - length);
                break;
            }
            Some(false) => {}
        }
    }
    let mut size = steps.len().div_ceil(4);
    while size > 0 {
        let mut start = 0;
        while start + size < steps.len() {
            let candidate = [&steps[..start], &steps[start + size..]].concat();
            match reproduces(&candidate) {
                None => return steps,
                Some(true) => steps = candidate,
                Some(false) => start += size,
            }
        }
        size /= 2;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_that_cause_the_failure_remain() {
        let reproduces = |steps: &[u32]| Some([17, 33, 40].iter().all(|step| steps.contains(step)));
        assert_eq!(shorten((1..=40).collect(), reproduces), [17, 33, 40]);
    }

    #[test]
    fn the_best_schedule_so_far_remains_when_the_time_is_up() {
        let mut attempts = [Some(false), Some(false), Some(true)].into_iter();
        assert_eq!(shorten((1..=40).collect(), |_| attempts.next().flatten()), [37, 38, 39, 40]);
    }
}
