//! The event queue, ordered by true time and then by insertion.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::clock::Instant;

pub struct Queue<E> {
    /// The time, the insertion number and the position in `events`. Events are too large to move
    /// within the heap.
    heap: BinaryHeap<Reverse<(Instant, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    number: u64,
}

impl<E> Queue<E> {
    pub const fn new() -> Self {
        Self { heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), number: 0 }
    }

    pub fn push(&mut self, at: Instant, event: E) {
        self.number += 1;
        let place = if let Some(place) = self.free.pop() {
            self.events[place] = Some(event);
            place
        } else {
            self.events.push(Some(event));
            self.events.len() - 1
        };
        self.heap.push(Reverse((at, self.number, place)));
    }

    /// Removes and returns the earliest event.
    pub fn pop(&mut self) -> Option<(Instant, E)> {
        loop {
            let Reverse((at, _, place)) = self.heap.pop()?;
            self.free.push(place);
            if let Some(event) = self.events[place].take() {
                return Some((at, event));
            }
        }
    }

    pub fn cancel(&mut self, is_cancelled: impl Fn(&E) -> bool) {
        self.events.iter_mut().for_each(|place| drop(place.take_if(|event| is_cancelled(event))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_by_insertion() {
        let mut queue = Queue::new();
        for (at, event) in [(5, 'c'), (1, 'a'), (5, 'd'), (1, 'b')] {
            queue.push(at, event);
        }
        let order: String = std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect();
        assert_eq!(order, "abcd");
    }
}
