//! The bounded queue into the core thread.
//!
//! Items arrive in the order in which they were sent. Each item takes a place in a [`Lane`], so
//! that a flood of one kind leaves room for the others. No thread ever blocks on the queue, and the
//! event loop never waits for a sender, so the queue cannot cause a deadlock.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// A share of the queue. Each variant says what its senders do when it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Changes and results that must not be lost, from senders that cannot wait. If this lane is
    /// full, the agent exits; see [`Sender::send_essential`].
    Essential,
    /// Committed entries. The task that relays them waits, and so in turn does Raft's state machine.
    Log,
    /// Messages from other members. The task that reads them waits.
    Incoming,
    /// Messages to other members. Further ones are lost, as on a congested link. The messages of
    /// the core and of Raft do not pass through the queue.
    Outgoing,
    /// Changes of addresses and routes, for the reconcilers. One [`Self::Recheck`] replaces further ones.
    Network,
    /// Like [`Self::Network`], for interfaces, which a burst of thousands of VIPs must not displace.
    Interfaces,
    /// The request that the reconcilers recheck the whole network. This and the following lanes
    /// have one place, because a second item would add nothing to one that is still queued.
    Recheck,
    /// The notice to the components that the network has changed.
    NetworkChanged,
    /// The request that the core steps with a new view.
    Wake,
}

impl Lane {
    /// All lanes, in the order of their declaration.
    const ALL: [Self; 9] = [
        Self::Essential,
        Self::Log,
        Self::Incoming,
        Self::Outgoing,
        Self::Network,
        Self::Interfaces,
        Self::Recheck,
        Self::NetworkChanged,
        Self::Wake,
    ];

    pub const fn places(self) -> usize {
        match self {
            // Eight items for each resource of the largest configuration: 256 groups of 64.
            Self::Essential => 131_072,
            Self::Incoming | Self::Outgoing => 16_384,
            Self::Log | Self::Network | Self::Interfaces => 4_096,
            Self::Recheck | Self::NetworkChanged | Self::Wake => 1,
        }
    }
}

/// Creates a queue. It allocates memory only for the items that wait.
pub(super) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel(Lane::ALL.into_iter().map(Lane::places).sum());
    let has_overflowed = Arc::new(AtomicBool::new(false));
    let lanes = Lane::ALL.map(|lane| Arc::new(Semaphore::new(lane.places())));
    (
        Sender { items: sender, lanes, has_overflowed: Arc::clone(&has_overflowed) },
        Receiver { items: receiver, has_overflowed },
    )
}

/// An item and its place, which becomes free when the item is received.
struct Queued<T> {
    item: T,
    _place: OwnedSemaphorePermit,
}

pub(super) struct Sender<T> {
    items: mpsc::Sender<Queued<T>>,
    lanes: [Arc<Semaphore>; Lane::ALL.len()],
    has_overflowed: Arc<AtomicBool>,
}

impl<T> Sender<T> {
    /// Sends an item that must not be lost.
    ///
    /// The lane fills only if the event loop has stopped keeping up. The core must not decide from
    /// inputs with a gap, so the queue then accepts nothing more, and the agent exits. For the other
    /// members that is a crash, which the safety argument covers.
    pub fn send_essential(&self, item: T) {
        if !self.try_send(Lane::Essential, item) {
            self.has_overflowed.store(true, SeqCst);
        }
    }

    /// Sends an item unless its lane is full, and returns whether there was a place.
    pub fn try_send(&self, lane: Lane, item: T) -> bool {
        let Ok(place) = Arc::clone(self.lane(lane)).try_acquire_owned() else { return false };
        self.push(item, place);
        true
    }

    /// Waits for a place, and sends an item. This is only for tasks on the core thread. A waiter
    /// with a lower priority could hold a lock that the event loop needs to free a place.
    pub async fn send_when_free(&self, lane: Lane, item: T) {
        // The semaphores are never closed.
        if let Ok(place) = Arc::clone(self.lane(lane)).acquire_owned().await {
            self.push(item, place);
        }
    }

    pub fn is_full(&self, lane: Lane) -> bool {
        self.lane(lane).available_permits() == 0
    }

    fn lane(&self, lane: Lane) -> &Arc<Semaphore> {
        &self.lanes[lane as usize]
    }

    fn push(&self, item: T, place: OwnedSemaphorePermit) {
        if self.has_overflowed.load(SeqCst) {
            return;
        }
        // The channel has room for all places, so this fails only after the core thread has exited.
        self.items.try_send(Queued { item, _place: place }).ok();
    }
}

impl<T> std::fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sender")
    }
}

pub(super) struct Receiver<T> {
    items: mpsc::Receiver<Queued<T>>,
    has_overflowed: Arc<AtomicBool>,
}

impl<T> Receiver<T> {
    /// Waits for the next item. This is cancel safe.
    pub async fn recv(&mut self) -> Option<T> {
        let queued = self.items.recv().await?;
        Some(queued.item)
    }

    pub fn try_recv(&mut self) -> Option<T> {
        let queued = self.items.try_recv().ok()?;
        Some(queued.item)
    }

    /// Returns whether an essential item found no place, so that the agent must exit.
    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn fill(sender: &Sender<Lane>, lane: Lane) {
        assert!((0..lane.places()).all(|_| sender.try_send(lane, lane)));
        assert!(!sender.try_send(lane, lane));
    }

    fn drain<T>(receiver: &mut Receiver<T>) -> Vec<T> {
        std::iter::from_fn(|| receiver.try_recv()).collect()
    }

    #[test]
    fn full_lanes_take_no_place_from_the_others_and_the_order_is_kept() {
        let (sender, mut receiver) = channel();
        let mut expected = Vec::new();
        for lane in Lane::ALL.into_iter().rev() {
            fill(&sender, lane);
            expected.extend(vec![lane; lane.places()]);
        }
        assert!(drain(&mut receiver) == expected);
        assert!(!receiver.has_overflowed());
    }

    #[test]
    fn a_waiting_sender_continues_when_an_item_is_received_or_the_receiver_is_gone() {
        let (sender, mut receiver) = channel();
        fill(&sender, Lane::Log);
        let mut waiting = sender.send_when_free(Lane::Log, Lane::Log).boxed();
        assert_eq!((&mut waiting).now_or_never(), None);
        receiver.try_recv().unwrap();
        assert_eq!(waiting.now_or_never(), Some(()));

        let mut waiting = sender.send_when_free(Lane::Log, Lane::Log).boxed();
        assert_eq!((&mut waiting).now_or_never(), None);
        drop(receiver);
        assert_eq!(waiting.now_or_never(), Some(()));
    }

    #[test]
    fn nothing_is_delivered_after_an_essential_item_found_no_place() {
        let (sender, mut receiver) = channel();
        fill(&sender, Lane::Essential);
        sender.send_essential(Lane::Essential);
        assert!(receiver.has_overflowed());
        assert_eq!(drain(&mut receiver).len(), Lane::Essential.places());
        sender.send_essential(Lane::Essential);
        sender.try_send(Lane::Log, Lane::Log);
        assert_eq!(receiver.try_recv(), None);
    }
}
